"""The note in the record of a payment, the operations that follow from it, and receipts.

Any poster can write a note. So it only counts if the record's operations are exactly those that follow from it. The
format is the same in every native client: see docs/internals/names.md#notes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Annotated

import msgpack

from .. import _model as o
from .._codec import U8, U16, U32, U128, Name, Record, Size, decode
from .._errors import DrachmaError
from .._names import hash128, named_account
from ._types import RULES, Create, Hold, Ledger, Line, Receipt
from ._values import name_in, number_of

VERSION = 1
# The maximum number of transfers in a payment, and of its created accounts, its conditions and its writes, each.
LEGS_LIMIT = 100
# The slot in the capture or release of a transfer of zero, which has no pending transfer.
NOT_HELD = (1 << 32) - 1


class Effect(Name):
    """What a transaction does with a transfer."""

    POSTED = 1
    HELD = 2
    CAPTURED = 3
    RELEASED = 4
    REVERSED = 5


class Kind(Name):
    """What a transaction is."""

    PAYMENT = 1
    CAPTURE = 2
    RELEASE = 3
    REVERSAL = 4


# The effect of the steps that a kind derives from an earlier payment.
DERIVED = {Kind.CAPTURE: Effect.CAPTURED, Kind.RELEASE: Effect.RELEASED, Kind.REVERSAL: Effect.REVERSED}
ENDS = (Effect.CAPTURED, Effect.RELEASED)


def slot_id(purpose: str, payment: str | None, leg: int, slot: int) -> int:
    """The id of the `hold` of a payment's transfer, or of a `reversal` of it."""
    return hash128(msgpack.packb([purpose, payment, leg, slot]))


@dataclass(frozen=True)
class Step(Record):
    """One transfer in smallest units. `leg` is its index in the payment that posted or held it first."""

    effect: Effect
    ledger: U32
    from_: str
    to: str
    amount: U128
    code: U16
    leg: U32
    slot: U32 = 0

    @property
    def debit(self) -> int:
        """The number of `from_`."""
        return number_of(self.from_, self.ledger)

    @property
    def credit(self) -> int:
        """The number of `to`."""
        return number_of(self.to, self.ledger)

    @property
    def is_derived(self) -> bool:
        """Whether it belongs to an earlier payment."""
        return self.effect in DERIVED.values()

    def hold(self, payment: str | None) -> o.TxnId:
        """The pending transfer of a step that `payment` has held."""
        return o.TxnId(slot_id("hold", payment, self.leg, self.slot), self.debit)


@dataclass(frozen=True)
class Pair(Record):
    """An entry of the metadata."""

    key: str
    value: str


@dataclass(frozen=True)
class Note(Record):
    """Everything about a payment that the engine's record does not have."""

    version: U8
    digest: Annotated[bytes, Size(32, 32)]
    kind: Kind
    of: o.TxnName | None
    # The derived steps, then its own.
    steps: tuple[Step, ...]
    # In seconds; 0 for no limit.
    hold: U32 | None
    reference: str | None
    metadata: tuple[Pair, ...]
    effective_at: o.Date | None
    # Whether the client has asked the engine to reject it, and because of which step. Then it has no operations.
    is_doomed: bool = False
    culprit: U32 | None = None

    @property
    def derived(self) -> int:
        """The number of derived steps."""
        return next((index for index, step in enumerate(self.steps) if not step.is_derived), len(self.steps))

    def operations(self, name: str) -> dict[int, o.Transfer | o.Pend | o.Post | o.Void]:
        """The operations of the payment with this name, by the indexes of their steps."""
        found = {index: self._operation(name, step) for index, step in enumerate(self.steps)}
        return {index: one for index, one in found.items() if one is not None and not self.is_doomed}

    def _operation(self, name: str, step: Step) -> o.Transfer | o.Pend | o.Post | o.Void | None:
        data, debit, credit = 0 if self.reference is None else hash128(self.reference.encode()), step.debit, step.credit
        if step.effect in ENDS:
            if step.slot == NOT_HELD:
                return None
            if step.effect is Effect.CAPTURED and step.amount:
                return o.Post(0, step.hold(self.of).id, debit, credit, step.amount, step.code, data)
            return o.Void(0, step.hold(self.of).id, debit, credit)
        if not step.amount:
            return None
        transfer = o.Transfer(0, debit, credit, step.amount, step.ledger, step.code, data, 0, 0, self.effective_at)
        if step.effect is Effect.HELD:
            return o.Pend(replace(transfer, id=step.hold(name).id), timedelta(seconds=self.hold) if self.hold else None)
        if step.effect is Effect.REVERSED:
            return replace(transfer, id=slot_id("reversal", self.of, step.leg, step.slot))
        return transfer

    def is_true_of(self, record: o.NameRecord) -> bool:
        """Whether it is consistent, and describes a record's operations."""
        first, own = self.derived, Effect.POSTED if self.hold is None else Effect.HELD

        def fits(index: int, step: Step) -> bool:
            if index < first:
                is_possible = step.slot != NOT_HELD or not step.amount or self.is_doomed
                return step.effect is DERIVED.get(self.kind) and is_possible
            return step.effect is own and step.leg == index and step.slot != NOT_HELD

        moves = [one.operation for one in record.operations if not isinstance(one.operation, o.NewAccount)]
        return (
            self.version == VERSION
            and (self.of is None) == (self.kind is Kind.PAYMENT)
            and len(self.steps) <= 3 * LEGS_LIMIT
            and all(fits(index, step) and step.ledger in record.ledgers for index, step in enumerate(self.steps))
            and list(self.operations(record.name).values()) == moves
            and not (self.is_doomed and record.decision.outcome is o.Verdict.COMMITTED)
        )


def record_of(transaction: o.Transaction, decision: o.Decision) -> o.NameRecord:
    """The record that a payment's transaction leaves with this decision."""
    naming = transaction.naming
    assert naming is not None
    if decision.outcome is o.Reason.CANCELLED:
        return o.NameRecord(naming.name, decision)
    kinds = o.Transfer | o.Pend | o.Post | o.Void | o.NewAccount
    kept = (o.Indexed(index, one) for index, one in enumerate(transaction.operations) if isinstance(one, kinds))
    return o.NameRecord(naming.name, decision, naming.ledgers, tuple(kept), transaction.labels, naming.note)


class Stored:
    """A record, with its note if that is true."""

    def __init__(self, record: o.NameRecord) -> None:
        """Verifies the note."""
        self.record = record
        self.creations = [one.operation for one in record.operations if isinstance(one.operation, o.NewAccount)]
        self.note: Note | None
        try:
            note: Note = decode(Note, record.note)
            self.note = note if note.is_true_of(record) else None
        except (DrachmaError, UnicodeError):
            self.note = None

    def _committed(self, *effects: Effect) -> dict[int, Step]:
        steps = self.note.steps if self.note and self.record.decision.outcome is o.Verdict.COMMITTED else ()
        return {index: step for index, step in enumerate(steps) if step.effect in effects}

    @property
    def held(self) -> dict[int, Step]:
        """The held steps by index, if there is a hold: transfers of zero alone hold nothing."""
        steps = self._committed(Effect.HELD)
        return steps if any(step.amount for step in steps.values()) else {}

    @property
    def reversible(self) -> dict[int, Step]:
        """The steps that can be reversed, by index. A hold is reversed through its capture, or both would be."""
        return {} if self.note and self.note.kind is Kind.REVERSAL else self._committed(Effect.POSTED, Effect.CAPTURED)

    def _name(self, account: int) -> str:
        labels = (one for one in self.record.labels if isinstance(one, o.AccountLabel))
        return name_in(next((one for one in labels if named_account(one.ledger, one.name) == account), None), account)

    def _foreign_steps(self) -> list[Step]:
        steps = []
        for one in (indexed.operation for indexed in self.record.operations):
            effect, it = (Effect.HELD, one.transfer) if isinstance(one, o.Pend) else (Effect.POSTED, one)
            if isinstance(it, o.Transfer):
                steps.append(
                    Step(effect, it.ledger, self._name(it.debit), self._name(it.credit), it.amount, it.code, 0)
                )
        return steps

    def receipt(self, ledgers: Mapping[int, Ledger], replayed: bool) -> Receipt:
        """Renders it."""
        note, decision = self.note, self.record.decision

        def line(step: Step) -> Line:
            ledger = ledgers[step.ledger]
            return Line(ledger, step.from_, step.to, ledger.amount(step.amount), step.code, str(step.effect))

        def create(new: o.NewAccount) -> Create:
            rest = RULES[new.flags & 3], new.code, bool(new.flags & o.HISTORY)
            return Create(ledgers[new.ledger].name or new.ledger, self._name(new.id), *rest)

        return Receipt(
            self.record.name,
            decision.outcome,
            decision.at,
            replayed,
            str(note.kind) if note else "other",
            note.of if note else None,
            tuple(map(line, note.steps if note else self._foreign_steps())),
            tuple(map(create, self.creations)),
            Hold(note.hold or None) if note and note.hold is not None else None,
            note.reference if note else None,
            {pair.key: pair.value for pair in note.metadata} if note else {},
            note.effective_at if note else None,
            *self._culprit(),
        )

    def _culprit(self) -> tuple[str | None, str | None]:
        """Translates the engine's blame into a field of the request, and an account."""
        note, blame, reason = self.note, self.record.decision.blame, self.record.decision.outcome
        account = blame.account if isinstance(blame, o.BlameAccount) else None
        unplaced = None, None if account is None else self._name(account)
        if note is None or reason is o.Verdict.COMMITTED:
            return unplaced
        moving, created = list(note.operations(self.record.name)), [new.id for new in self.creations]
        index = note.culprit if note.is_doomed else None
        if isinstance(blame, o.BlameCondition) and not note.is_doomed:
            return f"/conditions/{blame.index}", None
        if isinstance(blame, o.BlameOperation):
            if blame.index < len(created):
                return f"/create/{blame.index}", self._name(created[blame.index])
            if blame.index >= len(created) + len(moving):
                return f"/writes/{blame.index - len(created) - len(moving)}", None
            index = moving[blame.index - len(created)]
        if account is not None and reason not in (o.Reason.EXISTS_DIFFERENT, o.Reason.ACCOUNTS_LIMIT):
            debits = [
                one for one in moving if note.steps[one].debit == account and reason is not o.Reason.EXCEEDS_DEBITS
            ]
            paid = [
                one for one in moving if note.steps[one].credit == account and reason is not o.Reason.EXCEEDS_CREDITS
            ]
            # Ending a hold never exceeds a limit, so the other transfers come first.
            index = min(debits + paid, key=lambda one: (note.steps[one].effect in ENDS, one), default=None)
        if index is None or index >= len(note.steps):
            return (f"/create/{created.index(account)}", unplaced[1]) if account in created else unplaced
        step = note.steps[index]
        field = f"/amounts/{index}" if step.is_derived else f"/transfers/{index - note.derived}"
        # The only account that a client blames itself is that of a sweep.
        is_payer = step.debit == account or (note.is_doomed and not step.is_derived)
        name = step.from_ if is_payer else step.to if step.credit == account else None
        return None if step.effect is Effect.RELEASED else field, name
