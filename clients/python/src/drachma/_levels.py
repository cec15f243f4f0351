"""Consistency levels, and sessions, which see their own writes on any replica."""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from . import _model as o
from ._base import MalformedError
from ._cluster import Backoff, Changed, Deadline, race
from ._codec import decode, encode
from ._errors import ConnectionLost, Denied, Differ, InvalidRequest, NotFinal, Rejected
from ._ids import Id, number_of
from ._ledger import Default, Result, Timeout, unexpected
from ._messages import (
    Found,
    GroupSlot,
    Level,
    PositionCall,
    PositionDone,
    Refused,
    ReplicaReadCall,
    ReplicaReadDone,
    TokenBody,
    Why,
)
from ._model import Account, Got, Nothing, Reason, Transaction, Transfer
from ._phases import Phases
from ._store import Committed, Condition, Done, MovedAway, Operation, Read, Reply, Whole, expect

TOKEN = "drachma-session-1:"
# How long a replica may take before the next one is tried.
REPLICA_SILENCE = 0.5
# The share of the remaining time to spend on slow replicas; the rest is for the response.
PATIENCE = 0.75


@dataclass(frozen=True)
class Seen:
    """The result of a read, one reply per operation; `Nothing` stands for a missing account.

    `age` is for level `ANY`: the maximum age in seconds, or `None` if unknown.
    """

    replies: tuple[Reply, ...]
    age: float | None = None
    level_met: bool = True


@dataclass(frozen=True)
class Accepted:
    """A transaction on the leader's own disk (level `ANY`). That is not an outcome: a failover may lose it."""

    id: int


class Session:
    """Requests at consistency levels, and reads that see everything this session has written and read.

    Created by `Client.session`. To store a session or pass it on, use its `token`.
    """

    def __init__(self, client: Phases, token: str | None = None) -> None:
        """Continues the session of a token; raises `InvalidRequest` for a token of another cluster."""
        self._client = client
        self._slots: dict[int, int] = {} if token is None else _slots_of(token, client.cluster)

    @property
    def token(self) -> str:
        """What the session has written and read, as text."""
        slots = tuple(GroupSlot(group, slot) for group, slot in sorted(self._slots.items()))
        return TOKEN + encode(TokenBody, TokenBody(self._client.cluster or 0, slots)).hex()

    def _saw(self, group: int, slot: int) -> None:
        self._slots[group] = max(self._slots.get(group, 0), slot)

    # Writing

    async def transfer(
        self,
        debit: int,
        credit: int,
        amount: int,
        *,
        ledger: int,
        level: Level = Level.SESSION,
        id: Id | None = None,  # noqa: A002
        code: int = 1,
        timeout: Timeout = Default.TIMEOUT,
    ) -> Result:
        """Moves an amount as `Client.transfer` does, at a level; check `accepted` and `level_met`."""
        transfer = Transfer(number_of(id), debit, credit, amount, ledger, code)
        done, met = await self._write(Whole.of_transfer(transfer), level, self._client._deadline(timeout))
        return Result(transfer.id, None, done.replayed, done.accepted, met)

    async def transact(
        self,
        conditions: Sequence[Condition] = (),
        operations: Sequence[Operation] = (),
        *,
        level: Level = Level.SESSION,
        id: Id | None = None,  # noqa: A002
        timeout: Timeout = Default.TIMEOUT,
    ) -> Committed | Accepted:
        """Runs a transaction as `Client.transact` does, at a level."""
        transaction = Transaction(number_of(id), tuple(conditions), tuple(operations))
        done, met = await self._write(Whole.of(transaction), level, self._client._deadline(timeout))
        if done.accepted:
            return Accepted(transaction.id)
        return Committed(transaction.id, done.replies, done.replayed, met)

    async def _write(self, whole: Whole, level: Level, deadline: Deadline) -> tuple[Done, bool]:
        """Runs a command; also returns whether the level was met."""
        done = await self._client._carry_out(whole, deadline, level)
        if done.slot is not None:
            for group in done.groups:
                self._saw(group, done.slot)
            return done, done.level_met
        if done.accepted:
            return done, True
        # Several groups: each reports its position, which includes this write.
        everywhere = level is Level.ALL
        met = await asyncio.gather(*(self._position(group, everywhere, deadline) for group in done.groups))
        return done, all(met)

    async def _position(self, group: int, everywhere: bool, deadline: Deadline) -> bool:
        epoch = self._client._map.epoch
        try:
            answer = await self._client._ask(group, lambda span: PositionCall(everywhere, span, epoch), deadline)
        except NotFinal:
            return False
        if isinstance(answer, Changed):
            return False
        if not isinstance(answer, PositionDone):
            raise unexpected(answer)
        self._saw(group, answer.slot)
        return answer.everywhere or not everywhere

    # Reading

    async def query(
        self, operations: Sequence[Read], *, level: Level = Level.SESSION, timeout: Timeout = Default.TIMEOUT
    ) -> Seen:
        """Reads keys, parts and accounts at a level.

        `LINEARIZABLE` reads one snapshot across all groups, other levels one per group. `ALL` compares all replicas,
        and raises `Differ` if they are not equal.
        """
        deadline, backoff = self._client._deadline(timeout), Backoff()
        while True:
            try:
                return await self._query(operations, level, deadline)
            except MovedAway as moved:
                await self._client._changed(moved.change, moved.group, deadline, backoff)

    async def _query(self, operations: Sequence[Read], level: Level, deadline: Deadline) -> Seen:
        parts = self._client._split(operations)
        if level is Level.LINEARIZABLE:
            replies, slots = await self._client._snapshot(operations, deadline)
            for group in parts.keys() - slots.keys():
                await self._position(group, False, deadline)
            for group, slot in slots.items():
                self._saw(group, slot)
            return Seen(tuple(replies))
        read_part = {Level.SESSION: self._as_session, Level.ANY: self._as_any, Level.ALL: self._as_all}[level]
        found = await asyncio.gather(
            *(
                read_part(group, tuple(operations[place] for place in places), deadline)
                for group, places in parts.items()
            )
        )
        replies = [Nothing()] * len(operations)
        for places, part in zip(parts.values(), found, strict=True):
            for place, reply in zip(places, part.replies, strict=True):
                replies[place] = reply
        ages = [part.age for part in found]
        age = None if None in ages else max((age for age in ages if age is not None), default=None)
        return Seen(tuple(replies), age, all(part.level_met for part in found))

    async def balance(self, account: int, *, level: Level = Level.SESSION, timeout: Timeout = Default.TIMEOUT) -> int:
        """The balance of an account; raises `Rejected` with `NO_SUCH_ACCOUNT` if there is none."""
        seen = await self.query([o.Read(account)], level=level, timeout=timeout)
        if isinstance(seen.replies[0], Nothing):
            raise Rejected(Reason.NO_SUCH_ACCOUNT)
        return expect(Account, seen.replies[0]).balance

    async def get(
        self, key: bytes, *, level: Level = Level.SESSION, timeout: Timeout = Default.TIMEOUT
    ) -> bytes | None:
        """The value of a key, or `None` if it does not exist."""
        seen = await self.query([o.Get(key)], level=level, timeout=timeout)
        return expect(Got, seen.replies[0]).value

    async def _as_session(self, group: int, operations: tuple[Read, ...], deadline: Deadline) -> Seen:
        """Reads from any replica that has everything the session has seen.

        Finally from the leader, which always has.
        """
        done = await self._first_replica(group, operations, self._slots.get(group, 0), True, deadline)
        if done is not None and done.found is not None:
            self._saw(group, done.slot)
            return Seen(_replies(done.found))
        return await self._from_leader(group, operations, deadline)

    async def _as_any(self, group: int, operations: tuple[Read, ...], deadline: Deadline) -> Seen:
        """Reads from any replica, from its present state."""
        done = await self._first_replica(group, operations, 0, False, deadline)
        if done is not None and done.found is not None:
            self._saw(group, done.slot)
            return Seen(_replies(done.found), None if done.age is None else done.age / 1_000_000)
        # The result is too large, or no replica responds: the leader says which.
        return await self._from_leader(group, operations, deadline)

    async def _as_all(self, group: int, operations: tuple[Read, ...], deadline: Deadline) -> Seen:
        """Reads from the leader, then from every replica, and compares values with equal versions."""
        late = deadline.part(PATIENCE)
        done = await self._client._look_in(group, operations, True, deadline)
        if done.found is None:
            replies, _ = await self._client._snapshot(operations, deadline)
            return Seen(tuple(replies), None, False)
        self._saw(group, done.slot)
        told = await asyncio.gather(
            *(self._until_told(group, node, operations, done.slot, late) for node in self._replicas(group))
        )
        for other in told:
            for mine, its in zip(done.found, other or (), strict=False):
                if mine.version == its.version and mine.reply != its.reply:
                    raise Differ(f"replicas of group {group} have different values at the same version")
        return Seen(_replies(done.found), None, None not in told)

    async def _until_told(
        self, group: int, node: int, operations: tuple[Read, ...], after: int, deadline: Deadline
    ) -> tuple[Found, ...] | None:
        backoff = Backoff()
        while not deadline.passed:
            try:
                done = await self._replica(group, node, operations, after, True, deadline)
            except NotFinal:
                return None
            if done is not None and done.found is not None:
                return done.found
            await backoff.wait(deadline)
        return None

    async def _from_leader(self, group: int, operations: tuple[Read, ...], deadline: Deadline) -> Seen:
        done = await self._client._look_in(group, operations, True, deadline)
        if done.found is not None:
            self._saw(group, done.slot)
            return Seen(_replies(done.found))
        # In doubt, or too large: a transaction waits for it, or reports it.
        replies, slots = await self._client._snapshot(operations, deadline)
        if group in slots:
            self._saw(group, slots[group])
        else:
            await self._position(group, False, deadline)
        return Seen(tuple(replies))

    def _replicas(self, group: int) -> list[int]:
        """The replicas in random order, which spreads the load; silent ones come last."""
        nodes = list(self._client._map.groups.get(group, ()))
        random.shuffle(nodes)
        return sorted(nodes, key=lambda node: node in self._client._silent)

    async def _first_replica(
        self, group: int, operations: tuple[Read, ...], after: int, settled: bool, deadline: Deadline
    ) -> ReplicaReadDone | None:
        """The result of the first replica that has one; the next one is tried in parallel with a slow one."""

        async def ask(node: int) -> ReplicaReadDone | None:
            done = await self._replica(group, node, operations, after, settled, deadline)
            return done if done is not None and done.found is not None else None

        ways = [functools.partial(ask, node) for node in self._replicas(group)]
        return await race(ways, self._client._hedging.delay)

    async def _replica(
        self, group: int, node: int, operations: tuple[Read, ...], after: int, settled: bool, deadline: Deadline
    ) -> ReplicaReadDone | None:
        """Tries one replica, once; returns `None` if it has no result."""
        if deadline.passed:
            raise self._client._not_final(group)
        call = ReplicaReadCall(operations, after, settled, deadline.span(), self._client._map.epoch)
        try:
            asked = self._ask_node(node, group, call)
            answer: Any = await asyncio.wait_for(asked, min(deadline.left(), REPLICA_SILENCE))
        except ConnectionLost:
            return None
        except asyncio.TimeoutError:
            self._client._silent.add(node)
            return None
        self._client._silent.discard(node)
        if isinstance(answer, Refused):
            if answer.why is Why.MOVED:
                raise MovedAway(Changed(answer.why, node), group)
            if answer.why is Why.DENIED:
                raise Denied
            if answer.why is Why.MALFORMED:
                raise InvalidRequest("the node refused the request as malformed; does it run another version?")
            return None
        if not isinstance(answer, ReplicaReadDone):
            raise unexpected(answer)
        return answer

    async def _ask_node(self, node: int, group: int, call: ReplicaReadCall) -> Any:
        connection = await self._client._node(node)
        return await connection.send(group, call)


def _replies(found: Iterable[Found]) -> tuple[Reply, ...]:
    return tuple(one.reply for one in found)


def _slots_of(token: str, cluster: int | None) -> dict[int, int]:
    """Decodes a token, which has exactly one valid form."""
    if not token.startswith(TOKEN):
        raise InvalidRequest("not a session token")
    digits = token[len(TOKEN) :]
    try:
        data = bytes.fromhex(digits)
        body: TokenBody = decode(TokenBody, data)
    except (ValueError, MalformedError) as error:
        raise InvalidRequest("not a session token") from error
    groups = [one.group for one in body.slots]
    if data.hex() != digits or groups != sorted(set(groups)):
        raise InvalidRequest("not a session token in its one form")
    if body.cluster != cluster:
        raise InvalidRequest("the session token belongs to another cluster")
    return {one.group: one.slot for one in body.slots}
