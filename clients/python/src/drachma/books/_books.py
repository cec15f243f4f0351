"""Sends, cancels and looks up payments."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, TypedDict

from .. import _model as o
from .._cluster import Backoff, Deadline
from .._errors import Denied, NotFinal, Unknown
from .._ledger import Default, Timeout
from .._messages import CancelCall
from .._store import Whole
from ._note import Kind, Stored, record_of
from ._plan import REVERSALS_LIMIT, Check, Payment, Plan, Slots, Write
from ._reads import Reads
from ._types import (
    AlreadyCommitted,
    Amount,
    Bound,
    Conflict,
    Create,
    Details,
    Hold,
    HoldState,
    Ledger,
    LedgerRef,
    Leg,
    PaymentRejected,
    Receipt,
    Refused,
)
from ._values import checked, number_of

if TYPE_CHECKING:
    from typing_extensions import Unpack


class Extras(TypedDict, total=False):
    """The optional parts of a payment: see `Books.pay`."""

    create: Sequence[Create]
    hold: Hold | None
    conditions: Sequence[Check]
    writes: Sequence[Write]
    reference: str | None
    metadata: Mapping[str, str]
    effective_at: datetime | None


class Books(Reads):
    """The named calls of a client: `client.books`.

    Every call may raise `Refused`, `drachma.Denied` and `drachma.NotFinal`. None of these ends a payment.
    """

    async def pay(
        self, name: str, transfers: Sequence[Leg] = (), *, timeout: Timeout = Default.TIMEOUT, **extras: Unpack[Extras]
    ) -> Receipt:
        """Makes a payment, exactly once under its name. Raises `PaymentRejected` or `Conflict`, which are final.

        All of it takes effect, or nothing. It may have:
        - `create`: accounts to create first.
        - `hold`: reserves the transfers, for `capture` or `release`.
        - `conditions`: `Bound`, `HasCommitted`, `drachma.Is` and `drachma.IsNot`.
        - `writes`: `drachma.Put`, `Delete`, `Append` and `Add`.
        - `reference`: your own text for `search`.
        - `metadata`: up to 4 KiB of text. It can never be erased, so keep personal data out of it.
        - `effective_at`: the date for which it counts; needs the role `importer`.
        """
        return await self._pay(Payment(name, transfers, **extras), timeout)

    async def capture(
        self,
        name: str,
        of: str,
        amounts: Sequence[Amount] | None = None,
        transfers: Sequence[Leg] = (),
        *,
        timeout: Timeout = Default.TIMEOUT,
        **extras: Unpack[Extras],
    ) -> Receipt:
        """Posts the hold `of`, in full or with one amount for each held transfer, and releases the rest. As `pay`."""
        return await self._pay(Payment(name, transfers, Kind.CAPTURE, of, amounts, **extras), timeout)

    async def release(
        self,
        name: str,
        of: str,
        transfers: Sequence[Leg] = (),
        *,
        timeout: Timeout = Default.TIMEOUT,
        **extras: Unpack[Extras],
    ) -> Receipt:
        """Releases the hold `of`. As `pay`."""
        return await self._pay(Payment(name, transfers, Kind.RELEASE, of, **extras), timeout)

    async def reverse(
        self,
        name: str,
        of: str,
        amounts: Sequence[Amount] | None = None,
        transfers: Sequence[Leg] = (),
        *,
        timeout: Timeout = Default.TIMEOUT,
        **extras: Unpack[Extras],
    ) -> Receipt:
        """Pays back the payment or capture `of`: all that is left, or one amount for each posted transfer. As `pay`.

        All reversals of a transfer together never exceed it.
        """
        return await self._pay(Payment(name, transfers, Kind.REVERSAL, of, amounts, **extras), timeout)

    async def _pay(self, payment: Payment, timeout: Timeout) -> Receipt:
        payment.check()
        client, deadline, backoff = self._client, self._client._deadline(timeout), Backoff.of_moves()
        ledgers: dict[LedgerRef, Ledger] = {}
        for wanted, field in payment.ledgers():
            ledgers[wanted] = ledgers.get(wanted) or await self._ledger(wanted, deadline, field)
        original = None
        if payment.of is not None:
            original = Stored((await self._shown(payment.of, deadline)).record)
            ledgers |= {number: await self._ledger(number, deadline) for number in original.record.ledgers}
            if payment.of == payment.name:
                return await self._existing(original, False, deadline)
        plan = Plan(payment, ledgers, original)
        await self._check_raw_bounds(payment, ledgers, deadline)
        for round_ in range(REVERSALS_LIMIT):
            await self._read_slots(plan.slots, deadline)
            swept = await asyncio.gather(*(client._read(one, deadline) for one in plan.sweeps.values()))
            try:
                transaction = plan.transaction(swept, round_)
            except Refused:
                # The state may have been another when the name got its outcome.
                reply = await self._record(payment.name, deadline) if swept else None
                if isinstance(reply, o.Hidden):
                    raise Conflict(None) from None
                if not isinstance(reply, o.Shown):
                    raise
                stored = Stored(reply.record)
                return await self._existing(stored, plan.is_answered_by(stored), deadline)
            done = await client._carry_out(Whole.of(transaction), deadline)
            if done.decision is not None:
                by_number = {one.number: one for one in ledgers.values()}
                return _ended(Stored(record_of(transaction, done.decision)).receipt(by_number, done.replayed))
            try:
                reply = await self._record(payment.name, deadline)
                if isinstance(reply, o.Shown):
                    stored = Stored(reply.record)
                    return await self._existing(stored, plan.is_answered_by(stored), deadline)
            except Denied:
                raise Unknown("denied after an attempt that may have committed") from None
            if isinstance(reply, o.Hidden):
                raise Conflict(None)
            # The name is free, so another transaction has taken a slot.
            await backoff.wait(deadline)
        raise Unknown("other transactions keep taking its ids")

    async def _existing(self, stored: Stored, is_own: bool, deadline: Deadline) -> Receipt:
        """The result of a payment whose name has a record."""
        if is_own or stored.record.decision.outcome is o.Reason.CANCELLED:
            return _ended(await self._render(stored, True, deadline))
        try:
            existing = await self._render(stored, True, deadline)
        except NotFinal:
            existing = None
        raise Conflict(existing)

    async def _check_raw_bounds(
        self, payment: Payment, ledgers: Mapping[LedgerRef, Ledger], deadline: Deadline
    ) -> None:
        """The engine compares smallest units, so it cannot tell that a raw account is in another ledger."""
        for index, check in enumerate(payment.conditions):
            if isinstance(check, Bound) and check.account.startswith("~"):
                account = await self._client._read(number_of(check.account, 0), deadline)
                if account is not None and account.ledger != ledgers[check.ledger].number:
                    detail = f"{check.account} is not in ledger {check.ledger}"
                    raise Refused("invalid", detail, f"/conditions/{index}/account")

    async def _read_slots(self, all_slots: Sequence[Slots], deadline: Deadline) -> None:
        """Reads the slots of each transfer up to the first free one. A taken slot never changes."""
        count, unread = 2, list(all_slots)
        while unread := [slots for slots in unread if slots.left and slots.next < REVERSALS_LIMIT]:
            reads = [o.ReadOutcome(slots.id(slots.next + more)) for slots in unread for more in range(count)]
            found, full = await self._client._read_rows(reads, deadline), []
            for place, slots in enumerate(unread):
                for used in found[place * count : (place + 1) * count]:
                    if used is None:
                        break
                    slots.take(used)
                else:
                    full.append(slots)
            count, unread = min(count * 4, 128), full

    async def _record(self, name: str, deadline: Deadline) -> object:
        checked(o.TxnName, name, "/name")
        return (await self._client._read_rows([o.ReadRecord(self._client._map.txn_of_name(name))], deadline))[0]

    async def _shown(self, name: str, deadline: Deadline) -> o.Shown:
        reply = await self._record(name, deadline)
        if not isinstance(reply, o.Shown):
            raise Refused("no_such_transaction", f"{name} has no record that this user may see; it may still arrive")
        return reply

    async def cancel(self, name: str, timeout: Timeout = Default.TIMEOUT) -> o.Reason:
        """Makes sure that nothing ever commits under a name. Returns `CANCELLED`, or the earlier rejection.

        Raises `AlreadyCommitted` if it is too late: this is no refund.
        """
        checked(o.TxnName, name, "/name")
        client = self._client
        outcome = await client._settled(CancelCall, client._map.txn_of_name(name), client._deadline(timeout), name)
        if outcome is None:
            raise Unknown("a cancelled name without an outcome")
        if isinstance(outcome, o.Verdict):
            raise AlreadyCommitted(f"{name} has committed, and nothing was undone; to undo it, release or reverse it")
        return outcome

    async def get(self, name: str, timeout: Timeout = Default.TIMEOUT) -> Details:
        """The record of a name, also of a rejected one, with the state of its hold and its reversals.

        `Refused` with `no_such_transaction` is not final: only `cancel` makes sure that a name never commits.
        """
        deadline = self._client._deadline(timeout)
        shown = await self._shown(name, deadline)
        stored = Stored(shown.record)
        slots = {leg: Slots(name, leg, step) for leg, step in stored.reversible.items()}
        await self._read_slots(list(slots.values()), deadline)
        reads = {leg: o.ReadHold(step.hold(name)) for leg, step in stored.held.items() if step.amount}
        holds: list[o.PendingTransfer] = await self._client._read_rows(list(reads.values()), deadline)
        captured = dict.fromkeys(stored.held, 0) | {leg: it.posted for leg, it in zip(reads, holds, strict=True)}
        reversals = [txn for _, txn in sorted({one for it in slots.values() for one in it.by}, key=lambda it: it[0])]
        ended_by = next((it.ended_by for it in holds if it.ended_by), None)
        names = {txn: it.record.name for txn, it in (await self._records([*reversals, ended_by], deadline)).items()}
        receipt = await self._render(stored, False, deadline)
        order = (o.PendingState.POSTED, o.PendingState.EXPIRED, o.PendingState.VOIDED, o.PendingState.OPEN)
        state = min((it.state for it in holds), key=order.index, default=None)
        expires_at = min((it.expires_at for it in holds if it.expires_at), default=None)
        lines = list(enumerate(receipt.transfers))
        return Details(
            receipt,
            None if state is None else HoldState(state, expires_at, names.get(ended_by)),
            tuple(line.ledger.amount(captured[leg]) if leg in captured else None for leg, line in lines),
            tuple(line.ledger.amount(slots[leg].reversed) if leg in slots else None for leg, line in lines),
            tuple(names[txn] for txn in reversals if txn in names),
            shown.by,
        )


def _ended(receipt: Receipt) -> Receipt:
    if isinstance(receipt.outcome, o.Reason):
        raise PaymentRejected(receipt.outcome, receipt)
    return receipt
