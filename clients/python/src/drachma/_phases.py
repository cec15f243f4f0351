"""Pending transfers, chains, closed accounts, lists, and lookups by id."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import TypeVar

import xxhash

from . import _model as o
from ._cluster import Backoff, Deadline, Seconds, seconds
from ._codec import encode
from ._errors import Denied, DrachmaError, IdConflict, InvalidRequest, NotFinal, OtherAccount, Rejected, Unknown
from ._ids import Id, number_of, refuse_zero
from ._ledger import Default, MovedAway, Result, Timeout, all_of
from ._messages import CancelCall, LookupCall
from ._routing import reserved_account
from ._rules import check_transaction, check_transfers
from ._store import Committed, Phase, Store, expect

# A chain is a transaction, which has at most this number of operations.
LONGEST_CHAIN = 1_024
# The maximum number of times that a read of all groups begins.
WALKS = 16

# The possible members of a batch with chains.
Member = o.Transfer | Phase
# The attributes by which transfers of all groups can be listed.
ByContent = o.OfCode | o.OfUserData128 | o.OfUserData64 | o.OfUserData32 | o.Filter
# The order of the transfers of all groups: date, id and debit account.
_Order = tuple[datetime, int, int]
T = TypeVar("T")
R = TypeVar("R")


class Phases(Store):
    """The calls for pending transfers, chains, closed accounts, lists and lookups."""

    async def pend(
        self,
        debit: int,
        credit: int,
        amount: int,
        *,
        ledger: int,
        id: Id | None = None,  # noqa: A002
        expires: Seconds | None = None,
        code: int = 1,
        timeout: Timeout = Default.TIMEOUT,
    ) -> Committed:
        """Reserves an amount, exactly once per id, which `post` and `void` refer to; raises the errors of `transact`.

        It is voided automatically after `expires`, a `timedelta` or seconds; without that, never.
        """
        left = seconds(expires, "expires")
        if left is not None and left <= 0:
            raise InvalidRequest(f"expires must be more than 0 seconds, got {expires}; leave it out for no limit")
        transfer = o.Transfer(number_of(id), debit, credit, amount, ledger, code)
        span = None if left is None else max(timedelta(seconds=left), timedelta.resolution)
        return await self._phase(o.Pend(transfer, span), timeout)

    async def post(
        self,
        pending: Id,
        debit: int,
        credit: int,
        amount: int | None = None,
        *,
        id: Id | None = None,  # noqa: A002
        code: int | None = None,
        user_data_128: int | None = None,
        user_data_64: int | None = None,
        user_data_32: int | None = None,
        timeout: Timeout = Default.TIMEOUT,
    ) -> Committed:
        """Posts a pending transfer, all of it or a part; the rest is released.

        Code and user data default to those of the pending transfer.
        """
        data = (code, user_data_128, user_data_64, user_data_32)
        post = o.Post(number_of(id), number_of(pending), debit, credit, amount, *data)
        return await self._phase(post, timeout)

    async def void(
        self,
        pending: Id,
        debit: int,
        credit: int,
        *,
        id: Id | None = None,  # noqa: A002
        timeout: Timeout = Default.TIMEOUT,
    ) -> Committed:
        """Releases a pending transfer."""
        return await self._phase(o.Void(number_of(id), number_of(pending), debit, credit), timeout)

    async def _phase(self, operation: Phase, timeout: Timeout) -> Committed:
        return await self.transact([], [operation], id=id_of(operation), timeout=timeout)

    async def close_account(self, account: int, timeout: Timeout = Default.TIMEOUT) -> None:
        """Closes an account: it accepts no transfers and no postings; pending transfers can still be voided."""
        await self.transact([], [o.Close(account)], timeout=timeout)

    async def open_account(self, account: int, timeout: Timeout = Default.TIMEOUT) -> None:
        """Reopens a closed account."""
        await self.transact([], [o.Open(account)], timeout=timeout)

    # Chains

    async def linked(self, batch: Sequence[tuple[Member, bool]], timeout: Timeout = Default.TIMEOUT) -> list[Result]:
        """Sends transfers, pending ones, postings and voidings, each with its own id; never raises for single members.

        Consecutive members with the flag, and the next one without it, are a chain: all of them take effect, or none.
        If a chain is rejected, its last member has the reason, and the others `LINKED_EVENT_FAILED`.
        """
        deadline = self._deadline(timeout)
        results: dict[int, Result] = {}
        alone: dict[int, o.Transfer] = {}
        chains: list[list[int]] = []
        for places in _chains(batch):
            first, flag = batch[places[0]]
            if len(places) == 1 and not flag and isinstance(first, o.Transfer):
                alone[places[0]] = first
            else:
                chains.append(places)
                if len(places) <= LONGEST_CHAIN:
                    check_chain([batch[place][0] for place in places])
        check_transfers(list(alone.values()))

        async def carry_out(places: list[int]) -> None:
            members = [batch[place][0] for place in places]
            is_open = batch[places[-1]][1]
            for place, result in zip(places, await self._chain(members, is_open, deadline), strict=True):
                results[place] = result

        await all_of([self._settle(alone, results, deadline, Backoff.of_moves()), *map(carry_out, chains)])
        return [results[place] for place in range(len(batch))]

    async def _chain(self, members: list[Member], is_open: bool, deadline: Deadline) -> list[Result]:
        ids = [id_of(member) for member in members]
        if is_open:
            return [Result(one, Rejected(o.Reason.LINKED_EVENT_CHAIN_OPEN)) for one in ids]
        try:
            if len(members) > LONGEST_CHAIN:
                raise Rejected(o.Reason.TOO_LARGE)
            done = await self._transact(chain_of(members), deadline)
        except IdConflict as error:
            # The chain did not take effect. If an id has an outcome, it caused the conflict.
            culprit = ids.index(error.id) if error.id in ids else len(ids) - 1
            others = Rejected(o.Reason.LINKED_EVENT_FAILED)
            return [Result(one, error if place == culprit else others) for place, one in enumerate(ids)]
        except Rejected as error:
            others = Rejected(o.Reason.LINKED_EVENT_FAILED, error.replayed)
            return [*(Result(one, others, error.replayed) for one in ids[:-1]), Result(ids[-1], error, error.replayed)]
        except (Denied, NotFinal) as error:
            return [Result(one, error) for one in ids]
        return [Result(one, None, done.replayed) for one in ids]

    # Ids

    async def find(self, id: Id, timeout: Timeout = Default.TIMEOUT) -> list[o.Recorded]:  # noqa: A002
        """All records of an id, under any account, the oldest first.

        These are transfers, pending transfers with their present `state`, and transactions, with one record per
        transfer that they posted. An empty list is not final. It asks all groups, and raises `Unavailable` or `Unknown`
        if one does not respond, unless another one knows that the id has committed.
        """
        return await self._find(number_of(id), self._deadline(timeout))

    async def lookup(self, id: Id, first: int, timeout: Timeout = Default.TIMEOUT) -> o.Outcome | None:  # noqa: A002
        """The outcome of an id under an account; `None` is not final.

        An outcome is true, and prints as its name: `committed`, or the reason of the rejection. `first` is the debit
        account of a transfer, or the result of `first_account` for a transaction. Raises `OtherAccount` if the id is
        unknown there, but has committed under another account.
        """
        txn, deadline = o.TxnId(number_of(id), first), self._deadline(timeout)
        outcome = await self._settled(LookupCall, txn, deadline)
        if outcome is None:
            await self._refuse_other(txn, deadline)
        return outcome

    async def cancel(self, id: Id, first: int, timeout: Timeout = Default.TIMEOUT) -> o.Outcome:  # noqa: A002
        """Forces a final outcome: the existing one, or else `CANCELLED`. Raises `OtherAccount` as `lookup` does."""
        txn, deadline = o.TxnId(number_of(id), first), self._deadline(timeout)
        outcome = await self._settled(LookupCall, txn, deadline)
        if outcome is None:
            await self._refuse_other(txn, deadline)
            outcome = await self._settled(CancelCall, txn, deadline)
        if outcome is None:
            raise DrachmaError("unexpected response: a cancelled id without an outcome")
        return outcome

    async def _refuse_other(self, txn: o.TxnId, deadline: Deadline) -> None:
        found = await self._find(txn.id, deadline)
        others = [row.txn.first for row in found if row.outcome is o.Verdict.COMMITTED]
        # It may have got its outcome here meanwhile.
        if others and all(row.txn != txn for row in found):
            raise OtherAccount(txn.id, others[0])

    async def _find(self, identity: int, deadline: Deadline) -> list[o.Recorded]:
        epoch = self._map.epoch
        found, is_complete = await self._find_once(identity, deadline)
        # An id that moves meanwhile may be missed in both groups. And a pending transfer whose shard is still arriving
        # looks like a transaction without transfers.
        is_moving = self._map.epoch != epoch or not self._map.has_each_account_once
        is_bare = any(row.outcome is o.Verdict.COMMITTED and row.transfer is None for row in found)
        if is_complete and (is_moving or is_bare):
            try:
                again, is_complete = await self._between_moves(lambda: self._find_once(identity, deadline), deadline)
            except NotFinal:
                # It must not look as if no money had moved.
                if not found:
                    raise
            else:
                return again if is_complete else found
        return found

    async def _find_once(self, identity: int, deadline: Deadline) -> tuple[list[o.Recorded], bool]:
        """The records of an id, and whether every group has responded."""

        async def find_in(group: int) -> list[o.Recorded] | NotFinal:
            try:
                pages = [page async for page in self._pages(o.List(o.OfId(identity)), group, deadline)]
                # Its leader knows to which groups it has given shards.
                if group not in self._hints or not await self._refresh(self._hints[group]):
                    await self._learn(group, deadline)
            except NotFinal as error:
                return error
            return [row for page in pages for row in _rows(o.RecordedRows, page).rows]

        while True:
            groups = self._map.with_data()
            answers = await asyncio.gather(*map(find_in, sorted(groups)))
            silent = [answer for answer in answers if isinstance(answer, NotFinal)]
            # The id may be in a group that this client did not know, or have left one that has closed meanwhile.
            if silent or self._map.with_data() == groups:
                break
        found = [row for rows in answers if not isinstance(rows, NotFinal) for row in rows]
        if silent and all(row.outcome is not o.Verdict.COMMITTED for row in found):
            raise silent[0]
        return _merged(found), not silent

    async def _between_moves(self, walk: Callable[[], Awaitable[T]], deadline: Deadline) -> T:
        """Runs `walk`, which reads from all groups, and repeats it if a shard or an account has moved meanwhile."""

        async def arrival(shard: int) -> None:
            # Only the owner of an account denies it.
            with contextlib.suppress(Denied):
                await self._read(reserved_account(shard), deadline)

        backoff = Backoff.of_moves()
        for _ in range(WALKS):
            # An account that is between two groups is listed by neither.
            while not self._map.has_each_account_once:
                await self._learn_all(deadline)
                await backoff.wait(deadline)
            known = self._map
            # A map names the new owner shortly before it has the shard.
            await all_of(arrival(shard) for shard, term in enumerate(known.map.terms) if term > 1)
            found = await walk()
            await self._learn_all(deadline)
            if self._map.epoch == known.epoch:
                return found
        raise Unknown("shards or accounts keep moving")

    # Lists

    async def list_page(self, wanted: o.List, group: int | None = None, timeout: Timeout = Default.TIMEOUT) -> o.Listed:
        """A page of a list, from the account's own group, or else from `group`.

        `next` is where the next page begins: `from_` of its `List`. In an account's list, it stays valid when the
        account moves; other lists cover the accounts that `group` has at each page. Raises `Rejected` with
        `NO_SUCH_ACCOUNT`, or with `NO_HISTORY` for the balances of an account that was created without `HISTORY`.
        """
        return await self._page(wanted, group, self._deadline(timeout))

    async def posted(
        self, account: int, *, newest: bool = False, since: datetime | None = None, until: datetime | None = None
    ) -> AsyncIterator[o.Posted]:
        """The posted transfers of an account, page by page, the oldest or the newest first.

        `since` and `until` (exclusive) limit the dates: a statement for November begins with its first day and ends
        before the first of December, in UTC.
        """
        async for page in self._pages(o.List(o.OfAccount(account), newest, since, until)):
            for row in _rows(o.PostedRows, page).rows:
                yield row

    async def pending(
        self, account: int, *, newest: bool = False, ended: bool = False
    ) -> AsyncIterator[o.PendingTransfer]:
        """The pending transfers of an account; with `ended`, also those that were posted, voided or expired."""
        async for page in self._pages(o.List(o.OfPending(account), newest)):
            for row in _rows(o.PendingRows, page).rows:
                if ended or row.state is o.PendingState.OPEN:
                    yield row

    async def history(
        self, account: int, *, newest: bool = False, since: datetime | None = None, until: datetime | None = None
    ) -> AsyncIterator[o.BalancesAt]:
        """The totals of an account after each change, if it was created with `HISTORY`.

        With a period, as for `posted`, they are those of a statement: the totals at its start, plus the listed changes
        so far. So with `newest` and `until`, the first row has the balance at that date.
        """
        async for page in self._pages(o.List(o.OfBalances(account), newest, since, until)):
            for row in _rows(o.BalanceRows, page).rows:
                yield row

    async def posted_with(
        self,
        of: ByContent,
        timeout: Timeout = Default.TIMEOUT,
        *,
        newest: bool = False,
        since: datetime | None = None,
        until: datetime | None = None,
        after: o.Posted | None = None,
        limit: int | None = None,
    ) -> list[o.Posted]:
        """The posted transfers of all groups with a code, user data or several conditions, by date; each transfer once.

        For pages, set `limit`, and pass the last row of each as `after`. That cursor stays valid when accounts move.
        """
        if limit is not None and limit < 1:
            raise InvalidRequest(f"limit must be at least 1, got {limit}")
        deadline, wanted = self._deadline(timeout), o.List(of, newest, since, until)
        return await self._between_moves(lambda: self._posted_with(wanted, after, limit, deadline), deadline)

    async def _posted_with(
        self, wanted: o.List, after: o.Posted | None, limit: int | None, deadline: Deadline
    ) -> list[o.Posted]:
        # A group's rows are only nearly in the order of their dates. So each group is read to its end, but the period
        # shrinks as soon as enough rows are known.
        newest, found = wanted.newest, dict[_Order, o.Posted]()
        if after is not None:
            wanted = _bounded(wanted, after.posted_at, is_latest=newest)
        is_of_account = isinstance(wanted.of, o.Filter) and wanted.of.account is not None
        for group in [None] if is_of_account else self._map.groups:
            while True:
                page = await self._page(wanted, group, deadline)
                for row in _rows(o.PostedRows, page).rows:
                    key = _order(row)
                    is_after = after is None or (key < _order(after) if newest else key > _order(after))
                    # The two sides of a transfer across groups are one row: that of its debit.
                    if is_after and (key not in found or row.sides is o.Sides.DEBIT):
                        found[key] = row
                if limit is not None and len(found) >= limit:
                    kept = sorted(found, reverse=newest)[:limit]
                    found = {key: found[key] for key in kept}
                    wanted = _bounded(wanted, kept[-1][0], is_latest=not newest)
                wanted = replace(wanted, from_=page.next)
                if page.next is None:
                    break
        return [found[key] for key in sorted(found, reverse=newest)]

    async def _pages(
        self, wanted: o.List, group: int | None = None, deadline: Deadline | None = None
    ) -> AsyncIterator[o.Listed]:
        more = True
        while more:
            page = await self._page(wanted, group, deadline or self._deadline(Default.TIMEOUT))
            yield page
            wanted, more = replace(wanted, from_=page.next), page.next is not None

    async def _page(self, wanted: o.List, named: int | None, deadline: Deadline) -> o.Listed:
        backoff = Backoff.of_moves()
        while True:
            of = wanted.of
            if isinstance(of, o.Filter) and replace(of, ledger=None) == type(of)():
                raise InvalidRequest("a filter needs an account, a code or user data")
            if isinstance(of, o.ByAccount | o.Filter) and of.account is not None:
                group = self._map.group_of_account(of.account)
                if group is None:
                    raise Rejected(o.Reason.NO_SUCH_ACCOUNT)
            elif named is not None:
                group = named
                if self._map.is_gone(group):
                    return o.Listed(o.RecordedRows(()) if isinstance(of, o.OfId) else o.PostedRows(()), None, ())
            else:
                raise InvalidRequest("a list by code or user data needs a group: pass `group=`, or use `posted_with`")
            try:
                done = await self._look_in(group, (wanted,), True, deadline)
            except MovedAway as moved:
                await self._changed(moved.change, group, deadline, backoff)
                continue
            if done.found is not None:
                (found,) = done.found
                if isinstance(found.reply, o.Nothing):
                    raise Rejected(o.Reason.NO_SUCH_ACCOUNT)
                if isinstance(found.reply, o.Account):
                    raise Rejected(o.Reason.NO_HISTORY)
                return expect(o.Listed, found.reply)
            # Something is in doubt there.
            await backoff.wait(deadline)
            if deadline.passed:
                raise self._not_final(group)


def id_of(member: Member) -> int:
    """The id of a member of a batch."""
    return member.transfer.id if isinstance(member, o.Pend) else member.id


def check_chain(members: Sequence[Member]) -> None:
    """Checks a chain before anything of its batch is sent."""
    check_transaction(chain_of(members))
    for member in members:
        refuse_zero(id_of(member))


def chain_of(members: Sequence[Member]) -> o.Transaction:
    """The transaction of a chain: the same chain, sent again, is the same transaction."""
    operations = tuple(members)
    if len(operations) == 1 and not isinstance(operations[0], o.Transfer):
        return o.Transaction(id_of(operations[0]), (), operations)
    body = encode(tuple[o.Operation, ...], operations)
    return o.Transaction(xxhash.xxh3_128_intdigest(body), (), operations)


def _chains(batch: Sequence[tuple[Member, bool]]) -> list[list[int]]:
    """The positions of each chain's members; the last chain may be open."""
    chains: list[list[int]] = [[]]
    for place, (_, flag) in enumerate(batch):
        chains[-1].append(place)
        if not flag:
            chains.append([])
    return [chain for chain in chains if chain]


def _order(row: o.Posted) -> _Order:
    return row.posted_at, row.transfer.id, row.transfer.debit


def _bounded(wanted: o.List, date: datetime, *, is_latest: bool) -> o.List:
    """The same list without the rows after a date of its period, or without those before it."""
    if is_latest:
        until = date + timedelta.resolution
        return replace(wanted, until=min(until, wanted.until or until))
    return replace(wanted, since=max(date, wanted.since or date))


def _merged(found: list[o.Recorded]) -> list[o.Recorded]:
    """Merges the records of the groups: both have a transfer across them."""
    rows: dict[tuple[o.TxnId, o.TxnId | None], o.Recorded] = {}
    for row in found:
        transfer = None if row.transfer is None else o.TxnId(row.transfer.id, row.transfer.debit)
        known = rows.setdefault((row.txn, transfer), row)
        # One group may have responded before it ended, or no longer has its shard.
        if known.state in (None, o.PendingState.OPEN) and row.state is not None:
            rows[row.txn, transfer] = row
    # A group in which a transaction has posted nothing has only its outcome; another group may have more.
    posted = {txn for txn, transfer in rows if transfer is not None}
    kept = (row for (txn, transfer), row in rows.items() if transfer is not None or txn not in posted)
    return sorted(kept, key=lambda row: row.at)


def _rows(kind: type[R], page: o.Listed) -> R:
    if not isinstance(page.rows, kind):
        raise DrachmaError(f"unexpected response: {type(page.rows).__name__}")
    return page.rows
