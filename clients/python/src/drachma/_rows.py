"""Reads for the named layer: single rows of the history, lists of all groups, and sums at a cut."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from . import _messages as m
from . import _model as o
from ._cluster import Backoff, Changed, Deadline
from ._errors import Unknown
from ._ledger import MovedAway, Timeout, all_of
from ._phases import Phases
from ._rules import MOST
from ._store import expect


class RowReader(Phases):
    """The reads that `drachma.books` needs."""

    async def _read_rows(self, reads: Sequence[o.ReadRow], deadline: Deadline) -> list[Any]:
        """The row of each read, or `None`. Each is linearizable, but they are no snapshot."""
        rows: dict[int, Any] = {}
        backoff = Backoff.of_moves()

        async def read_in(group: int, places: list[int]) -> None:
            try:
                done = await self._look_in(group, tuple(reads[place] for place in places), True, deadline)
            except MovedAway as moved:
                await self._changed(moved.change, group, deadline, backoff)
                return
            if done.found is None:  # Something is in doubt there.
                await backoff.wait(deadline)
            for place, found in zip(places, done.found or (), strict=False):
                if not isinstance(found.reply, o.Later):
                    rows[place] = found.reply.row if isinstance(found.reply, o.GotRow) else None

        while len(rows) < len(reads):
            parts: dict[int, list[int]] = defaultdict(list)
            for place in [place for place in range(len(reads)) if place not in rows][:MOST]:
                if (group := self._map.group_of_account(reads[place].account)) is None:
                    rows[place] = None
                else:
                    parts[group].append(place)
            await all_of(read_in(group, places) for group, places in parts.items())
        return [rows[place] for place in range(len(reads))]

    async def _walk(self, lists: Sequence[o.List], timeout: Timeout) -> AsyncIterator[Sequence[Any]]:
        """The pages of some lists in all groups, each within the timeout. Raises `Unknown` if something moves."""

        async def settled() -> tuple[int, list[int]]:
            return self._map.epoch, sorted(set(self._map.map.owners))

        epoch, groups = await self._between_moves(settled, self._deadline(timeout))
        for group in groups:
            for wanted in lists:
                more = True
                while more:
                    deadline = self._deadline(timeout)
                    page = await self._page(wanted, group, deadline)
                    await self._learn(group, deadline)
                    if self._map.epoch != epoch:
                        raise Unknown("a shard or an account has moved; begin the list again")
                    yield page.rows.rows
                    wanted, more = replace(wanted, from_=page.next), page.next is not None

    async def _balance_at(self, account: int, at: datetime | None, dated: o.Dated, deadline: Deadline) -> o.BalancesAt:
        """The totals of everything that an account has before a date, or at all."""
        pages = self._pages(o.List(o.OfBalanceAt(account, dated), True, None, at, None, 1), None, deadline)
        (row,) = [row async for page in pages for row in expect(o.BalanceRows, page.rows).rows]
        return row

    async def _ask_cut(self, group: int, question: m.CutQuestion, deadline: Deadline) -> m.CutAnswer:
        accounts = [question.account] if isinstance(question, m.CompleteQuestion) else []
        answer = await self._ask(group, lambda span: m.CutCall(question, span), deadline, accounts=accounts)
        if isinstance(answer, Changed):
            raise MovedAway(answer, group)
        return expect(m.CutDone, answer).answer

    async def _is_complete(self, account: int, until: datetime, deadline: Deadline) -> bool:
        """Whether an account will never get another row that is dated before `until`."""
        backoff = Backoff.of_moves()
        while (group := self._map.group_of_account(account)) is not None:
            try:
                answer = await self._ask_cut(group, m.CompleteQuestion(account, until), deadline)
                return expect(m.Complete, answer).is_complete
            except MovedAway as moved:
                await self._changed(moved.change, group, deadline, backoff)
        return True

    async def _sums(self, ledger: int, deadline: Deadline) -> list[m.TrialBalance]:
        """Each group's sums of a ledger at one cut, which includes everything that was acknowledged before."""
        backoff = Backoff.of_moves()
        while True:
            groups = sorted(set(self._map.map.owners))
            try:
                answers = await asyncio.gather(*(self._ask_cut(group, o.Nothing(), deadline) for group in groups))
                nows = [expect(m.GroupNow, answer) for answer in answers]
                owned = [one for now in nows for one in now.shards]
                # Otherwise a shard or an account was on its way.
                has_shards = sorted(one.shard for one in owned) == list(range(self._map.shards))
                if has_shards and sum(one.guests.crossings for one in owned) % (1 << 64) == 0:
                    cut = max(now.last for now in nows) + 1
                    questions = zip(groups, (m.SumsQuestion(ledger, cut, now.bookmark) for now in nows), strict=True)
                    parts = await asyncio.gather(*(self._ask_cut(*asked, deadline) for asked in questions))
                    return [expect(m.TrialBalance, part) for part in parts]
            except MovedAway:
                pass
            await backoff.wait(deadline)
            await self._learn_all(deadline)
