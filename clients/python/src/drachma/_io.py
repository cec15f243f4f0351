"""All that differs between the blocking client and that for asyncio.

The logic is written once, as coroutines over an `Io`. Those of `BlockingIo` block and never suspend, so `run` executes
the same logic in the caller's thread, without an event loop.
"""

from __future__ import annotations

import asyncio
import functools
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar

import anyio
import httpx

P = ParamSpec("P")
R = TypeVar("R")

# Each connection has its own pool: httpx searches its whole pool for every request, which takes quadratic time.
# Nodes close idle connections after 75 s.
ONE_CONNECTION = httpx.Limits(max_connections=1, keepalive_expiry=30)
# Far above any page.
LONGEST_RESPONSE = 256 << 20


class Timer(Protocol):
    """A scheduled action."""

    def cancel(self) -> None: ...


class Signal(Protocol):
    """Wakes one waiting call."""

    def set(self) -> None: ...

    async def wait(self, seconds: float) -> None: ...


class Connection(Protocol):
    """One connection for one request at a time. It reconnects as needed, but never resends or follows redirects."""

    async def exchange(self, request: httpx.Request, seconds: float) -> tuple[httpx.Response, bytearray]: ...

    async def close(self) -> None: ...


class Io(Protocol):
    """The ways to wait."""

    def check_caller(self) -> None: ...

    def connection(self, tls: ssl.SSLContext) -> Connection: ...

    def signal(self) -> Signal: ...

    def later(self, seconds: float, action: Callable[[], None]) -> Timer: ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> object:
        """Runs work in the background. The caller keeps the result, because a loop does not keep its tasks alive."""


def _extend(body: bytearray, chunk: bytes) -> None:
    body += chunk
    if len(body) > LONGEST_RESPONSE:
        raise ValueError(f"a response of more than {LONGEST_RESPONSE >> 20} MiB")


class _BlockingConnection:
    def __init__(self, tls: ssl.SSLContext) -> None:
        self._pool = httpx.HTTPTransport(verify=tls, limits=ONE_CONNECTION)

    async def exchange(self, request: httpx.Request, seconds: float) -> tuple[httpx.Response, bytearray]:
        deadline, timeouts, body = time.monotonic() + seconds, httpx.Timeout(seconds).as_dict(), bytearray()

        # The timeouts of httpx apply to each step, so each step gets only the time that is left.
        def shorten(*_: object) -> None:
            timeouts["read"] = timeouts["write"] = max(deadline - time.monotonic(), 0.001)

        request.extensions = {"timeout": timeouts, "trace": shorten}
        response = self._pool.handle_request(request)
        for chunk in response.iter_raw():
            _extend(body, chunk)
            if time.monotonic() > deadline:
                raise TimeoutError
        return response, body

    async def close(self) -> None:
        self._pool.close()


class _AsyncConnection:
    def __init__(self, tls: ssl.SSLContext) -> None:
        self._pool = httpx.AsyncHTTPTransport(verify=tls, limits=ONE_CONNECTION)

    async def exchange(self, request: httpx.Request, seconds: float) -> tuple[httpx.Response, bytearray]:
        # Connecting times out first, because only that error proves that nothing was sent.
        request.extensions, body = {"timeout": {"connect": 0.9 * seconds}}, bytearray()
        with anyio.fail_after(seconds):
            response = await self._pool.handle_async_request(request)
            async for chunk in response.aiter_raw():
                _extend(body, chunk)
        return response, body

    async def close(self) -> None:
        await self._pool.aclose()


class _BlockingSignal:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> None:
        self._event.wait(seconds)


class _AsyncSignal:
    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(seconds, self.set)
        try:
            await self._event.wait()
        finally:
            timer.cancel()


class BlockingIo:
    """Waits by blocking the thread."""

    def check_caller(self) -> None:
        """Any thread may call."""

    def connection(self, tls: ssl.SSLContext) -> Connection:
        return _BlockingConnection(tls)

    def signal(self) -> Signal:
        return _BlockingSignal()

    def later(self, seconds: float, action: Callable[[], None]) -> Timer:
        timer = threading.Timer(seconds, action)
        timer.daemon = True
        timer.start()
        return timer

    def spawn(self, work: Coroutine[Any, Any, None]) -> object:
        thread = threading.Thread(target=run, args=[work], daemon=True)
        thread.start()
        return thread


class AsyncIo:
    """Waits in the running event loop."""

    _loop: asyncio.AbstractEventLoop | None = None

    def check_caller(self) -> None:
        """Connections and timers belong to one loop. In another, a payment could be sent and then fail obscurely."""
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("an AsyncClient serves one event loop: create one for each, or use drachma.Client")

    def connection(self, tls: ssl.SSLContext) -> Connection:
        return _AsyncConnection(tls)

    def signal(self) -> Signal:
        return _AsyncSignal()

    def later(self, seconds: float, action: Callable[[], None]) -> Timer:
        return asyncio.get_running_loop().call_later(seconds, action)

    def spawn(self, work: Coroutine[Any, Any, None]) -> object:
        return asyncio.create_task(work)


def run(coroutine: Coroutine[Any, Any, R]) -> R:
    """The result of a coroutine over `BlockingIo`."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: R = stop.value
        return result
    raise AssertionError("a blocking call has suspended")


class Blocking:
    """The blocking form of an object whose coroutines use `BlockingIo`."""

    def __init__(self, inner: object) -> None:
        self._inner = inner


def blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]) -> Callable[Concatenate[Blocking, P], R]:
    """A method of a `Blocking`, with the signature and documentation of its inner object's coroutine."""

    @functools.wraps(method)
    def call(self: Blocking, /, *arguments: P.args, **keywords: P.kwargs) -> R:
        return run(method(self._inner, *arguments, **keywords))

    return call


def iterating(
    method: Callable[Concatenate[Any, P], AsyncIterator[R]],
) -> Callable[Concatenate[Blocking, P], Iterator[R]]:
    """As `blocking`, for an asynchronous iterator."""

    @functools.wraps(method)
    def call(self: Blocking, /, *arguments: P.args, **keywords: P.kwargs) -> Iterator[R]:
        rows = method(self._inner, *arguments, **keywords)

        async def following() -> R:
            return await anext(rows)

        with suppress(StopAsyncIteration):
            while True:
                yield run(following())

    return call
