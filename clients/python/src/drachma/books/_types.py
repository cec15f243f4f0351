"""The requests, results and errors of `client.books`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, TypedDict

from .. import api
from .._errors import DrachmaError, Reason, Rejected, Word

if TYPE_CHECKING:
    from typing_extensions import Unpack

# An amount in a request. It has a point if its ledger has a scale; a `float` is refused.
Amount = str | Decimal | int
# A date in a request: the start of a day in the ledger's time zone, or a `datetime` with a time zone of its own.
DateOrTime = date | datetime
# A key or a value in a request. Text stands for its UTF-8 bytes.
Data = bytes | str
# A key's lifetime; a number is in seconds.
Duration = float | timedelta


class Verdict(Word):
    """The outcome of a payment that took effect."""

    COMMITTED = "committed"


class PendingState(Word):
    """The state of a hold. A captured one is `POSTED`, and a released one `VOIDED`."""

    OPEN = "open"
    POSTED = "posted"
    VOIDED = "voided"
    EXPIRED = "expired"


@dataclass(frozen=True)
class Leg:
    """One transfer of a payment. `"42"` is an account's name, and `"~42"` the account with that number.

    Give one of `amount`, `up_to` and `sweep=True`. `up_to` pays what is available, but at most this, and a sweep pays
    all of it. An amount of zero posts nothing.

    `from_` may be a list of sources. Each in turn gives its available amount, less the payment's other transfers from
    it, and needs the rule `no_overdraft`. But the last source of an `amount` pays the rest like any other payer. The
    receipt has one line for each source.

    `force=True` posts it even if `from_` lacks the money or is frozen. That needs the permission `force`. A payment
    forces all its transfers from an account, or none, and no hold.
    """

    ledger: str
    from_: str | list[str] | tuple[str, ...]
    to: str
    amount: Amount | None = None
    code: int = 1
    _: KW_ONLY
    up_to: Amount | None = None
    sweep: bool = False
    force: bool = False


@dataclass(frozen=True)
class Create:
    """An account that a payment creates first, unless it exists with the same content."""

    ledger: str
    name: str
    rule: api.Rule = "no_overdraft"
    code: int = 1
    history: bool = True


@dataclass(frozen=True)
class Update:
    """A change to an account. What is `None` stays as it is.

    - `frozen`: `debits` rejects new debits and holds, `all` also credits and captures, and `no` ends the freeze.
    - `overdraft_limit`: how far the available amount may fall below zero. It needs the rule `no_overdraft`.
    - `metadata`: pairs to set; an empty value deletes one. They can be erased, so no receipt has them.
    """

    ledger: str
    name: str
    _: KW_ONLY
    frozen: api.Freeze | None = None
    overdraft_limit: Amount | None = None
    metadata: Mapping[str, str] | None = None


@dataclass(frozen=True)
class Hold:
    """Reserves a payment's transfers instead of posting them: for this many `seconds`, or with `expires=False`."""

    seconds: int | None = None
    _: KW_ONLY
    expires: bool = True


@dataclass(frozen=True)
class Bound:
    """A condition on an account before the payment. Give either `at_least` or `at_most`."""

    ledger: str
    account: str
    _: KW_ONLY
    at_least: Amount | None = None
    at_most: Amount | None = None
    of: api.Measure = "balance"


@dataclass(frozen=True)
class Is:
    """A condition: the key has this value. With `None`, it does not exist."""

    key: Data
    value: Data | None = None


@dataclass(frozen=True)
class IsNot:
    """A condition: the key has another value, or none. With `None`, it exists."""

    key: Data
    value: Data | None = None


@dataclass(frozen=True)
class HasRevision:
    """A condition: the key exists, and has not been written since it got this revision."""

    key: Data
    revision: int


@dataclass(frozen=True)
class HasCommitted:
    """A condition: the payment with this name has committed."""

    name: str


@dataclass(frozen=True)
class Put:
    """Sets a key of up to 1,024 bytes to a value of up to 256 KiB. A payment's put cannot have a `ttl`."""

    key: Data
    value: Data
    _: KW_ONLY
    ttl: Duration | None = None


@dataclass(frozen=True)
class Append:
    """Appends to a key's value."""

    key: Data
    value: Data


@dataclass(frozen=True)
class Add:
    """Adds to the whole number in a key's value. A missing key counts as 0."""

    key: Data
    delta: int


@dataclass(frozen=True)
class Delete:
    """Deletes a key."""

    key: Data


@dataclass(frozen=True)
class Swap:
    """Exchanges the values of two keys. Only for `Keys.transact`."""

    key: Data
    other: Data


@dataclass(frozen=True)
class Scan:
    """Reads keys in order, from `from_` to before `to`, that have the same part before the first `/`."""

    from_: Data
    to: Data | None = None
    limit: int = 1000


class Extras(TypedDict, total=False):
    """The optional parts of a payment: see `Books.pay`."""

    create: Sequence[Create]
    update: Sequence[Update]
    hold: Hold | None
    conditions: Sequence[Bound | Is | IsNot | HasRevision | HasCommitted]
    writes: Sequence[Put | Append | Add | Delete]
    reference: str | None
    metadata: Mapping[str, str]
    effective_at: DateOrTime | None


class Filter(TypedDict, total=False):
    """Selects transactions: see `Books.transactions`."""

    ledger: str | int | None
    account: str | None
    outcome: api.OutcomeFilter | None
    text: str | None
    reference: str | None
    metadata: Mapping[str, str] | None
    since: DateOrTime | None
    until: DateOrTime | None
    effective: bool
    amount: Amount | None
    min_amount: Amount | None
    max_amount: Amount | None


class Payment:
    """A payment of a batch, with the arguments of `Books.pay`."""

    def __init__(self, name: str, transfers: Sequence[Leg] = (), **extras: Unpack[Extras]) -> None:
        """Stores the arguments."""
        self.name, self.transfers, self.extras = name, transfers, extras


@dataclass(frozen=True)
class Ledger:
    """A ledger. Its name is `None`, and its scale 0, if the number was never defined."""

    name: str | None
    number: int
    scale: int
    time_zone: str

    def amount(self, units: int) -> Decimal:
        """An amount in smallest units, as in the change stream, with exactly this ledger's scale."""
        # Arithmetic would round to the precision of the current context.
        return Decimal(f"{units}e-{self.scale}")

    def __str__(self) -> str:
        """The name, or else the number."""
        return self.name or str(self.number)


@dataclass(frozen=True)
class Account:
    """An account. `held` is reserved by holds from it, and `incoming` by holds for it.

    With the rule `no_overdraft`, `spendable` is `available` plus `overdraft_limit`; with another, both are `None`.
    A frozen or closed account has nothing spendable.
    For a past date there is only the `balance`, and `frozen` and the other amounts are `None`.
    """

    ledger: str
    name: str
    number: int
    rule: api.Rule
    code: int
    history: bool
    closed: bool
    balance: Decimal
    available: Decimal | None
    held: Decimal | None
    incoming: Decimal | None
    debits: Decimal | None
    credits: Decimal | None
    frozen: api.Freeze | None = None
    overdraft_limit: Decimal | None = None
    spendable: Decimal | None = None
    # Only if it was asked for. Of more than 1,024 pairs, these are the first by key, and it is truncated.
    metadata: Mapping[str, str] | None = None
    metadata_truncated: bool = False
    # Only for a past date: the dates by which the balance goes, and the ledger's time zone.
    dates: str | None = None
    time_zone: str | None = None


@dataclass(frozen=True)
class Terms:
    """The freeze and the overdraft limit of an account."""

    frozen: api.Freeze
    overdraft_limit: Decimal


@dataclass(frozen=True)
class TermsChange:
    """A committed update of an account. Only the ledger's managers, and users who may read everything, get `by`."""

    at: datetime
    transaction: str | None
    by: str | None
    before: Terms
    after: Terms
    metadata_changed: bool


@dataclass(frozen=True)
class Line:
    """A transfer of a receipt. `effect` is `posted`, `held`, `captured`, `released` or `reversed`.

    `fallback` says that `from_` is a later source of the transfer that began in an earlier line.
    """

    ledger: str
    from_: str
    to: str
    amount: Decimal
    code: int
    effect: api.Effect
    forced: bool = False
    fallback: bool = False


@dataclass(frozen=True)
class Receipt:
    """The stored record of a name. Apart from `replayed`, it is the same every time.

    `kind` is `payment`, or the `capture`, `release` or `reversal` of the payment `of`. For a rejection, `field` points
    to the part of the request, such as `/transfers/1`, and `account` is the account at fault.
    """

    name: str
    outcome: Verdict | Reason
    at: datetime
    replayed: bool
    kind: str
    of: str | None
    transfers: tuple[Line, ...]
    # The ledger and name of each account in `create`.
    created: tuple[tuple[str, str], ...]
    hold: Hold | None
    reference: str | None
    metadata: Mapping[str, str]
    effective_at: datetime | None
    field: str | None
    account: str | None
    updated: tuple[Update, ...] = ()


@dataclass(frozen=True)
class TransactionPage:
    """A page of transactions. It may be empty: only a `next` of `None` ends the list.

    Before the end, everything that was decided after `searched_to` has been searched.
    """

    receipts: tuple[Receipt, ...]
    next: str | None
    searched_to: datetime | None


@dataclass(frozen=True)
class HoldState:
    """The state of a hold, when it expires, and the name of its capture or release."""

    state: PendingState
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
    metadata: Mapping[str, str]
    forced: bool = False


@dataclass(frozen=True)
class Statement:
    """A page of a statement. It is `complete` if its period has ended for good. Only a `next` of `None` ends it.

    The first page has the account's `updates` in the period. If they are truncated, `Books.updates` lists them all.
    """

    opening: Decimal
    closing: Decimal
    complete: bool
    entries: tuple[Entry, ...]
    next: str | None
    updates: tuple[TermsChange, ...] = ()
    updates_truncated: bool = False
    dates: str = "posted"
    time_zone: str = "UTC"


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


@dataclass(frozen=True)
class ChartLine:
    """A line of a chart of accounts. Its accounts `match` a pattern with at most one `*`, have a `code`, or both."""

    label: str
    type: api.AccountType
    _: KW_ONLY
    match: str | None = None
    code: int | None = None


@dataclass(frozen=True)
class Chart:
    """A chart of accounts. Transfers with its `closing_code` are closing entries."""

    lines: tuple[ChartLine, ...]
    closing_code: int | None


@dataclass(frozen=True)
class Figures:
    """The sums of a period. `opening` and `closing` are `None` in a report without balances.

    They and `change` are debits less credits for assets and expenses, and credits less debits for all else.
    If the chart has a `closing_code`, `closing_entries` count in the balances, but not in the other sums.
    """

    opening: Decimal | None
    debits: Decimal
    credits: Decimal
    change: Decimal
    closing: Decimal | None
    _: KW_ONLY
    closing_entries: Decimal | None = None


@dataclass(frozen=True)
class ReportLine(Figures):
    """A line of a report. Its label is that of the chart's line, an account code, or the start of some names."""

    label: str
    type: api.AccountType | None
    match: str | None
    code: int | None


@dataclass(frozen=True)
class Report:
    """A ledger's sums at one moment. It is `complete` if no posting can join its period.

    `totals` has `all`, and by chart also each type and `earnings`, which are income less expenses.
    """

    lines: tuple[ReportLine, ...]
    totals: Mapping[str, Figures]
    complete: bool
    dates: str
    time_zone: str


@dataclass(frozen=True)
class LedgerUpdate:
    """A change of a `setting` (`chart`, `time_zone`, or an accepted `closing`), or else a finished closing."""

    at: datetime
    by: str | None
    setting: str | None
    closed_before: datetime | None


@dataclass(frozen=True)
class ClosedPeriod:
    """A ledger's closing date and time zone. After a dry run, `preview` has the figures that would become final."""

    closed_before: datetime
    time_zone: str
    preview: Report | None


@dataclass(frozen=True)
class Range:
    """The keys and values of a `Scan`, in order. Unless `next` is `None`, a scan from there finds more."""

    items: Mapping[bytes, bytes]
    next: bytes | None


@dataclass(frozen=True)
class Snapshot:
    """The state at one moment, in the order of the request. The value of a missing key is `None`."""

    accounts: tuple[Account, ...]
    values: tuple[bytes | None, ...]
    scans: tuple[Range, ...]


class PaymentRejected(Rejected):
    """Final: no money moved. That is recorded under the name, so another attempt needs a new name.

    `receipt` has the date and the cause, but not the content of the request. `Books.get` has that, too.
    """

    def __init__(self, problem: api.Problem, receipt: Receipt) -> None:
        """Stores the record of the rejection."""
        cause = ", ".join(filter(None, [problem["code"], receipt.account, receipt.field]))
        message = f"{receipt.name} was rejected: {cause}. No money moved. Another attempt needs a new name"
        super().__init__(message, problem["code"], problem)
        self.reason, self.replayed, self.receipt = Reason(self.code), receipt.replayed, receipt


class Conflict(DrachmaError):
    """The name has the record of another request, which may have moved money. Do not just take a new name."""

    def __init__(self, name: str, problem: api.Problem, existing: Receipt | None) -> None:
        """Stores that record, if the user may see it. A batch never has it."""
        message = f"{name} belongs to another request, which may have moved money; look it up first"
        super().__init__(message, problem["code"], problem)
        self.existing = existing


class AlreadyCommitted(DrachmaError):
    """A cancel came too late, and nothing was undone. To undo a payment, release or reverse it."""
