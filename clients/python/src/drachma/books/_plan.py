"""Turns a payment into a transaction, and decides whether a stored record belongs to it. No I/O.

Available amounts and earlier reversals may be out of date when the transaction arrives, and that is safe. A sweep that
has read too much is rejected by its account's rule. A reversal that has missed another one finds its slot taken.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from .. import _model as o
from .._codec import U8, U16, U32, U128, Record, encode
from .._names import is_derived, is_name_home, name_id
from ._note import DERIVED, ENDS, LEGS_LIMIT, NOT_HELD, VERSION, Effect, Kind, Note, Pair, Step, Stored, slot_id
from ._types import Amount, Bound, Create, Hold, Ledger, LedgerRef, Leg, Refused
from ._values import checked, digits_of, labels_of, new_account, number_of, units_of

METADATA_LIMIT, METADATA_ENTRIES_LIMIT, REFERENCE_LIMIT = 4096, 128, 255
# The maximum number of reversals of one transfer, including cancelled slots.
REVERSALS_LIMIT = 1000

Check = Bound | o.Is | o.IsNot | o.HasCommitted
Write = o.Put | o.Delete | o.Append | o.Add
# A reason to reject, and the step that has it.
Doom = tuple[o.Reason, int | None]


def _size(text: object) -> int:
    """The bytes of a text in UTF-8; beyond all limits if it is none."""
    try:
        return len(text.encode()) if type(text) is str else NOT_HELD
    except UnicodeError:
        return NOT_HELD


def check_reference(reference: str) -> None:
    """Refuses a reference that no payment can have."""
    if not 1 <= _size(reference) <= REFERENCE_LIMIT:
        raise Refused("invalid", f"a reference is a str of 1 to {REFERENCE_LIMIT} bytes", "/reference")


@dataclass(frozen=True)
class Payment:
    """A request, as the caller has given it."""

    name: str
    transfers: Sequence[Leg] = ()
    kind: Kind = Kind.PAYMENT
    of: str | None = None
    amounts: Sequence[Amount] | None = None
    create: Sequence[Create] = ()
    hold: Hold | None = None
    conditions: Sequence[Check] = ()
    writes: Sequence[Write] = ()
    reference: str | None = None
    metadata: Mapping[str, str] = field(default_factory=dict)
    effective_at: datetime | None = None

    def ledgers(self) -> Iterator[tuple[LedgerRef, str]]:
        """The ledgers that it names, each with its field."""
        for called in ("transfers", "create", "conditions"):
            for index, one in enumerate(getattr(self, called)):
                if isinstance(one, Leg | Create | Bound):
                    yield one.ledger, f"/{called}/{index}/ledger"

    def check(self) -> None:
        """Checks what can be checked without the cluster."""
        checked(o.TxnName, self.name, "/name")
        if self.kind is not Kind.PAYMENT:
            checked(o.TxnName, self.of, "/of")
        elif not (self.transfers or self.create or self.writes):
            raise Refused("invalid", "a transaction needs a transfer, an account to create, or a write", "/transfers")
        for called, kind in (("transfers", Leg), ("create", Create), ("conditions", Check), ("writes", Write)):
            parts = getattr(self, called)
            if (
                not isinstance(parts, Sequence)
                or len(parts) > LEGS_LIMIT
                or not all(isinstance(one, kind) for one in parts)
            ):
                raise Refused("invalid", f"expected a list of at most {LEGS_LIMIT} of {kind}", f"/{called}")
        if isinstance(self.amounts, str):
            raise Refused("invalid", "expected a list with one amount for each transfer", "/amounts")
        if self.hold is not None:
            if not isinstance(self.hold, Hold):
                raise Refused("invalid", f"expected a Hold, such as Hold(600), got {self.hold!r}", "/hold")
            if not self.transfers or self.hold.seconds == 0:
                raise Refused("invalid", "a Hold needs transfers to reserve, and lasts at least 1 second", "/hold")
            checked(U32, self.hold.seconds or 0, "/hold/seconds")
        if o.HasCommitted(self.name) in self.conditions:
            raise Refused("invalid", "a transaction cannot depend on its own name", "/conditions")
        if self.reference is not None:
            check_reference(self.reference)
        size = sum(_size(text) for pair in self.metadata.items() for text in pair)
        if size > METADATA_LIMIT or len(self.metadata) > METADATA_ENTRIES_LIMIT:
            limit = f"metadata has at most {METADATA_ENTRIES_LIMIT} pairs of str, with {METADATA_LIMIT} bytes in all"
            raise Refused("invalid", limit, "/metadata")
        if self.effective_at is not None:
            checked(o.Date, self.effective_at, "/effective_at")
            if self.hold is not None or self.kind in (Kind.CAPTURE, Kind.RELEASE) or not self.effective_at.timestamp():
                raise Refused(
                    "invalid", "it must be after 1970; holds, captures and releases have none", "/effective_at"
                )


@dataclass
class Slots:
    """The reversals of one posted transfer, as far as they have been read."""

    payment: str
    leg: int
    posted: Step
    # The sum in the slots before `next`, the first that is not known to be taken.
    reversed: int = 0
    next: int = 0
    by: list[tuple[datetime, o.TxnId]] = field(default_factory=list)

    @property
    def left(self) -> int:
        """The amount that can still be reversed."""
        return max(0, self.posted.amount - self.reversed)

    def id(self, slot: int) -> o.TxnId:
        """The identity of the reversal in a slot."""
        return o.TxnId(slot_id("reversal", self.payment, self.leg, slot), self.posted.credit)

    def take(self, used: o.Recorded) -> None:
        """Counts the outcome of the slot `next`. A raw client may have cancelled its id, or used it otherwise."""
        own, it, by = self.id(self.next), used.transfer, used.transaction
        self.next += 1
        if used.outcome is not o.Verdict.COMMITTED or used.state is not None:
            return
        if it is not None and (it.id, it.debit, it.credit) == (own.id, own.first, self.posted.debit):
            self.reversed += it.amount
        elif it is None and by is not None and is_name_home(by.first):
            # It may be a reversal. Paying back too little can be repaired, paying twice cannot.
            self.reversed += self.posted.amount
        else:
            return
        self.by += [] if by is None else [(used.at, by)]


@dataclass(frozen=True)
class _Asked(Record):
    """A transfer in the canonical request; `all` has no amount."""

    ledger: U32
    debit: U128
    credit: U128
    amount: U128 | None
    code: U16


@dataclass(frozen=True)
class _Shortest(Record):
    """An amount without zeros at the end."""

    digits: U128
    places: U8

    @classmethod
    def of(cls, amount: Amount) -> _Shortest:
        digits, places = digits_of(amount, "/amounts")
        while places and digits % 10 == 0:
            digits, places = digits // 10, places - 1
        return cls(abs(digits), places)


@dataclass(frozen=True)
class _Canonical(Record):
    """The request with numbers instead of names, so that all spellings of it are the same."""

    transfers: tuple[_Asked, ...]
    kind: Kind
    of: str | None
    amounts: tuple[_Shortest, ...] | None
    create: tuple[o.NewAccount, ...]
    hold: U32 | None
    conditions: tuple[o.Condition, ...]
    writes: tuple[o.Operation, ...]
    reference: str | None
    metadata: tuple[Pair, ...]
    effective_at: o.Date | None


class Plan:
    """A valid request in smallest units."""

    def __init__(self, payment: Payment, ledgers: Mapping[LedgerRef, Ledger], original: Stored | None) -> None:
        """Plans a checked payment. `ledgers` has its ledgers as it names them, and those of `original` by number."""
        self._payment, self._ledgers = payment, ledgers
        self._steps: list[Step] = []
        self._doom: Doom | None = None
        # The indexes of the steps with `all`, and their accounts.
        self.sweeps: dict[int, int] = {}
        self.slots: list[Slots] = []
        self._is_full_reversal = payment.kind is Kind.REVERSAL and payment.amounts is None
        if original is not None:
            self._derive(original)
        first = len(self._steps)
        for index, leg in enumerate(payment.transfers):
            self._add(leg, f"/transfers/{index}")
        self._labels: list[o.AccountLabel] = []
        self._creations: list[o.NewAccount] = []
        for index, create in enumerate(payment.create):
            self._create(create, f"/create/{index}")
        self._conditions = [self._condition(one, f"/conditions/{at}") for at, one in enumerate(payment.conditions)]
        hold = None if payment.hold is None else payment.hold.seconds or 0
        metadata = tuple(Pair(*pair) for pair in sorted(payment.metadata.items()))
        canonical = _Canonical(
            tuple(
                _Asked(it.ledger, it.debit, it.credit, None if it.leg in self.sweeps else it.amount, it.code)
                for it in self._steps[first:]
            ),
            payment.kind,
            payment.of,
            None if payment.amounts is None else tuple(map(_Shortest.of, payment.amounts)),
            tuple(self._creations),
            hold,
            tuple(self._conditions),
            tuple(payment.writes),
            payment.reference,
            metadata,
            payment.effective_at,
        )
        digest = hashlib.sha256(encode(_Canonical, canonical)).digest()
        reference = payment.reference or (original.note.reference if original and original.note else None)
        self._note = Note(
            VERSION, digest, payment.kind, payment.of, (), hold, reference, metadata, payment.effective_at
        )
        if payment.of is not None:
            # A cut of the history must not have this transaction without the earlier one.
            self._conditions.append(o.HasCommitted(payment.of))

    def _terms(self, ledger: LedgerRef) -> tuple[int, int]:
        """The number of a ledger in a request, and the scale of the amounts there."""
        return (ledger, 0) if isinstance(ledger, int) else (self._ledgers[ledger].number, self._ledgers[ledger].scale)

    def _derive(self, original: Stored) -> None:
        """Adds the steps of a capture, release or reversal."""
        effect, amounts, steps = DERIVED[self._payment.kind], self._payment.amounts, self._steps
        if effect is Effect.REVERSED:
            for leg, it in original.reversible.items():
                self.slots.append(Slots(original.record.name, leg, it))
                steps.append(Step(effect, it.ledger, it.to, it.from_, 0, it.code, leg))
        else:
            steps += [
                replace(it, effect=effect, slot=it.slot if it.amount else NOT_HELD) for it in original.held.values()
            ]
        if not steps:
            self._doom = o.Reason.NOT_REVERSIBLE if effect is Effect.REVERSED else o.Reason.NOT_A_HOLD, None
        elif amounts is not None:
            if len(amounts) != len(steps):
                which = "posted" if effect is Effect.REVERSED else "held"
                raise Refused("invalid", f"give one amount for each {which} transfer: {len(steps)}", "/amounts")
            for index, (step, amount) in enumerate(zip(steps, amounts, strict=True)):
                units = units_of(amount, self._ledgers[step.ledger].scale, f"/amounts/{index}")
                steps[index] = replace(step, amount=units)
                if step.slot == NOT_HELD and units:
                    self._doom = self._doom or (o.Reason.EXCEEDS_PENDING_AMOUNT, index)

    def _add(self, leg: Leg, at: str) -> None:
        (ledger, scale), index, units = self._terms(leg.ledger), len(self._steps), 0
        debit = number_of(leg.from_, ledger, f"{at}/from")
        number_of(leg.to, ledger, f"{at}/to")
        checked(U16, leg.code, f"{at}/code")
        if leg.amount != "all":
            units = units_of(leg.amount, scale, f"{at}/amount")
        elif debit in self.sweeps.values():
            raise Refused("invalid_amount", f"only one transfer from {leg.from_} can take all", f"{at}/amount")
        else:
            self.sweeps[index] = debit
        effect = Effect.POSTED if self._payment.hold is None else Effect.HELD
        self._steps.append(Step(effect, ledger, leg.from_, leg.to, units, leg.code, index))

    def _create(self, create: Create, at: str) -> None:
        new = new_account(create, self._terms(create.ledger)[0], at)
        labels = labels_of(create.name, new.ledger)
        if any(other.id == new.id for other in self._creations) or (is_derived(new.id) and not labels):
            raise Refused("invalid", f"{create.name} is created twice, or is reserved", at)
        self._creations.append(new)
        self._labels += labels

    def _condition(self, check: Check, at: str) -> o.Condition:
        if not isinstance(check, Bound):
            return check
        kinds: dict[str, Sequence[Callable[[int, int], o.Condition]]] = {
            "balance": (o.AtLeast, o.AtMost),
            "available": (o.AvailableAtLeast, o.AvailableAtMost),
            "held": (o.HeldAtLeast, o.HeldAtMost),
        }
        given = [(side, it) for side, it in enumerate((check.at_least, check.at_most)) if it is not None]
        if len(given) != 1 or check.of not in kinds:
            raise Refused("invalid", f"give either at_least or at_most, of one of {', '.join(kinds)}", at)
        (ledger, scale), (side, amount) = self._terms(check.ledger), given[0]
        account = number_of(check.account, ledger, f"{at}/account")
        # So that a rejection can name the account.
        self._labels += labels_of(check.account, ledger)
        return kinds[check.of][side](account, units_of(amount, scale, at, signed=check.of != "held"))

    def transaction(self, swept: Sequence[o.Account | None], round_: int) -> o.Transaction:
        """The transaction to send, given the accounts of `sweeps`. In each round, holds take new ids."""
        steps = [replace(it, slot=round_) if it.effect is Effect.HELD else it for it in self._steps]
        dooms = [self._doom, *self._reverse(steps), *self._sweep(steps, swept)]
        doom, name = next(filter(None, dooms), None), self._payment.name
        note = replace(self._note, steps=tuple(steps), is_doomed=doom is not None, culprit=doom[1] if doom else None)
        naming = o.Naming(name, tuple(sorted({one.number for one in self._ledgers.values()})), encode(Note, note))
        if doom is not None:
            return o.Transaction(name_id(name), (o.Never(doom[0]),), (), (), naming)
        operations = (*self._creations, *note.operations(name).values(), *self._payment.writes)
        labels = sorted(set(self._labels), key=lambda label: (label.ledger, label.name))
        return o.Transaction(name_id(name), tuple(self._conditions), operations, tuple(labels), naming)

    def _reverse(self, steps: list[Step]) -> Iterator[Doom]:
        """Gives each step of a reversal its slot and amount."""
        for index, slots in enumerate(self.slots):
            amount = slots.left if self._is_full_reversal else steps[index].amount
            steps[index] = replace(steps[index], slot=slots.next, amount=amount)
            if amount > slots.left:
                yield o.Reason.EXCEEDS_REVERSIBLE, index
            elif amount and slots.next >= REVERSALS_LIMIT:
                yield o.Reason.TOO_LARGE, index
        # A second full refund must not look like a success.
        is_spent = not any(it.left for it in self.slots) and any(it.posted.amount for it in self.slots)
        if self._is_full_reversal and is_spent:
            yield o.Reason.EXCEEDS_REVERSIBLE, None

    def _sweep(self, steps: list[Step], swept: Sequence[o.Account | None]) -> Iterator[Doom]:
        """Gives each step with `all` its amount."""
        for (index, debit), found in zip(self.sweeps.items(), swept, strict=True):
            account = found or next((new for new in self._creations if new.id == debit), None)
            if account is None or account.ledger != steps[index].ledger:
                # The engine would not notice: a transfer of zero is not sent.
                yield o.Reason.NO_SUCH_ACCOUNT if account is None else o.Reason.LEDGER_MISMATCH, index
            elif not account.flags & o.DEBITS_MUST_NOT_EXCEED_CREDITS:
                at = f"/transfers/{index - len(steps) + len(self._payment.transfers)}/amount"
                raise Refused("invalid_amount", "`all` needs an account without overdraft, or two sweeps could pay", at)
            else:
                # Holds that end here were not available before.
                others = sum(it.amount for it in steps if it.debit == debit and it.effect not in ENDS)
                available = found.balance - found.debits_pending if found else 0
                steps[index] = replace(steps[index], amount=max(0, available - others))

    def is_answered_by(self, stored: Stored) -> bool:
        """Whether a record is that of this request, although an amount that depends on the state may differ.

        The digest alone proves nothing, because anybody can put it into a note.
        """
        other = stored.note
        if other is None or replace(other, steps=(), is_doomed=False, culprit=None) != self._note:
            return False

        def terms(steps: Sequence[Step]) -> Iterator[object]:
            for index, it in enumerate(steps):
                is_free = index in self.sweeps or (self._is_full_reversal and it.is_derived)
                yield it.effect, it.ledger, it.debit, it.credit, it.code, it.leg, None if is_free else it.amount

        are_same = list(terms(self._steps)) == list(terms(other.steps))
        return are_same and (other.is_doomed or stored.creations == self._creations)
