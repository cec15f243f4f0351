"""Accounts and transfers."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any

from ._cluster import Backoff, CallOf, Changed, Cluster, Deadline, Seconds, Tally, seconds
from ._codec import LONGEST_LIST, encode
from ._errors import Denied, DrachmaError, IdConflict, InvalidRequest, NotFinal, Rejected, Unavailable, Unknown
from ._ids import Id, new_id, number_of
from ._messages import (
    CancelCall,
    ClientCommand,
    CommandKind,
    CreatedDone,
    LookupCall,
    OutcomeDone,
    PositionCall,
    PositionDone,
    ReadCall,
    ReadDone,
    Session,
    TransfersDone,
    Why,
)
from ._model import (
    Account,
    CreateResult,
    NewAccount,
    NotYet,
    Outcome,
    Reason,
    SessionId,
    Transfer,
    TransferResult,
    TxnId,
    Verdict,
)
from ._names import is_derived
from ._routing import TOP
from ._rules import check_transfers

# A session recognises its last 1,024 sequence numbers, so it may have this number of commands in flight.
IN_FLIGHT = 512
# Seconds to spend on the outcome of the transfer that owns an id.
CONFLICT_TIMEOUT = 1.0


class Default(Enum):
    """Stands for the client's default timeout; `None` means no deadline."""

    TIMEOUT = "the client's own"


Timeout = Seconds | None | Default


@dataclass(frozen=True)
class Result:
    """The result of a transfer: committed if `error` is `None`."""

    id: int
    error: Rejected | IdConflict | Denied | NotFinal | None = None
    replayed: bool = False
    # At level `ANY`: the leader's own disk has it. That is not an outcome: a failover may lose it.
    accepted: bool = False
    # Whether the requested level was met; for a session's writes, whether the session knows their log positions.
    level_met: bool = True

    def __post_init__(self) -> None:
        """A write without an outcome meets no level."""
        if isinstance(self.error, Denied | NotFinal):
            object.__setattr__(self, "level_met", False)

    @property
    def committed(self) -> bool:
        """Whether it took effect."""
        return self.error is None and not self.accepted

    @property
    def final(self) -> bool:
        """Whether the result is final."""
        return not isinstance(self.error, Denied | NotFinal) and not self.accepted

    @property
    def status(self) -> str:
        """`committed`, `accepted`, `rejected`, `id_conflict`, `denied`, `unavailable` or `unknown`."""
        if isinstance(self.error, IdConflict):
            return "id_conflict"
        if self.error is not None:
            return type(self.error).__name__.lower()
        return "accepted" if self.accepted else "committed"

    @property
    def reason(self) -> Reason | None:
        """The reason of a rejection."""
        return self.error.reason if isinstance(self.error, Rejected) else None


def final_result(identity: int, result: TransferResult, replayed: bool) -> Result | None:
    """The result of a transfer or transaction, if a retry cannot change it."""
    if result is NotYet.DENIED:
        return Result(identity, Denied())
    if isinstance(result, Verdict):
        return Result(identity, None, replayed)
    if result is Reason.ID_CONFLICT:
        return Result(identity, IdConflict(identity))
    if isinstance(result, Reason):
        return Result(identity, Rejected(result, replayed), replayed)
    return None


def unexpected(answer: Any) -> DrachmaError:
    """The error for a response of the wrong kind."""
    return DrachmaError(f"unexpected response: {type(answer).__name__}")


class MovedAway(Exception):
    """A group no longer owns an account or key."""

    def __init__(self, change: Changed, group: int) -> None:
        """Stores the refusal, and its group."""
        super().__init__()
        self.change = change
        self.group = group


@dataclass(frozen=True)
class Route:
    """The group of a batch, its accounts, and their stamp when the group was chosen."""

    group: int
    accounts: list[int]
    stamp: tuple[int, dict[int, int]]

    @property
    def epoch(self) -> int:
        """The epoch of the map by which the group was chosen."""
        return self.stamp[0]


class Ledger(Cluster):
    """The calls for accounts and transfers."""

    def __init__(self, endpoints: Iterable[str], timeout: Seconds | None) -> None:
        """Generates the id of this client's session."""
        super().__init__(endpoints, timeout)
        # Commands of the session have a separate counter, so that transfers do not exhaust its window.
        self._sequence = itertools.count(1)
        self._session_sequence = itertools.count(1)
        self._session_id = new_id()
        self._sessions: dict[int, Session] = {}
        self._registering: dict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._creating = asyncio.Semaphore(IN_FLIGHT)

    def _deadline(self, timeout: Timeout) -> Deadline:
        """The deadline of a request that begins now."""
        return Deadline(self.timeout if timeout is Default.TIMEOUT else seconds(timeout, "timeout"))

    async def _changed(self, change: Changed, group: int, deadline: Deadline, backoff: Backoff) -> None:
        """Fetches the map after `Moved`. Pauses if it has no news, to avoid a busy loop."""
        if change.node is not None and not await self._has_news(change.node, change.accounts):
            if deadline.passed:
                raise self._not_final(group)
            await backoff.wait(deadline)

    async def _has_news(self, node: int | None, accounts: Sequence[int]) -> bool:
        """Asks a node for the map and for some accounts; returns whether they may be elsewhere than known before."""
        stamp = self._map.stamp(accounts)
        if node is not None:
            await self._refresh(node, accounts)
        if self._map.stamp(accounts) == stamp and self._map.has_guests:
            # A node that is cut off from an account's new group never gets its guest list.
            self._look_for_changes(last=[node] if node else [], accounts=accounts)
        return self._map.stamp(accounts) != stamp

    async def _before_retry(
        self, group: int, moved: Sequence[int] | None, deadline: Deadline, backoff: Backoff
    ) -> None:
        """Pauses after results that are not final, unless there is news of a move.

        `moved` are the accounts of the requests with the result `MOVED`; `None` if there is no such request.
        """
        if moved is None or not await self._has_news(self._hints.get(group), moved):
            await backoff.wait(deadline)

    async def _position(
        self, group: int, everywhere: bool, deadline: Deadline, routed: int | None = None, accounts: Sequence[int] = ()
    ) -> PositionDone:
        """The position of a group, which includes everything acknowledged before.

        Raises `MovedAway` if the group is down and has lost a shard since the map with the epoch `routed`, or one of
        the `accounts`.
        """
        epoch = self._map.epoch
        answer = await self._ask(group, lambda span: PositionCall(everywhere, span, epoch), deadline, routed, accounts)
        if isinstance(answer, Changed):
            raise MovedAway(answer, group)
        if not isinstance(answer, PositionDone):
            raise unexpected(answer)
        return answer

    async def _learn(self, group: int, deadline: Deadline) -> None:
        """Learns every move from or to a group that had ended before this call."""
        backoff = Backoff()
        while not self._map.is_gone(group):
            with contextlib.suppress(MovedAway):
                await self._position(group, False, deadline)
                if await self._refresh(self._hints[group]):
                    return
            await backoff.wait(deadline)

    async def _learn_all(self, deadline: Deadline) -> None:
        """Learns the moves of every shard from the leader of its owner, and of each later owner."""
        asked: set[int] = set()
        # A closed group has passed the shard on.
        while owners := {one for one in self._map.map.owners if one not in asked or one not in self._map.groups}:
            await all_of(self._learn(group, deadline) for group in owners)
            asked |= owners

    # Transfers

    async def transfer(
        self,
        debit: int,
        credit: int,
        amount: int,
        *,
        ledger: int,
        id: Id | None = None,  # noqa: A002
        code: int = 1,
        user_data_128: int = 0,
        user_data_64: int = 0,
        user_data_32: int = 0,
        timeout: Timeout = Default.TIMEOUT,
    ) -> Result:
        """Moves an amount, exactly once per id; raises `Rejected`, `IdConflict`, `Denied` or `NotFinal`.

        `ledger` is that of both accounts. Generate the id with `new_id()`, and store it with the payment before this
        call: then you can repeat the payment after a crash, and it is made once. An id belongs to the debit account:
        with another debit account it is another payment, and money moves again.
        """
        user_data = (user_data_128, user_data_64, user_data_32)
        transfer = Transfer(number_of(id), debit, credit, amount, ledger, code, *user_data)
        (result,) = await self.transfers([transfer], timeout)
        if result.error is not None:
            raise result.error
        return result

    async def transfers(self, transfers: Sequence[Transfer], timeout: Timeout = Default.TIMEOUT) -> list[Result]:
        """Sends any number of independent transfers, each with its own id; returns the results in their order.

        It raises nothing for single transfers. But if one breaks a rule, it sends none, and raises `InvalidRequest`.
        """
        check_transfers(transfers)
        results: dict[int, Result] = {}
        deadline = self._deadline(timeout)
        await self._settle(dict(enumerate(transfers)), results, deadline, Backoff.of_moves())
        await self._explain(
            (error, [TxnId(transfer.id, transfer.debit)])
            for place, transfer in enumerate(transfers)
            if isinstance(error := results[place].error, IdConflict)
        )
        return [results[place] for place in range(len(transfers))]

    async def _explain(self, conflicts: Iterable[tuple[IdConflict, list[TxnId]]]) -> None:
        """Looks up the outcomes of the transfers that own the ids; `TxnId`s are tried in their order."""

        async def explain(error: IdConflict, ids: list[TxnId]) -> None:
            for txn in ids:
                try:
                    error.outcome = await self._settled(LookupCall, txn, Deadline(CONFLICT_TIMEOUT))
                except (Denied, NotFinal, InvalidRequest):
                    continue
                if error.outcome is not None:
                    error.id = txn.id
                    return

        await all_of([explain(error, ids) for error, ids in conflicts])

    async def _settle(
        self, todo: dict[int, Transfer], results: dict[int, Result], deadline: Deadline, backoff: Backoff
    ) -> None:
        """Splits transfers by group and kind, and sends every part until all of it is final."""
        parts: dict[tuple[int, CommandKind], list[int]] = defaultdict(list)
        for place, transfer in todo.items():
            group = self._map.group_of_account(transfer.debit)
            if group is None:
                results[place] = Result(transfer.id, Rejected(Reason.NO_SUCH_ACCOUNT))
                continue
            other = self._map.group_of_account(transfer.credit)
            kind = CommandKind.TRANSFERS if other in (None, group) else CommandKind.TRANSACT
            parts[group, kind].append(place)
        batches = []
        for (group, kind), places in parts.items():
            for chunk in _chunks(places):
                part = {place: todo[place] for place in chunk}
                route = self._route(group, [one for it in part.values() for one in (it.debit, it.credit)])
                batches.append(self._batch(kind, route, part, results, deadline, backoff))
        await all_of(batches)

    def _route(self, group: int, accounts: list[int]) -> Route:
        return Route(group, accounts, self._map.stamp(accounts))

    async def _batch(
        self,
        kind: CommandKind,
        route: Route,
        todo: dict[int, Transfer],
        results: dict[int, Result],
        deadline: Deadline,
        backoff: Backoff,
    ) -> None:
        """Sends commands until everything is final; splits the rest again after news of a move."""
        group, epoch = route.group, route.epoch
        while todo and route.stamp == self._map.stamp(route.accounts):
            body = encode(tuple[Transfer, ...], todo.values())
            command = Command(kind, None, next(self._sequence), epoch, len(todo), body)
            try:
                answer = await self._ask(group, command.call, deadline, epoch, route.accounts)
                if isinstance(answer, Changed):
                    await self._changed(answer, group, deadline, backoff)
                    continue
                todo = self._take(answer, todo, results)
                if todo:
                    await self._after_items(answer, route, deadline, backoff)
            except (Denied, NotFinal) as error:
                for place, transfer in todo.items():
                    results[place] = Result(transfer.id, error)
                return
        if todo:
            await self._settle(todo, results, deadline, backoff)

    def _take(self, answer: Any, todo: dict[int, Transfer], results: dict[int, Result]) -> dict[int, Transfer]:
        """Stores final results; returns the rest."""
        if not isinstance(answer, TransfersDone):
            raise unexpected(answer)
        places = list(todo)
        items = {item.index: item for item in answer.items}
        if len(items) != len(answer.items) or any(index >= len(places) for index in items):
            raise DrachmaError("unexpected response: results of other transfers")
        left = {}
        for index, place in enumerate(places):
            identity = todo[place].id
            item = items.get(index)
            result = final_result(identity, item.result, item.replayed) if item else Result(identity)
            if result is None:
                left[place] = todo[place]
            else:
                results[place] = result
        return left

    async def _after_items(self, answer: TransfersDone, route: Route, deadline: Deadline, backoff: Backoff) -> None:
        """What to do between two attempts of items that are not final."""
        words = {item.result for item in answer.items}
        await self._before_retry(route.group, route.accounts if NotYet.MOVED in words else None, deadline, backoff)
        if deadline.passed:
            raise (
                Unavailable("a group could not be reached")
                if NotYet.UNAVAILABLE in words
                else Unknown("undecided at the deadline")
            )

    # Accounts

    async def create_accounts(
        self, accounts: Sequence[NewAccount], timeout: Timeout = Default.TIMEOUT
    ) -> list[CreateResult]:
        """Creates accounts; returns the results in their order. `MOVED`: the id is reserved, or cannot exist."""
        results: dict[int, CreateResult] = {}
        await self._create(dict(enumerate(accounts)), results, self._deadline(timeout), Backoff.of_moves())
        return [results[place] for place in range(len(accounts))]

    async def _create(
        self, todo: dict[int, NewAccount], results: dict[int, CreateResult], deadline: Deadline, backoff: Backoff
    ) -> None:
        parts: dict[int, list[int]] = defaultdict(list)
        for place, account in todo.items():
            group = self._map.group_of_account(account.id)
            if group is None or account.id >= TOP - self._map.shards or is_derived(account.id):
                results[place] = CreateResult.MOVED
            else:
                parts[group].append(place)
        commands = []
        for group, places in parts.items():
            for chunk in _chunks(places):
                part = {place: todo[place] for place in chunk}
                route = self._route(group, [account.id for account in part.values()])
                commands.append(self._create_in(route, part, results, deadline, backoff))
        await all_of(commands)

    async def _create_in(
        self,
        route: Route,
        todo: dict[int, NewAccount],
        results: dict[int, CreateResult],
        deadline: Deadline,
        backoff: Backoff,
    ) -> None:
        """Sends commands until no account is `MOVED`; splits the rest again after news of a move."""
        group = route.group
        while todo and route.stamp == self._map.stamp(route.accounts):
            answer = await self._send_accounts(route, todo, deadline)
            if isinstance(answer, Changed):
                if answer.why is Why.MOVED:
                    await self._changed(answer, group, deadline, backoff)
                else:
                    await backoff.wait(deadline)
                continue
            if not isinstance(answer, CreatedDone):
                raise unexpected(answer)
            if len(answer.results) != len(todo):
                raise DrachmaError("unexpected response: results of other accounts")
            results.update(zip(todo, answer.results, strict=True))
            todo = {place: account for place, account in todo.items() if results[place] is CreateResult.MOVED}
            if todo:
                await self._before_retry(group, route.accounts, deadline, backoff)
        if todo:
            await self._create(todo, results, deadline, backoff)

    async def _send_accounts(self, route: Route, todo: dict[int, NewAccount], deadline: Deadline) -> Any:
        """Sends one command in this client's session."""
        group, epoch = route.group, route.epoch
        body = encode(tuple[NewAccount, ...], todo.values())
        async with self._creating:
            session = await self._session(route, deadline)
            if isinstance(session, Changed):
                return session
            command = Command(
                CommandKind.CREATE_ACCOUNTS, session, next(self._session_sequence), epoch, len(todo), body
            )
            answer = await self._ask(group, command.call, deadline, epoch, route.accounts)
        if isinstance(answer, Changed) and answer.why is Why.UNKNOWN_SESSION and self._sessions.get(group) == session:
            del self._sessions[group]
        return answer

    async def _session(self, route: Route, deadline: Deadline) -> Session | Changed:
        """This client's session in a group, registered on first use."""
        group, epoch = route.group, route.epoch
        async with self._registering[group]:
            if group not in self._sessions:
                command = Command(CommandKind.REGISTER, None, 0, epoch, 1, encode(SessionId, self._session_id))
                answer = await self._ask(group, command.call, deadline, epoch, route.accounts)
                if isinstance(answer, Changed):
                    return answer
                if not isinstance(answer, Session):
                    raise unexpected(answer)
                self._sessions[group] = answer
            return self._sessions[group]

    # Reading

    async def read(self, account: int, timeout: Timeout = Default.TIMEOUT) -> Account | None:
        """The current account, or `None` if it does not exist: linearizable."""
        return await self._read(account, self._deadline(timeout))

    async def _read(self, account: int, deadline: Deadline) -> Account | None:
        backoff = Backoff.of_moves()
        while True:
            group = self._map.group_of_account(account)
            if group is None:
                return None
            answer = await self._ask(group, _read_of(account, self._map.epoch), deadline, accounts=[account])
            if isinstance(answer, ReadDone):
                return answer.account
            if not isinstance(answer, Changed):
                raise unexpected(answer)
            await self._changed(answer, group, deadline, backoff)

    async def balance(self, account: int, timeout: Timeout = Default.TIMEOUT) -> int:
        """The balance of an account; raises `Rejected` with `NO_SUCH_ACCOUNT` if there is none."""
        found = await self.read(account, timeout)
        if found is None:
            raise Rejected(Reason.NO_SUCH_ACCOUNT)
        return found.balance

    async def _settled(
        self, kind: type[CancelCall], txn: TxnId, deadline: Deadline, name: str | None = None
    ) -> Outcome | None:
        backoff, tally = Backoff.of_moves(), Tally()
        while True:
            group = self._map.group_of_account(txn.first)
            if group is None:
                raise InvalidRequest("that account is outside all ranges, so no id can exist there")
            with tally.doubting_denials(name is not None):
                answer = await self._ask(group, lambda span: kind(txn, span, name), deadline, None, [txn.first], tally)
            if isinstance(answer, OutcomeDone):
                return answer.outcome
            if not isinstance(answer, Changed):
                raise unexpected(answer)
            await self._changed(answer, group, deadline, backoff)


def _read_of(account: int, epoch: int) -> CallOf:
    return lambda span: ReadCall(account, span, epoch)


@dataclass(frozen=True)
class Command:
    """A command without its remaining time."""

    kind: CommandKind
    session: Session | None
    sequence: int
    epoch: int
    count: int
    body: bytes

    def call(self, span: int) -> ClientCommand:
        """The command, given the remaining microseconds."""
        return ClientCommand(self.kind, self.session, self.sequence, span, self.epoch, self.count, self.body)


def _chunks(places: list[int]) -> Iterable[list[int]]:
    return (places[start : start + LONGEST_LIST] for start in range(0, len(places), LONGEST_LIST))


async def all_of(parts: Iterable[Any]) -> None:
    """Runs all parts in parallel; a single one needs no task."""
    parts = list(parts)
    if len(parts) == 1:
        await parts[0]
    elif parts:
        tasks = [asyncio.ensure_future(part) for part in parts]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
