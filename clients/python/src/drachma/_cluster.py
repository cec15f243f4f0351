"""The retry loop: routing, redirects, hedged requests, backoff and deadlines."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import random
import weakref
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar

from ._connection import Connection, Link
from ._errors import (
    ConnectionLost,
    Denied,
    DrachmaError,
    IdentityError,
    InvalidRequest,
    NotFinal,
    SaidGoodbye,
    TooSlow,
    Unavailable,
    Unknown,
)
from ._messages import NO_GROUP, MapCall, MapDone, Refused, Welcome, Why
from ._routing import LOCATE_LIMIT, Routes

FIRST_PAUSE = 0.002
LONGEST_PAUSE = 0.2
# A node that has not responded for this time gets the request again, and again after twice as long.
FIRST_SILENCE = 0.5
LONGEST_SILENCE = 4.0
# Maximum pause between two rounds of the other nodes, while one has not responded.
LONGEST_LOOK = 1.0
# How long an endpoint may take to send the map, at first and at most.
FIRST_MAP = 0.3
LAST_MAP = 2.0
# The deadline that is sent to nodes for a request without one.
NO_DEADLINE = 10.0
# Minimum interval at which the client looks for changes of the map.
LOOK_EVERY = 0.1
# Interval at which it does so in any case, so that an idle client still knows some nodes when it needs them.
REFRESH_EVERY = 5.0

T = TypeVar("T")
# A duration, as callers pass it.
Seconds = float | timedelta
# Makes the call for one attempt, given the remaining microseconds.
CallOf = Callable[[int], Any]
# Refusals after which the caller must change the request.
TO_CHANGE = (Why.MOVED, Why.UNKNOWN_SESSION, Why.SESSION_WINDOW, Why.LEVEL)


def seconds(span: Seconds | None, called: str) -> float | None:
    """A duration in seconds; `None` for none."""
    if isinstance(span, timedelta):
        return span.total_seconds()
    if span is None or (isinstance(span, int | float) and not isinstance(span, bool)):
        return span
    raise InvalidRequest(f"{called} must be seconds or a timedelta, got {span!r:.60}")


class Deadline:
    """The time until which a response is useful, or none."""

    def __init__(self, timeout: float | None) -> None:
        """Starts now."""
        self._at = None if timeout is None else asyncio.get_running_loop().time() + timeout

    def left(self) -> float:
        """The remaining seconds; without a deadline, the value that is sent to nodes."""
        return NO_DEADLINE if self._at is None else self._at - asyncio.get_running_loop().time()

    def span(self) -> int:
        """The remaining microseconds, at least one."""
        return max(1, int(self.left() * 1_000_000))

    def part(self, share: float) -> Deadline:
        """A deadline after this share of the remaining time."""
        return Deadline(max(0.0, self.left()) * share)

    @property
    def passed(self) -> bool:
        """Whether the deadline has passed."""
        return self._at is not None and self.left() <= 0


class Backoff:
    """Pauses of 2 ms, doubled each time up to 200 ms, less a random part of at most a half."""

    def __init__(self, growth: float = 2.0) -> None:
        """Starts with the shortest pause."""
        self._pause, self._growth = FIRST_PAUSE, growth

    @classmethod
    def of_moves(cls) -> Backoff:
        """Pauses for a request that may meet the handover of a shard: they add at most a third to the wait."""
        return cls(4 / 3)

    def next(self, at_least: float = 0.0) -> float:
        """The next pause."""
        pause, self._pause = self._pause, min(self._pause * self._growth, LONGEST_PAUSE)
        return max(at_least, pause * (1 - random.random() / 2))

    async def wait(self, deadline: Deadline) -> None:
        """Sleeps for the next pause, but not past the deadline."""
        await asyncio.sleep(max(0.0, min(self.next(), deadline.left())))


class Hedging:
    """When to try another node in parallel with a silent one, and how often.

    The delay follows the latency, like TCP's retransmission timeout (RFC 6298). At most 32 extra requests are sent in a
    burst, and 100 a second.
    """

    MOST = 1.0
    BURST, INTERVAL = 32, 0.01

    def __init__(self) -> None:
        """Starts without measurements."""
        self.first, self.least = 0.05, 0.03
        self._latency: tuple[float, float] | None = None
        self._whole = 0.0

    def measured(self, took: float) -> None:
        """Records the latency of a request, in seconds."""
        mean, deviation = self._latency or (took, took / 2)
        self._latency = (mean * 7 + took) / 8, (deviation * 3 + abs(took - mean)) / 4

    @property
    def delay(self) -> float:
        """How long a node may take before another one is tried, too."""
        if self._latency is None:
            return self.first
        mean, deviation = self._latency
        return min(max(mean + 4 * deviation, self.least), self.MOST)

    def take(self) -> bool:
        """Takes an extra request out of the budget; false if there is none left."""
        now = asyncio.get_running_loop().time()
        whole = max(self._whole, now) + self.INTERVAL
        if whole - now > self.INTERVAL * self.BURST:
            return False
        self._whole = whole
        return True


async def race(ways: Iterable[Callable[[], Awaitable[T | None]]], delay: float) -> T | None:
    """The first value that one of several attempts returns; `None` if none does.

    They start one after another: the next one `delay` seconds after the last, or when one has ended without a value.
    """
    running: set[asyncio.Future[T | None]] = set()
    waiting = list(ways)
    try:
        while waiting or running:
            if waiting:
                running.add(asyncio.ensure_future(waiting.pop(0)()))
            timeout = delay if waiting else None
            done, running = await asyncio.wait(running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            for one in done:
                value = one.result()
                if value is not None:
                    return value
        return None
    finally:
        for one in running:
            one.cancel()


@dataclass
class Tally:
    """Counts the copies of a request that no node has turned away."""

    copies: int = 0

    @contextlib.contextmanager
    def doubting_denials(self, is_of_books: bool) -> Iterator[None]:
        """In the books a denial means that the call had no effect, so after other copies it is `Unknown`."""
        try:
            yield
        except Denied:
            if is_of_books and self.copies > 1:
                raise Unknown("denied after an attempt without an answer, which may have committed") from None
            raise


@dataclass
class _Ask:
    """One request under way."""

    group: int
    call_of: CallOf
    deadline: Deadline
    accounts: Sequence[int]
    tally: Tally
    pending: dict[asyncio.Future[Any], int] = field(default_factory=dict)
    # When each node was last sent a copy.
    sent: dict[int, float] = field(default_factory=dict)
    asked: set[int] = field(default_factory=set)
    denied: set[int] = field(default_factory=set)
    backoff: Backoff = field(default_factory=Backoff)
    silence: float = FIRST_SILENCE
    # The pause between two rounds while a node has not responded.
    look: float = 0.0
    # Whether it uses a separate connection: after a goodbye that blames one of the requests on a shared one.
    alone: bool = False

    def copy(self) -> Any:
        """The call for a copy that is sent now."""
        self.tally.copies += 1
        return self.call_of(self.deadline.span())


@dataclass(frozen=True)
class Changed:
    """A refusal after which the request must be changed."""

    why: Why
    # `None` if no node has refused it: the group is closed, or does not respond and has lost the request's data.
    node: int | None
    # The accounts of the request.
    accounts: Sequence[int] = ()


class Cluster:
    """All nodes of one cluster, its map, and the last known leader of each group."""

    def __init__(self, endpoints: Iterable[str], timeout: Seconds | None) -> None:
        """Knows some addresses; `start` finds the rest."""
        self._endpoints = list(endpoints)
        if not self._endpoints:
            raise InvalidRequest("no endpoint was given; name some nodes, such as 127.0.0.1:7101")
        for endpoint in self._endpoints:
            host, _, port = endpoint.rpartition(":")
            if not host or not port.isdecimal() or int(port) >= 1 << 16:
                raise InvalidRequest(f"`{endpoint}` is not an endpoint: expected host:port, such as 127.0.0.1:7101")
        self.timeout = seconds(timeout, "timeout")
        self.cluster: int | None = None
        self.identity: Path | None = None
        self._routes: Routes | None = None
        self._links: dict[int, Link] = {}
        self._entries = list(self._endpoints)
        self._hints: dict[int, int] = {}
        self._hedging = Hedging()
        # Nodes that have left a request unanswered and sent nothing since: they are tried last.
        self._silent: set[int] = set()
        # For each group, the epoch of the first map without the shard that it lost last.
        self._losses: dict[int, int] = {}
        # Accounts that the next look for changes locates.
        self._wanted: set[int] = set()
        self._looking: asyncio.Future[None] | None = None
        self._next_look = 0.0
        self._routine: asyncio.TimerHandle | None = None

    async def _start(self) -> None:
        """Gets the map from the first endpoint that responds; the next one is tried in parallel with a slow one."""
        deadline = Deadline(self.timeout)
        backoff, patience = Backoff(), FIRST_MAP
        # The last error of each endpoint; a timeout is reported only for those without another error.
        said: dict[str, ConnectionLost] = {}
        while True:
            errors: dict[str, ConnectionLost] = {}
            left = max(0.001, min(patience, deadline.left()))
            ways = [functools.partial(self._try_at, address, left, errors) for address in self._endpoints]
            found = await race(ways, self._hedging.delay)
            if found is not None:
                self.cluster = found.cluster
                # It responds, so it is the first to be tried in its groups.
                self._hints = {group: found.node for group, nodes in self._map.groups.items() if found.node in nodes}
                self._plan_refresh()
                return
            for error in errors.values():
                if isinstance(error, IdentityError):
                    raise error
            goodbyes = [error for error in errors.values() if isinstance(error, SaidGoodbye)]
            fatal = [error for error in goodbyes if error.forever or error.fault]
            if len(fatal) == len(errors):
                raise fatal[0]
            said |= {address: error for address, error in errors.items() if not isinstance(error, TooSlow)}
            if deadline.passed:
                why = "; ".join(map(str, said.values())) or f"{', '.join(self._endpoints)}: no response"
                raise Unavailable(
                    f"no node responded within {self.timeout} s ({why}); start the cluster, or check the endpoints"
                )
            patience = min(patience * 2, LAST_MAP)
            await backoff.wait(deadline)

    async def _try_at(self, address: str, left: float, errors: dict[str, ConnectionLost]) -> Welcome | None:
        try:
            return await self._start_at(address, left)
        except ConnectionLost as error:
            errors[address] = error
            return None

    async def _start_at(self, address: str, left: float) -> Welcome:
        """Gets the map from one address, within this number of seconds."""
        deadline = Deadline(left)
        connection = await Connection.open(address, self.cluster, left, self.identity)
        try:
            done = await asyncio.wait_for(connection.send(NO_GROUP, MapCall(0)), max(0.001, deadline.left()))
        except asyncio.TimeoutError as error:
            raise TooSlow(f"{address} did not respond") from error
        finally:
            connection.close()
        if not isinstance(done, MapDone):
            raise ConnectionLost(f"{address} returned no shard map: {done}")
        self._take_map(done)
        self._entries.sort(key=lambda entry: entry != address)
        return connection.welcome

    def _take_map(self, done: MapDone) -> bool:
        """Merges a map into the known one; returns whether it has news."""
        failed = self._silent | {node for node, link in self._links.items() if link.failed}
        routes = Routes(done) if self._routes is None else self._routes.merged(done, failed)
        if routes is None:
            return False
        if self._routes is not None:
            owners = zip(self._routes.map.owners, routes.map.owners, strict=True)
            self._losses |= {before: routes.epoch for before, now in owners if before != now}
        self._routes = routes
        # The links of removed nodes stay, because requests may still wait on them.
        for node, address in routes.addresses.items():
            if node not in self._links:
                self._links[node] = Link(address, node, self.identity, self._entries)
            self._links[node].address = address
        return True

    @property
    def _map(self) -> Routes:
        """The newest known map."""
        if self._routes is None:
            raise DrachmaError("not connected")
        return self._routes

    async def _refresh(self, node: int, accounts: Iterable[int] = ()) -> bool:
        """Merges the map of a node into the known one, and locates accounts; returns whether the node has responded."""
        asked = tuple(dict.fromkeys(accounts))[:LOCATE_LIMIT]
        link = self._links.get(node)
        if link is None:
            return False
        try:
            connection = await link.open(self.cluster)
            done = await asyncio.wait_for(connection.send(NO_GROUP, MapCall(self._map.epoch, asked)), FIRST_SILENCE)
        except (ConnectionLost, asyncio.TimeoutError):
            return False
        if isinstance(done, MapDone):
            self._take_map(done)
            if done.map.layout == self._map.map.layout and len(done.map.terms) == self._map.shards:
                self._map.locations.learn(asked, done)
        return isinstance(done, MapDone)

    async def _locate(self, accounts: Sequence[int], deadline: Deadline) -> None:
        """Asks any node which of these accounts have moved, if any account is known to have."""

        async def ask(node: int) -> object:
            return await self._refresh(node, accounts) or None

        if accounts and self._map.has_guests:
            nodes = sorted(self._map.addresses, key=lambda node: node in self._silent or self._links[node].failed)
            asked = race([functools.partial(ask, node) for node in nodes], self._hedging.delay)
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(asked, deadline.left())

    def _plan_refresh(self) -> None:
        """Plans the next routine refresh of the map. The timer does not keep the client alive."""
        client = weakref.ref(self)

        def refresh() -> None:
            if (alive := client()) is not None:
                # It is not worth a new connection.
                alive._look_for_changes([node for node, link in alive._links.items() if link.connection is not None])
                alive._plan_refresh()

        self._routine = asyncio.get_running_loop().call_later(REFRESH_EVERY, refresh)

    def _look_for_changes(
        self, first: Container[int] = (), last: Container[int] = (), accounts: Iterable[int] = ()
    ) -> None:
        """Asks the nodes in turn for a map, in the background, unless that was done lately.

        This look or a later one locates the `accounts`.
        """
        if self._map.has_guests:
            self._wanted.update(accounts)
        now = asyncio.get_running_loop().time()
        if now < self._next_look or not (self._looking is None or self._looking.done()):
            return
        self._next_look = now + LOOK_EVERY
        wanted = [self._wanted.pop() for _ in range(min(len(self._wanted), LOCATE_LIMIT))]
        addresses = self._map.addresses
        nodes = random.sample(list(addresses), len(addresses))
        nodes.sort(key=lambda node: (node in last, node in self._silent or self._links[node].failed, node not in first))

        async def ask(node: int) -> object:
            return await self._refresh(node, wanted) or None

        async def ask_at(address: str) -> object:
            return await self._try_at(address, FIRST_SILENCE, {})

        ways = [functools.partial(ask, node) for node in nodes]
        # Endpoints that are names may lead to other nodes by now.
        ways += [functools.partial(ask_at, one) for one in self._endpoints if one not in addresses.values()]

        async def look() -> None:
            # Requests report the trouble themselves.
            with contextlib.suppress(DrachmaError):
                await race(ways, self._hedging.delay)

        self._looking = asyncio.ensure_future(look())

    async def close(self) -> None:
        """Closes all connections."""
        if self._routine is not None:
            self._routine.cancel()
        if self._looking is not None:
            self._looking.cancel()
        for link in self._links.values():
            link.close()
        await asyncio.sleep(0)

    async def _node(self, node: int) -> Connection:
        """The connection to one node."""
        if node not in self._links:
            raise ConnectionLost(f"the address of node {node} is not known yet")
        return await self._links[node].open(self.cluster)

    async def _ask(
        self,
        group: int,
        call_of: CallOf,
        deadline: Deadline,
        routed: int | None = None,
        accounts: Sequence[int] = (),
        tally: Tally | None = None,
    ) -> Any:
        """Tries the nodes of a group until one of them responds.

        Returns the response, or `Changed`; raises `Unavailable` or `Unknown` at the deadline. `routed` is the epoch of
        the map by which the group was chosen; by default the present one. `accounts` are those of the request.
        """
        routed = self._map.epoch if routed is None else routed
        ask = _Ask(group, call_of, deadline, accounts, tally or Tally(), look=self._hedging.delay)
        hosts = self._map.locations.hosts(accounts)
        try:
            while True:
                answer = await self._round(ask)
                if answer is not None:
                    return answer
                if not ask.pending:
                    self._check_identity(group)
                # A group that is down cannot say that a shard or an account has left it.
                has_lost = self._losses.get(group, 0) > routed or self._map.locations.hosts(accounts) != hosts
                if has_lost or self._map.is_gone(group):
                    return Changed(Why.MOVED, None)
                self._look_for_changes(last=self._map.groups.get(group, ()), accounts=accounts)
                pause = ask.backoff.next()
                if ask.pending:
                    pause = max(pause, ask.look)
                    ask.look = min(ask.look * 1.5, LONGEST_LOOK)
                answer = await self._pause(ask, pause)
                if answer is not None:
                    return answer
        finally:
            for copy in ask.pending:
                copy.cancel()

    def _check_identity(self, group: int) -> None:
        """Raises if all nodes of a group refuse the identity. Not final: an earlier copy may have taken effect."""
        refusals = [self._links[node].refusal for node in self._map.groups.get(group, ()) if node in self._links]
        if refusals and all(refusals):
            raise Unavailable(f"group {group}: {refusals[0]}") from refusals[0]

    def _not_final(self, group: int, denied: Iterable[int] = ()) -> NotFinal:
        """The error for a request without a response at its deadline."""
        nodes = self._map.members[group].nodes if group in self._map.members else ()
        reached = {node for node in nodes if node in self._links and not self._links[node].failed}
        if len(reached) < len(nodes) // 2 + 1:
            return Unavailable(f"group {group}: {len(reached)} of {len(nodes)} nodes can be reached")
        if reached.intersection(self._map.groups[group]) <= set(denied):
            return Unavailable(f"group {group} has no quorum")
        return Unknown(f"group {group} did not respond in time")

    def _order(self, ask: _Ask) -> list[int]:
        """The node in the hint, then the others; finally those that are silent or unreachable.

        A node that has the request already is left out until its time is over.
        """
        hint, now = self._hints.get(ask.group), asyncio.get_running_loop().time()
        waiting = {node for node in ask.pending.values() if now - ask.sent[node] < ask.silence}
        nodes = [node for node in self._map.groups.get(ask.group, ()) if node in self._links and node not in waiting]
        random.shuffle(nodes)
        return sorted(nodes, key=lambda node: (node in self._silent or self._links[node].failed, node != hint))

    async def _round(self, ask: _Ask) -> Any:
        """Tries every node of the group at most once, without a pause."""
        ask.asked.clear()
        order = self._order(ask)
        target: int | None = order[0] if order else None
        while target is not None:
            answer = await self._ask_node(ask, target)
            hint: int | None = None
            if isinstance(answer, Refused):
                hint = answer.leader
            elif answer is not None:
                return answer
            if hint is None or hint in ask.asked or hint not in order or hint in self._silent:
                hint = next((node for node in order if node not in ask.asked), None)
            target = hint
        return None

    async def _ask_node(self, ask: _Ask, node: int) -> Any:
        """Tries one node: returns the response, a refusal that hints at another node, or `None`."""
        ask.asked.add(node)
        loop = asyncio.get_running_loop()
        while True:
            if node in ask.pending.values():
                ask.silence = min(ask.silence * 2, LONGEST_SILENCE)
            copy = self._send(ask, node)
            answer = await self._wait_for(ask, copy, self._hedging.delay)
            if answer is None and copy in ask.pending:
                # If this process was busy, the response may have arrived and not been read yet.
                answer = await self._wait_for(ask, copy, 0.001)
            while answer is None and copy in ask.pending:
                waited = loop.time() - ask.sent[node]
                if not self._links[node].heard_since(ask.sent[node]):
                    # Another node may be the leader by now.
                    if waited >= ask.silence or self._hedging.take():
                        self._silent.add(node)
                        return None
                elif waited >= ask.silence:
                    # It responds to others: only this request waits, or was lost.
                    break
                rest = max(0.001, ask.silence - waited)
                answer = await self._wait_for(ask, copy, min(rest, self._hedging.delay))
            if answer is None and copy in ask.pending:
                continue
            if not isinstance(answer, Refused) or answer.why not in (Why.OVERLOADED, Why.EXPIRED):
                return answer
            later = await self._pause(ask, ask.backoff.next(answer.after / 1_000_000))
            if later is not None:
                return later

    def _send(self, ask: _Ask, node: int) -> asyncio.Future[Any]:
        """Sends a copy to a node, at once if it is connected."""
        link = self._links[node]
        connection = link.connection
        copy: asyncio.Future[Any]
        if ask.alone:
            copy = asyncio.ensure_future(self._send_alone(ask, link))
        elif connection is not None:
            copy = connection.send(ask.group, ask.copy())
        else:
            copy = asyncio.ensure_future(self._open_and_send(ask, link))
        ask.pending[copy] = node
        ask.sent[node] = asyncio.get_running_loop().time()
        return copy

    async def _open_and_send(self, ask: _Ask, link: Link) -> Any:
        connection = await link.open(self.cluster)
        return await connection.send(ask.group, ask.copy())

    async def _send_alone(self, ask: _Ask, link: Link) -> Any:
        connection = await link.connect(self.cluster)
        try:
            return await connection.send(ask.group, ask.copy())
        finally:
            connection.close()

    async def _pause(self, ask: _Ask, seconds: float) -> Any:
        """Waits, and returns a response if one arrives meanwhile, to an earlier copy."""
        return await self._wait_for(ask, None, seconds)

    async def _wait_for(self, ask: _Ask, latest: asyncio.Future[Any] | None, seconds: float) -> Any:
        """Waits for the latest copy, at most this long. A response to any copy counts, a refusal only to the latest."""
        loop = asyncio.get_running_loop()
        until = loop.time() + seconds
        while True:
            if ask.deadline.passed:
                raise self._not_final(ask.group, ask.denied)
            left = until - loop.time()
            if left <= 0:
                return None
            left = min(left, ask.deadline.left())
            if not ask.pending:
                await asyncio.sleep(left)
                continue
            done, _ = await asyncio.wait(ask.pending, timeout=left, return_when=asyncio.FIRST_COMPLETED)
            for copy in done:
                node = ask.pending.pop(copy)
                answer = self._judge(ask, node, copy)
                if answer is not None and not isinstance(answer, Refused):
                    return answer
                if copy is latest:
                    return answer

    def _judge(self, ask: _Ask, node: int, copy: asyncio.Future[Any]) -> Any:
        """A response, `Changed`, a refusal, or `None` if the connection was lost."""
        error = copy.exception()
        if error is not None:
            if isinstance(error, SaidGoodbye) and error.fault:
                # Sending each request in flight on its own connection shows which one is at fault.
                if ask.alone:
                    raise InvalidRequest(str(error)) from error
                ask.alone = True
            if isinstance(error, ConnectionLost):
                return None
            raise error
        answer = copy.result()
        self._silent.discard(node)
        if not isinstance(answer, Refused):
            self._hedging.measured(asyncio.get_running_loop().time() - ask.sent[node])
            ask.denied.discard(node)
            self._hints[ask.group] = node
            return answer
        ask.tally.copies -= answer.why not in (Why.DENIED, Why.DEPOSED)
        if answer.why is Why.WRONG_NODE or answer.leader not in (None, *self._map.groups.get(ask.group, ())):
            self._look_for_changes([node])
        if answer.why is Why.NO_QUORUM:
            ask.denied.add(node)
            return answer
        ask.denied.discard(node)
        if answer.why is Why.DENIED:
            raise Denied
        if answer.why is Why.MALFORMED:
            raise InvalidRequest("the node refused the request as malformed; does it run another version?")
        if answer.why in TO_CHANGE:
            self._hints[ask.group] = node
            return Changed(answer.why, node, ask.accounts)
        return answer
