"""One connection to one node, shared by all requests of this process."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import random
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from ._base import MalformedError
from ._codec import decode, encode
from ._errors import ConnectionLost, IdentityError, InvalidRequest, SaidGoodbye, TooSlow
from ._frames import HEADER, LARGEST_GREETING, VERSION, Header, Kind, check_body, decode_header, encode_frame
from ._identity import Credentials, explain
from ._messages import Caller, Goodbye, Hello, Refusal, Request, Response, Welcome
from ._model import NodeId

# A connection is given up if a request has waited and nothing has arrived for this time.
SILENCE = 2.0
# Handshakes queue up after a failover, and a client that gives up wastes the node's work.
TLS_TIMEOUT = 5.0
FIRST_PAUSE = 0.01
LONGEST_PAUSE = 0.5
# How long an address or an entry may take before the next one is tried, too.
STAGGER = 0.1
# How long a direct connection may take to be accepted before a tunnel is tried, too.
HEAD_START = 0.2
# Time without tunnels after one has failed, or a direct connection has ended: the node is probably down.
TUNNEL_PAUSE = 1.0
# Maximum number of entries that one attempt tries.
ENTRIES = 3
# Maximum number of bytes that a tunnel copies at once.
CHUNK = 64 * 1024

# The tasks that copy the bytes of tunnels; the event loop only refers to them weakly.
_pumps: set[asyncio.Task[None]] = set()


async def read_frame(reader: asyncio.StreamReader, greeting: bool = False) -> tuple[Header, bytes]:
    """Reads one frame; compares the announced length with the limits before it allocates memory."""
    head = await reader.readexactly(HEADER)
    header = decode_header(head)
    if greeting and header.size > LARGEST_GREETING:
        raise MalformedError(f"a frame of {header.size} bytes before the welcome")
    return header, check_body(header, head, await reader.readexactly(header.body))


class Connection:
    """An open connection, after `Welcome`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, welcome: Welcome) -> None:
        """Takes over the streams and starts to listen."""
        self.welcome = welcome
        self.error: ConnectionLost | None = None
        self._reader = reader
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._correlations = itertools.count(1)
        self._unsent: list[bytes] = []
        # When the last frame arrived; a welcome does not count.
        self.heard = float("-inf")
        # Since when a request has waited without any frame.
        self._unheard: float | None = None
        self._watch: asyncio.TimerHandle | None = None
        self._listener = self._loop.create_task(self._listen())

    @classmethod
    async def open(
        cls,
        address: str,
        cluster: int | None = None,
        timeout: float = SILENCE,
        identity: Path | None = None,
        node: int | None = None,
        accepted: asyncio.Event | None = None,
    ) -> Connection:
        """Connects to `node`, or any node, and sends `Hello`. If a `cluster` is given, the node must belong to it.

        With an `identity`, the other side must prove who it is. All addresses of a name are tried. `accepted` is set
        when a TCP connection is made.
        """
        credentials = None if identity is None else Credentials(identity)
        loop = asyncio.get_running_loop()

        async def open_at(family: int, place: Any) -> Connection:
            sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
            try:
                sock.setblocking(False)
                await loop.sock_connect(sock, place)
            except BaseException:
                sock.close()
                raise
            if accepted is not None:
                accepted.set()
            return await cls._greet(sock, address, cluster, credentials, node)

        with _explained(address, timeout):
            async with _timeout(timeout):
                places = await _resolve(address)
                return await _first([functools.partial(open_at, family, place) for family, place in places], STAGGER)

    async def tunnel(self, node: int, timeout: float, identity: Path | None) -> Connection:
        """Turns a new connection into one to `node`, with its own TLS inside."""
        if self.welcome.node == node:
            return self
        address = f"n{node} through n{self.welcome.node}"
        try:
            with _explained(address, timeout):
                async with _timeout(timeout):
                    credentials = None if identity is None else Credentials(identity)
                    return await self._greet(await self._pipe(node), address, self.welcome.cluster, credentials, node)
        except BaseException:
            self.close()
            raise

    async def _pipe(self, node: int) -> socket.socket:
        """Asks for a tunnel, and returns a socket at its end: before Python 3.11, TLS needs one."""
        self._listener.cancel()
        await self.closed()
        self._writer.write(encode_frame(Kind.TUNNEL, 0, encode(NodeId, node)))
        header, body = await read_frame(self._reader, greeting=True)
        if header.kind is Kind.GOODBYE:
            raise _goodbye(body)
        if header.kind is not Kind.TUNNEL:
            raise MalformedError(f"expected a tunnel, got a {header.kind.name.lower()}")
        inner, outer = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=outer)
        for pump in (_pump(reader, self._writer), _pump(self._reader, writer)):
            task = self._loop.create_task(pump)
            _pumps.add(task)
            task.add_done_callback(_pumps.discard)
        return inner

    @classmethod
    async def _greet(
        cls, sock: socket.socket, address: str, cluster: int | None, credentials: Credentials | None, node: int | None
    ) -> Connection:
        context, name = (credentials.context, credentials.name(node)) if credentials else (None, None)
        reader, writer = await asyncio.open_connection(sock=sock, ssl=context, server_hostname=name)
        try:
            certificate = writer.get_extra_info("peercert") or {}
            hello = Hello(VERSION, VERSION, cluster, Caller.CLIENT)
            writer.write(encode_frame(Kind.HELLO, 0, encode(Hello, hello)))
            header, body = await read_frame(reader, greeting=True)
            if header.kind is Kind.GOODBYE:
                raise _goodbye(body)
            if header.kind is not Kind.WELCOME:
                raise MalformedError(f"expected a welcome, got a {header.kind.name.lower()}")
            welcome: Welcome = decode(Welcome, body)
            if welcome.version != VERSION or (cluster is not None and welcome.cluster != cluster):
                raise MalformedError("a welcome that answers another hello")
            if credentials:
                credentials.check(address, certificate, node)
                credentials.check(address, certificate, welcome.node)
            if node not in (None, welcome.node):
                raise MalformedError(f"expected n{node}, reached n{welcome.node}")
            return cls(reader, writer, welcome)
        except BaseException:
            writer.close()
            raise

    @property
    def is_open(self) -> bool:
        """Whether requests can be sent."""
        return self.error is None

    def send(self, group: int, call: Any) -> asyncio.Future[Any]:
        """Sends a request, and returns a future for the response. Requests of one moment are sent in one write."""
        if self.error is not None:
            raise self.error
        correlation = next(self._correlations)
        try:
            frame = encode_frame(Kind.REQUEST, correlation, encode(Request, Request(group, call)))
        except MalformedError as error:
            raise InvalidRequest(str(error)) from error
        answer: asyncio.Future[Any] = self._loop.create_future()
        self._waiting[correlation] = answer
        answer.add_done_callback(lambda _: self._waiting.pop(correlation, None))
        if not self._unsent:
            self._loop.call_soon(self._flush)
        self._unsent.append(frame)
        if self._unheard is None:
            self._unheard = self._loop.time()
        if self._watch is None:
            self._watch = self._loop.call_later(SILENCE, self._listen_for_silence)
        return answer

    def write(self, data: bytes) -> None:
        """Writes raw bytes: for tests of what nodes refuse."""
        self._writer.write(data)

    def close(self, error: ConnectionLost | None = None) -> None:
        """Closes the connection; requests in flight get no response."""
        if self.error is not None:
            return
        self.error = error or ConnectionLost("closed")
        if self._watch is not None:
            self._watch.cancel()
        self._listener.cancel()
        self._writer.close()
        for answer in list(self._waiting.values()):
            if not answer.done():
                answer.set_exception(self.error)
                # The waiting task may have ended.
                answer.exception()

    async def closed(self) -> None:
        """Waits until the connection has ended; `error` then says why."""
        await asyncio.wait([self._listener])

    def _flush(self) -> None:
        data, self._unsent = b"".join(self._unsent), []
        if self.error is None:
            self._writer.write(data)

    def _listen_for_silence(self) -> None:
        self._watch = None
        if self._unheard is None:
            return
        left = self._unheard + SILENCE - self._loop.time()
        if left <= 0:
            self.close(ConnectionLost(f"silent for {SILENCE} s"))
        else:
            self._watch = self._loop.call_later(left, self._listen_for_silence)

    async def _listen(self) -> None:
        try:
            while True:
                header, body = await read_frame(self._reader)
                self.heard = self._loop.time()
                if header.kind is Kind.GOODBYE:
                    raise _goodbye(body)
                if header.kind is not Kind.RESPONSE:
                    raise MalformedError(f"a {header.kind.name.lower()} from a node")
                value: Any = decode(Response, body)
                answer = self._waiting.pop(header.correlation, None)
                if answer is not None and not answer.done():
                    answer.set_result(value)
                self._unheard = self.heard if self._waiting else None
        except SaidGoodbye as goodbye:
            self.close(goodbye)
        except asyncio.IncompleteReadError:
            self.close(ConnectionLost("the node closed the connection"))
        except (OSError, MalformedError) as error:
            self.close(ConnectionLost(str(error)))


async def _resolve(address: str) -> list[tuple[int, Any]]:
    """The families and socket addresses of `host:port`. Only a name needs the resolver's thread."""
    host, _, port = address.rpartition(":")
    host, kind = host.strip("[]"), socket.SOCK_STREAM
    try:
        found = socket.getaddrinfo(host, int(port), type=kind, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        found = await asyncio.get_running_loop().getaddrinfo(host, int(port), type=kind)
    return [(family, place) for family, _, _, _, place in found]


async def _first(ways: Iterable[Callable[[], Awaitable[Connection]]], delay: float) -> Connection:
    """The first connection that is made. Each way starts `delay` seconds after the last, or when one has failed.

    If all fail, raises the first refusal, or else the first error.
    """
    running: set[asyncio.Future[Connection]] = set()
    waiting = list(ways)
    errors: list[BaseException] = []
    try:
        while waiting or running:
            if waiting:
                running.add(asyncio.ensure_future(waiting.pop(0)()))
            done, _ = await asyncio.wait(running, timeout=delay if waiting else None, return_when="FIRST_COMPLETED")
            for one in done:
                running.remove(one)
                if (error := one.exception()) is None:
                    return one.result()
                errors.append(error)
        refusals = (error for error in errors if isinstance(error, Exception) and _is_refusal(error))
        raise next(refusals, errors[0] if errors else ConnectionLost("no address to try"))
    finally:
        for one in running:
            if not one.cancel() and not one.cancelled() and one.exception() is None:
                one.result().close()


def _is_refusal(error: Exception) -> bool:
    return (
        isinstance(error, IdentityError) or (isinstance(error, SaidGoodbye) and error.forever) or bool(explain(error))
    )


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies one direction of a tunnel. Closing its end also ends the other direction."""
    try:
        with contextlib.suppress(OSError):
            while data := await reader.read(CHUNK):
                writer.write(data)
                await writer.drain()
    finally:
        writer.close()


@contextlib.contextmanager
def _explained(address: str, timeout: float) -> Iterator[None]:
    """Turns the errors of opening a connection into this library's."""
    try:
        yield
    except asyncio.TimeoutError as error:
        raise TooSlow(f"{address} did not respond within {timeout:.3g} s") from error
    except SaidGoodbye as goodbye:
        if goodbye.refusal is Refusal.STRANGER:
            raise IdentityError(f"{address}: {goodbye.text}") from goodbye
        raise
    except (OSError, EOFError, MalformedError, ValueError) as error:
        if why := explain(error):
            raise IdentityError(f"{address}: {why}") from error
        raise ConnectionLost(f"{address}: {error}") from error


def _goodbye(body: bytes) -> SaidGoodbye:
    goodbye: Goodbye = decode(Goodbye, body)
    return SaidGoodbye(goodbye.refusal, goodbye.text)


@contextlib.asynccontextmanager
async def _timeout(seconds: float) -> Any:
    """`asyncio.timeout`, which Python 3.10 lacks: raises `asyncio.TimeoutError` in the task that uses it."""
    task = asyncio.current_task()
    assert task is not None
    expired = False

    def expire() -> None:
        nonlocal expired
        expired = True
        task.cancel()

    handle = asyncio.get_running_loop().call_later(seconds, expire)
    try:
        yield
    except asyncio.CancelledError:
        if not expired:
            raise
        if hasattr(task, "uncancel"):
            task.uncancel()
        raise asyncio.TimeoutError from None
    finally:
        handle.cancel()


class Link:
    """The address of one node and the connection to it, which is restored when it is lost."""

    def __init__(self, address: str, node: int, identity: Path | None, entries: list[str]) -> None:
        """Starts without a connection. All links share `entries`: where tunnels may begin, the most promising first."""
        self.address = address
        self.failed = False
        # Why the last attempt failed, if it was because of an identity.
        self.refusal: IdentityError | None = None
        self._node, self._identity = node, identity
        self._connection: Connection | None = None
        self._opening: asyncio.Task[Connection] | None = None
        self._pause = 0.0
        self._not_before = 0.0
        self._entries = entries
        self._is_direct = False
        self._next_tunnel = 0.0

    @property
    def connection(self) -> Connection | None:
        """The connection, if it is open."""
        if self._connection is not None and not self._connection.is_open:
            lost, self._connection = self._connection.error, None
            if not isinstance(lost, SaidGoodbye) or not lost.fault:
                self._lost(lost)
        return self._connection

    def heard_since(self, moment: float) -> bool:
        """Whether the node has responded to any request since then."""
        connection = self.connection
        return connection is not None and connection.heard > moment

    async def open(self, cluster: int | None) -> Connection:
        """The connection; after a failure, a node is not tried again before its pause is over."""
        connection = self.connection
        if connection is not None:
            return connection
        if self._opening is None:
            if asyncio.get_running_loop().time() < self._not_before:
                raise ConnectionLost(f"{self.address} was unreachable a moment ago")
            self._opening = asyncio.get_running_loop().create_task(self._open(cluster))
            self._opening.add_done_callback(self._opened)
        return await asyncio.shield(self._opening)

    async def connect(self, cluster: int | None) -> Connection:
        """A new connection, which is not shared: a direct one, or else through another node."""
        timeout = SILENCE if self._identity is None else TLS_TIMEOUT
        loop, accepted, failed = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event()

        async def open_at(address: str, node: int | None, accepted: asyncio.Event | None) -> Connection:
            try:
                connection = await Connection.open(address, cluster, timeout, self._identity, node, accepted)
            except ConnectionLost:
                self._entries.sort(key=lambda entry: entry == address)
                raise
            self._entries[:] = [address, *(entry for entry in self._entries if entry != address)]
            return connection

        async def direct() -> Connection:
            try:
                connection = await open_at(self.address, self._node, accepted)
            except ConnectionLost:
                # Requests look for another node meanwhile.
                self.failed = True
                failed.set()
                raise
            self._is_direct = True
            return connection

        async def through(entry: str) -> Connection:
            return await (await open_at(entry, None, None)).tunnel(self._node, timeout, self._identity)

        async def tunnel() -> Connection:
            if accepted.is_set():
                await failed.wait()
            # A forwarded port may have the address of one node, and lead to another.
            entries = [entry for entry in self._entries if entry != self.address or accepted.is_set()]
            try:
                connection = await _first([functools.partial(through, entry) for entry in entries[:ENTRIES]], STAGGER)
            except ConnectionLost:
                self._next_tunnel = loop.time() + TUNNEL_PAUSE
                raise
            self._is_direct = False
            return connection

        return await _first([direct, tunnel] if loop.time() >= self._next_tunnel else [direct], HEAD_START)

    async def _open(self, cluster: int | None) -> Connection:
        self._connection = await self.connect(cluster)
        return self._connection

    def _opened(self, task: asyncio.Task[Connection]) -> None:
        self._opening = None
        if task.cancelled():
            return
        error = task.exception()
        self.refusal = error if isinstance(error, IdentityError) else None
        if error is None:
            self.failed, self._pause = False, 0.0
        else:
            self.failed = True
            self._later()

    def _lost(self, error: ConnectionLost | None) -> None:
        if self._is_direct:
            self._next_tunnel = asyncio.get_running_loop().time() + TUNNEL_PAUSE
        # A lost connection is restored at once, unless the node has asked for a pause.
        if isinstance(error, SaidGoodbye):
            self.failed = True
            self._later()

    def _later(self) -> None:
        self._pause = min(max(self._pause * 2, FIRST_PAUSE), LONGEST_PAUSE)
        self._not_before = asyncio.get_running_loop().time() + self._pause * (1 - random.random() / 2)

    def close(self) -> None:
        """Closes the connection."""
        if self._opening is not None:
            self._opening.cancel()
        if self._connection is not None:
            self._connection.close()
