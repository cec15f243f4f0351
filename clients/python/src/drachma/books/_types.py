"""The requests, results and errors of the named layer."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from decimal import Decimal
from typing import Literal

from .. import _model as o
from .._errors import DrachmaError, InvalidRequest, Rejected

# An amount in a request. It has a point if its ledger has a scale; a `float` is refused.
Amount = str | Decimal | int
# A ledger's name; or its number, and then amounts in requests are whole smallest units.
LedgerRef = str | int
Rule = Literal["no_overdraft", "no_credit_balance", "always_zero", "none"]
# Each rule at the index of its flags.
RULES: tuple[Rule, ...] = ("none", "no_overdraft", "no_credit_balance", "always_zero")


@dataclass(frozen=True)
class Leg:
    """One transfer of a payment. `"42"` is an account's name, and `"~42"` the account with that number.

    The amount `"all"` is the available amount of `from_`, less the payment's other transfers from it. That account must
    have the rule `no_overdraft`. An amount of zero is accepted, and posts nothing.
    """

    ledger: LedgerRef
    from_: str
    to: str
    amount: Amount
    code: int = 1


@dataclass(frozen=True)
class Create:
    """An account that a payment creates first, unless it exists with the same content."""

    ledger: LedgerRef
    name: str
    rule: Rule = "no_overdraft"
    code: int = 1
    history: bool = True


@dataclass(frozen=True)
class Hold:
    """Reserves a payment's transfers for so many seconds, or without a limit, instead of posting them."""

    seconds: int | None = None


@dataclass(frozen=True)
class Bound:
    """A condition on an account before the payment. Give either `at_least` or `at_most`."""

    ledger: LedgerRef
    account: str
    _: KW_ONLY
    at_least: Amount | None = None
    at_most: Amount | None = None
    of: Literal["balance", "available", "held"] = "balance"


@dataclass(frozen=True)
class Ledger:
    """A ledger. Its name is `None`, and its scale 0, if the number was never defined."""

    name: str | None
    number: int
    scale: int

    def amount(self, units: int) -> Decimal:
        """So many smallest units, with exactly this ledger's scale."""
        # Arithmetic would round to the precision of the current context.
        return Decimal(f"{units}e-{self.scale}")

    def __str__(self) -> str:
        """The name, or else the number."""
        return self.name or str(self.number)


@dataclass(frozen=True)
class Account:
    """An account with its amounts. `raw` has its number, and its totals in smallest units."""

    ledger: Ledger
    name: str
    rule: Rule
    code: int
    history: bool
    closed: bool
    balance: Decimal
    available: Decimal
    held: Decimal
    raw: o.Account

    @classmethod
    def of(cls, ledger: Ledger, name: str, raw: o.Account) -> Account:
        """The view of a raw account."""
        flags = bool(raw.flags & o.HISTORY), bool(raw.flags & o.CLOSED)
        amounts = ledger.amount(raw.balance), ledger.amount(raw.available), ledger.amount(raw.held)
        return cls(ledger, name, RULES[raw.flags & 3], raw.code, *flags, *amounts, raw)


@dataclass(frozen=True)
class Line:
    """A transfer of a receipt. `effect` is `posted`, `held`, `captured`, `released` or `reversed`."""

    ledger: Ledger
    from_: str
    to: str
    amount: Decimal
    code: int
    effect: str


@dataclass(frozen=True)
class Receipt:
    """The stored record of a name. Apart from `replayed`, it is the same every time.

    `kind` is `payment`, or the `capture`, `release` or `reversal` of the payment `of`; or `other` for a cancelled name
    and a foreign transaction. For a rejection, `field` points to the part of the request, such as `/transfers/1`, and
    `account` is the account at fault.
    """

    name: str
    outcome: o.Outcome
    at: datetime
    replayed: bool
    kind: str
    of: str | None
    transfers: tuple[Line, ...]
    created: tuple[Create, ...]
    hold: Hold | None
    reference: str | None
    metadata: Mapping[str, str]
    effective_at: datetime | None
    field: str | None
    account: str | None


@dataclass(frozen=True)
class HoldState:
    """The state of a hold, when it expires, and the name of its capture or release."""

    state: o.PendingState
    expires_at: datetime | None
    ended_by: str | None


@dataclass(frozen=True)
class Details:
    """A receipt, and what has happened since. `captured` and `reversed` have an element for each transfer."""

    receipt: Receipt
    hold: HoldState | None
    captured: tuple[Decimal | None, ...]
    reversed: tuple[Decimal | None, ...]
    reversals: tuple[str, ...]
    # For operators: the user who sent it.
    by: str | None


@dataclass(frozen=True)
class OpenHold:
    """An open hold on an account, with the name of the payment to capture or release."""

    transaction: str | None
    transfer: Line
    at: datetime
    expires_at: datetime | None
    reference: str | None


@dataclass(frozen=True)
class Entry:
    """A posted transfer in a statement. A debit is negative; `balance` is the opening one plus the entries so far."""

    at: datetime
    effective_at: datetime | None
    transaction: str | None
    other: str
    amount: Decimal
    balance: Decimal
    code: int
    reference: str | None


@dataclass(frozen=True)
class Statement:
    """A page of a statement. It is `complete` if its period has ended for good. Only a `next` of `None` ends it."""

    opening: Decimal
    closing: Decimal
    complete: bool
    entries: tuple[Entry, ...]
    next: bytes | None


@dataclass(frozen=True)
class Sums:
    """The number of some accounts, and their posted sums."""

    accounts: int
    debits: Decimal
    credits: Decimal
    balance: Decimal


@dataclass(frozen=True)
class TrialBalance:
    """The sums of a ledger at one moment, by account code and in total."""

    codes: Mapping[int, Sums]
    total: Sums


class PaymentRejected(Rejected):
    """Final: no money moved. That is recorded under the name, so another attempt needs a new name."""

    def __init__(self, reason: o.Reason, receipt: Receipt) -> None:
        """Stores the record of the rejection."""
        super().__init__(reason, receipt.replayed)
        self.receipt = receipt

    def __str__(self) -> str:
        """Includes the cause, and what to do."""
        cause = ", ".join(filter(None, [str(self.reason), self.receipt.account, self.receipt.field]))
        return f"{self.receipt.name} was rejected: {cause}. No money moved. Another attempt needs a new name"


class Conflict(DrachmaError):
    """The name has the record of another request, which may have moved money. Do not just take a new name."""

    def __init__(self, existing: Receipt | None) -> None:
        """Stores that record, if the user may see it."""
        super().__init__("the name belongs to another request, which may have moved money; look it up first")
        self.existing = existing


class AlreadyCommitted(DrachmaError):
    """A cancel came too late, and nothing was undone. To undo a payment, release or reverse it."""


class Refused(InvalidRequest):
    """This call had no effect, and left the name free. An earlier call may have committed.

    `code` is `invalid`, `invalid_amount`, `no_such_ledger`, `no_such_account`, `no_such_transaction`,
    `exists_different`, `not_empty` or `accounts_limit`. `field` points to the part of the request.
    """

    def __init__(self, code: str, detail: str, field: str | None = None) -> None:
        """Stores the code and the field."""
        super().__init__(detail if field is None else f"{field}: {detail}")
        self.code = code
        self.field = field
