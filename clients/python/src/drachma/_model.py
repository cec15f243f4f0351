"""Accounts, keys, transactions and lists, with their fields in wire order."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Annotated, ClassVar, Union

from ._codec import (
    I64,
    U8,
    U16,
    U32,
    U64,
    U128,
    Bare,
    Choice,
    Extended,
    Microseconds,
    Moment,
    Name,
    Names,
    Pattern,
    Record,
    SignAndMagnitude,
    Size,
    Sum,
    Tagged,
)
from ._names import is_txn_name

NodeId = U16
GroupId = U16
ReplicaId = U32
ShardId = U16
Epoch = U64
Slot = U64
AccountId = U128
TransferId = U128
SessionId = U128
ClusterId = U128
DirectoryId = U128
ProcessId = U128
Time = U64
Span = U64
Date = Annotated[datetime, Moment()]
EffectiveDate = Annotated[datetime | None, Moment(optional=True)]
Duration = Annotated[timedelta, Microseconds()]
Balance = Annotated[int, SignAndMagnitude()]
Key = Annotated[bytes, Size(1, 1_024)]
Value = Annotated[bytes, Size(0, 256 << 10)]
_NAME = "1 to 255 ASCII letters, digits and the signs {}, beginning with a letter or digit"
_HOME = ", and may end in its home: @978:alice (a ledger's number and an account), or @~42"
_ACCOUNT_NAME = re.compile(r"[A-Za-z0-9][-A-Za-z0-9_.:=@]{0,254}")
_LEDGER_NAME = re.compile(r"(?![0-9]+$)[A-Za-z0-9][-A-Za-z0-9_.:=]{0,254}")
TxnName = Annotated[str, Pattern(is_txn_name, _NAME.format("-_.:=") + _HOME)]
AccountName = Annotated[str, Pattern(_ACCOUNT_NAME.fullmatch, _NAME.format("-_.:=@"))]
LedgerName = Annotated[str, Pattern(_LEDGER_NAME.fullmatch, _NAME.format("-_.:=") + ", and not only digits")]

DEBITS_MUST_NOT_EXCEED_CREDITS = 1
CREDITS_MUST_NOT_EXCEED_DEBITS = 2
CLOSED = 4
HISTORY = 8
# For `NewAccount`: the balance has no limit. It is not sent, and `Account.flags` never has it.
NO_LIMIT = 16
Flags = Annotated[int, Sum(15)]
# Without a rule or `NO_LIMIT`, flags keep the default rule.
NewFlags = Annotated[int, Sum(15, Choice(rules=3, default=DEBITS_MUST_NOT_EXCEED_CREDITS, none=NO_LIMIT))]
Cursor = Annotated[bytes, Size(1, 128)]


@dataclass(frozen=True, slots=True)
class Nothing(Record):
    """A record without fields."""


@dataclass(frozen=True, slots=True)
class Transfer(Extended):
    """Moves an amount from one account to another, exactly once per id.

    The id belongs to the debit account: the same id with another debit account is another transfer. Only importers may
    set `effective_at`, the date for which it counts if that is not the date of its posting.
    """

    REQUIRED: ClassVar[int] = 9
    id: TransferId
    debit: AccountId
    credit: AccountId
    amount: U128
    ledger: U32
    code: U16 = 1
    user_data_128: U128 = 0
    user_data_64: U64 = 0
    user_data_32: U32 = 0
    effective_at: EffectiveDate = None

    @classmethod
    def part(
        cls,
        debit: int,
        credit: int,
        amount: int,
        *,
        ledger: int,
        code: int = 1,
        user_data_128: int = 0,
        user_data_64: int = 0,
        user_data_32: int = 0,
    ) -> Transfer:
        """A transfer in a transaction, without its own id: that is derived from the transaction's."""
        return cls(0, debit, credit, amount, ledger, code, user_data_128, user_data_64, user_data_32)


class Reason(Name):
    """The reason of a rejection, which is final."""

    EXCEEDS_CREDITS = 1
    EXCEEDS_DEBITS = 2
    NO_SUCH_ACCOUNT = 3
    SAME_ACCOUNT = 4
    ZERO_AMOUNT = 5
    LEDGER_MISMATCH = 6
    CLOSED = 7
    OVERFLOW = 8
    CONDITION = 9
    CANCELLED = 10
    ID_CONFLICT = 11
    TOO_LARGE = 12
    NOT_A_NUMBER = 13
    PENDING_NOT_FOUND = 14
    PENDING_ALREADY_POSTED = 15
    PENDING_ALREADY_VOIDED = 16
    PENDING_EXPIRED = 17
    EXCEEDS_PENDING_AMOUNT = 18
    PENDING_DIFFERENT_ACCOUNTS = 19
    LINKED_EVENT_FAILED = 20
    LINKED_EVENT_CHAIN_OPEN = 21
    EXISTS_DIFFERENT = 22
    ACCOUNTS_LIMIT = 23
    KEY_BYTES_LIMIT = 24
    NO_HISTORY = 25
    ZERO_ID = 26
    EXCEEDS_REVERSIBLE = 27
    NOT_A_HOLD = 28
    NOT_REVERSIBLE = 29
    NO_SUCH_TRANSACTION = 30
    NOT_EMPTY = 31
    OTHER = 32


class Verdict(Name):
    """It took effect."""

    COMMITTED = 0


class NotYet(Name):
    """The result of an attempt that is not final."""

    RETRY = 64
    MOVED = 65
    UNAVAILABLE = 66
    UNKNOWN = 67
    WAITING = 68
    DENIED = 69


# The outcome of an id.
Outcome = Annotated[Union[Verdict, Reason], Names()]
# The result of one attempt of a transfer or transaction.
TransferResult = Annotated[Union[Verdict, Reason, NotYet], Names()]


@dataclass(frozen=True, slots=True)
class NewAccount(Record):
    """An account to create, also as an operation of a transaction whose transfers may use it.

    Its balance never falls below zero, unless `flags` has another rule or `NO_LIMIT`, or is 0. So `flags=HISTORY` keeps
    the limit, and `flags=HISTORY | NO_LIMIT` has none.
    """

    id: AccountId
    ledger: U32
    code: U16 = 1
    flags: NewFlags = DEBITS_MUST_NOT_EXCEED_CREDITS
    user_data_128: U128 = 0
    user_data_64: U64 = 0
    user_data_32: U32 = 0


class CreateResult(Name):
    """The result of creating an account."""

    CREATED = 1
    EXISTS = 2
    EXISTS_DIFFERENT = 3
    MOVED = 4
    LIMIT = 5
    DENIED = 6


@dataclass(frozen=True, slots=True)
class Account(Record):
    """An account with its totals."""

    id: AccountId
    ledger: U32
    code: U16
    flags: Flags
    user_data_128: U128
    user_data_64: U64
    user_data_32: U32
    debits_pending: U128
    debits_posted: U128
    credits_pending: U128
    credits_posted: U128

    @property
    def balance(self) -> int:
        """Posted credits less posted debits."""
        return self.credits_posted - self.debits_posted

    @property
    def available(self) -> int:
        """The balance that remains if all pending debits are posted."""
        if self.flags & CREDITS_MUST_NOT_EXCEED_DEBITS:
            return self.balance + self.credits_pending
        return self.balance - self.debits_pending

    @property
    def held(self) -> int:
        """The pending amount by which `available` differs from the balance."""
        return abs(self.balance - self.available)


@dataclass(frozen=True, slots=True)
class _KeyIs(Record):
    """A key, and a value or none."""

    key: Key
    value: Value | None


class Is(_KeyIs):
    """The key has this value; without a value, it does not exist."""

    __slots__ = ()


class IsNot(_KeyIs):
    """The key has another value, or none; without a value, it exists."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class _BalanceIs(Record):
    """An account, and a balance."""

    account: AccountId
    balance: Balance


class AtLeast(_BalanceIs):
    """The account's balance is at least this."""

    __slots__ = ()


class AtMost(_BalanceIs):
    """The account's balance is at most this."""

    __slots__ = ()


class AvailableAtLeast(_BalanceIs):
    """The account's available amount, which counts holds, is at least this."""

    __slots__ = ()


class AvailableAtMost(_BalanceIs):
    """The account's available amount is at most this."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class _HeldIs(Record):
    """An account, and an amount."""

    account: AccountId
    amount: U128


class HeldAtLeast(_HeldIs):
    """The account's held amount is at least this."""

    __slots__ = ()


class HeldAtMost(_HeldIs):
    """The account's held amount is at most this."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class NoHolds(Bare):
    """The account has no open pending transfer, in either direction."""

    account: AccountId


@dataclass(frozen=True, slots=True)
class HasCommitted(Bare):
    """The transaction with this name has committed."""

    name: TxnName


@dataclass(frozen=True, slots=True)
class Never(Bare):
    """Rejects a named transaction with this reason."""

    reason: Reason


OnAccount = AtLeast | AtMost | AvailableAtLeast | AvailableAtMost | HeldAtLeast | HeldAtMost | NoHolds
Condition = Annotated[
    Union[Is, IsNot, OnAccount, HasCommitted, Never],
    Tagged(
        {
            1: Is,
            2: IsNot,
            3: AtLeast,
            4: AtMost,
            5: AvailableAtLeast,
            6: AvailableAtMost,
            7: HeldAtLeast,
            8: HeldAtMost,
            9: NoHolds,
            10: HasCommitted,
            11: Never,
        }
    ),
]


@dataclass(frozen=True, slots=True)
class _KeyValue(Record):
    """A key and a value."""

    key: Key
    value: Value


class Put(_KeyValue):
    """Sets a key."""

    __slots__ = ()


class Append(_KeyValue):
    """Appends to a value."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class _OneKey(Bare):
    """A key."""

    key: Key


class Delete(_OneKey):
    """Deletes a key."""

    __slots__ = ()


class Get(_OneKey):
    """Reads a key."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Add(Record):
    """Adds to a value that is a decimal number."""

    key: Key
    delta: I64


@dataclass(frozen=True, slots=True)
class Swap(Record):
    """Swaps the values of two keys."""

    left: Key
    right: Key


@dataclass(frozen=True, slots=True)
class Scan(Record):
    """Reads the keys of one part, from one of them up to another, exclusive."""

    from_: Key
    to: Key | None = None
    limit: U32 = 1024


@dataclass(frozen=True, slots=True)
class _OneAccount(Bare):
    """An account."""

    account: AccountId


class Read(_OneAccount):
    """Reads an account."""

    __slots__ = ()


class Close(_OneAccount):
    """Closes an account: it accepts no more transfers."""

    __slots__ = ()


class Open(_OneAccount):
    """Reopens a closed account."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Pend(Record):
    """Reserves the amount of a transfer, until the timeout if there is one."""

    transfer: Transfer
    timeout: Duration | None = None


@dataclass(frozen=True, slots=True)
class Post(Record):
    """Posts a pending transfer, or `amount` of it; the rest is released.

    Code and user data default to those of the pending transfer.
    """

    id: TransferId
    pending: TransferId
    debit: AccountId
    credit: AccountId
    amount: U128 | None = None
    code: U16 | None = None
    user_data_128: U128 | None = None
    user_data_64: U64 | None = None
    user_data_32: U32 | None = None


@dataclass(frozen=True, slots=True)
class Void(Record):
    """Releases a pending transfer."""

    id: TransferId
    pending: TransferId
    debit: AccountId
    credit: AccountId


class OfAccount(_OneAccount):
    """The posted transfers of an account."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class OfCode(Bare):
    """The posted transfers with this code."""

    code: U16


@dataclass(frozen=True, slots=True)
class OfUserData128(Bare):
    """The posted transfers with these 128 bits of user data."""

    data: U128


@dataclass(frozen=True, slots=True)
class OfUserData64(Bare):
    """The posted transfers with these 64 bits of user data."""

    data: U64


@dataclass(frozen=True, slots=True)
class OfUserData32(Bare):
    """The posted transfers with these 32 bits of user data."""

    data: U32


class OfPending(_OneAccount):
    """An account's pending transfers, ended or not."""

    __slots__ = ()


class OfBalances(_OneAccount):
    """An account's balances after each change, if it was created with `HISTORY`."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class OfId(Bare):
    """A group's records of an id, under any account."""

    id: TransferId


@dataclass(frozen=True, slots=True)
class Filter(Record):
    """The posted transfers that satisfy all given conditions; a list needs one other than `ledger`."""

    account: AccountId | None = None
    ledger: U32 | None = None
    code: U16 | None = None
    user_data_128: U128 = 0
    user_data_64: U64 = 0
    user_data_32: U32 = 0


class EffectiveFilter(Filter):
    """As `Filter`, but `since` and `until` select by effective date."""

    __slots__ = ()


class Dated(Name):
    """The date by which a list selects."""

    POSTED = 1
    EFFECTIVE = 2


@dataclass(frozen=True, slots=True)
class OfEntries(Record):
    """The entries of an account's statement."""

    account: AccountId
    dated: Dated


class OfBalanceAt(OfEntries):
    """An account's totals before `until`: the only row of the last page."""

    __slots__ = ()


class OfOpen(_OneAccount):
    """An account's open pending transfers."""

    __slots__ = ()


class OfPendingWith(OfUserData128):
    """The pending transfers with these 128 bits of user data."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class OfAccounts(Record):
    """The accounts of a ledger, or those with a code."""

    ledger: U32
    code: U16 | None


@dataclass(frozen=True, slots=True)
class OfLedgers(Record):
    """The definitions of ledgers."""


ByAccount = OfAccount | OfPending | OfBalances | OfEntries | OfOpen
ListOf = Annotated[
    Union[ByAccount, OfCode, OfUserData128, OfUserData64, OfUserData32, OfId, Filter, OfAccounts, OfLedgers],
    Tagged(
        {
            1: OfAccount,
            2: OfCode,
            3: OfUserData128,
            4: OfUserData64,
            5: OfUserData32,
            6: OfPending,
            7: OfBalances,
            8: OfId,
            9: Filter,
            10: OfEntries,
            11: OfBalanceAt,
            12: OfOpen,
            13: OfPendingWith,
            14: OfAccounts,
            15: OfLedgers,
            16: EffectiveFilter,
        }
    ),
]


@dataclass(frozen=True, slots=True)
class List(Record):
    """Reads a page of a list, with dates from `since` up to `until`, exclusive."""

    of: ListOf
    newest: bool = False
    since: Date | None = None
    until: Date | None = None
    from_: Cursor | None = None
    limit: U32 = 1024


@dataclass(frozen=True, slots=True)
class TxnId(Record):
    """The identity of a transfer or transaction."""

    id: TransferId
    first: AccountId


@dataclass(frozen=True, slots=True)
class _OneTxn(Bare):
    """An identity."""

    txn: TxnId

    @property
    def account(self) -> int:
        """The account whose group has the row."""
        return self.txn.first


class ReadRecord(_OneTxn):
    """Reads the record of a name."""

    __slots__ = ()


class ReadHold(_OneTxn):
    """Reads a pending transfer, open or ended."""

    __slots__ = ()


class ReadOutcome(_OneTxn):
    """Reads the outcome of an id."""

    __slots__ = ()


class ReadLabel(_OneAccount):
    """Reads the label with which an account was created."""

    __slots__ = ()


# Reads of the history, which only queries may contain.
ReadRow = ReadRecord | ReadLabel | ReadHold | ReadOutcome
Operation = Annotated[
    Union[
        Transfer,
        Put,
        Delete,
        Append,
        Add,
        Swap,
        Get,
        Scan,
        Read,
        Pend,
        Post,
        Void,
        Close,
        Open,
        List,
        NewAccount,
        ReadRow,
    ],
    Tagged(
        {
            1: Transfer,
            2: Put,
            3: Delete,
            4: Append,
            5: Add,
            6: Swap,
            7: Get,
            8: Scan,
            9: Read,
            10: Pend,
            11: Post,
            12: Void,
            13: Close,
            14: Open,
            15: List,
            16: NewAccount,
            17: ReadRecord,
            18: ReadLabel,
            19: ReadHold,
            20: ReadOutcome,
        }
    ),
]


@dataclass(frozen=True, slots=True)
class AccountLabel(Record):
    """The name from which an account's number is derived."""

    ledger: U32
    name: AccountName


@dataclass(frozen=True, slots=True)
class LedgerDefinition(Record):
    """The name of a ledger, and its digits after the point."""

    name: LedgerName
    number: U32
    scale: U8


Label = Annotated[Union[AccountLabel, LedgerDefinition], Tagged({1: AccountLabel, 2: LedgerDefinition})]


@dataclass(frozen=True, slots=True)
class Naming(Record):
    """The name of a transaction, its declared ledgers, and a note for its record."""

    name: TxnName
    ledgers: tuple[U32, ...]
    note: bytes


@dataclass(frozen=True, slots=True)
class Transaction(Extended):
    """Conditions and operations that take effect together, or not at all."""

    REQUIRED: ClassVar[int] = 3
    id: TransferId
    conditions: tuple[Condition, ...]
    operations: tuple[Operation, ...]
    labels: tuple[Label, ...] = ()
    naming: Naming | None = None


class BlameAccount(_OneAccount):
    """A rejection is due to this account."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class BlameCondition(Bare):
    """A rejection is due to the condition with this index."""

    index: U32


@dataclass(frozen=True, slots=True)
class BlameOperation(Bare):
    """A rejection is due to the operation with this index."""

    index: U32


Blame = Annotated[
    Union[BlameAccount, BlameCondition, BlameOperation], Tagged({1: BlameAccount, 2: BlameCondition, 3: BlameOperation})
]


@dataclass(frozen=True, slots=True)
class Decision(Record):
    """The outcome of a name, the cause of a rejection, and the date."""

    outcome: Outcome
    blame: Blame | None
    at: Date


@dataclass(frozen=True, slots=True)
class Indexed(Record):
    """An operation with its index in its transaction."""

    index: U32
    operation: Operation


@dataclass(frozen=True, slots=True)
class NameRecord(Record):
    """What is stored under a name, for commits and rejections alike."""

    name: TxnName
    decision: Decision
    ledgers: tuple[U32, ...] = ()
    operations: tuple[Indexed, ...] = ()
    labels: tuple[Label, ...] = ()
    note: bytes = b""


@dataclass(frozen=True, slots=True)
class Absent(Record):
    """The name has no outcome yet, or the user may not use it."""


@dataclass(frozen=True, slots=True)
class Hidden(Record):
    """The name has an outcome, but the user may not read all of its ledgers."""


@dataclass(frozen=True, slots=True)
class Shown(Record):
    """A record; and for operators, its user."""

    record: NameRecord
    by: str | None


RecordReply = Annotated[Union[Absent, Hidden, Shown], Tagged({1: Absent, 2: Hidden, 3: Shown})]


@dataclass(frozen=True, slots=True)
class Row(Record):
    """A key and its value."""

    key: Key
    value: Value


@dataclass(frozen=True, slots=True)
class Rows(Record):
    """The result of a scan, and where the next one starts."""

    rows: tuple[Row, ...]
    next: Key | None


@dataclass(frozen=True, slots=True)
class Got(Bare):
    """The value of a key."""

    value: Value | None


@dataclass(frozen=True, slots=True)
class Added(Bare):
    """The new number after an addition."""

    number: I64


@dataclass(frozen=True, slots=True)
class Length(Bare):
    """The new length after an append."""

    length: U64


@dataclass(frozen=True, slots=True)
class Swapped(Record):
    """The previous values of the two keys of a swap."""

    left: Value | None
    right: Value | None


class Sides(Name):
    """Which sides of a transfer a group has."""

    DEBIT = 1
    CREDIT = 2
    BOTH = 3


@dataclass(frozen=True, slots=True)
class Posted(Record):
    """A posted transfer, with its date and the transaction that posted it, if any."""

    transfer: Transfer
    sides: Sides
    posted_at: Date
    transaction: TxnId | None


class PendingState(Name):
    """The state of a pending transfer."""

    OPEN = 1
    POSTED = 2
    VOIDED = 3
    EXPIRED = 4


@dataclass(frozen=True, slots=True)
class PendingTransfer(Record):
    """A pending transfer, ended or not."""

    transfer: Transfer
    sides: Sides
    made_at: Date
    timeout: Duration | None
    expires_at: Date | None
    state: PendingState
    ended_at: Date | None
    posted: U128
    begun_by: TxnId
    ended_by: TxnId | None


@dataclass(frozen=True, slots=True)
class BalancesAt(Record):
    """An account's totals after a change."""

    account: AccountId
    transfer: TransferId
    at: Date
    debits_pending: U128
    debits_posted: U128
    credits_pending: U128
    credits_posted: U128

    @property
    def balance(self) -> int:
        """Posted credits less posted debits."""
        return self.credits_posted - self.debits_posted


@dataclass(frozen=True, slots=True)
class Recorded(Extended):
    """The outcome of an id, with the transfer that was posted or reserved under it.

    `state` is the present state of a pending transfer. A transaction has one record per transfer that it posted.
    """

    REQUIRED: ClassVar[int] = 5
    txn: TxnId
    outcome: Outcome
    at: Date
    transfer: Transfer | None
    state: PendingState | None
    # The cause of a rejection.
    blame: Blame | None = None
    # The transaction that contains the id.
    transaction: TxnId | None = None


@dataclass(frozen=True, slots=True)
class Entry(Record):
    """A posted transfer in an account's statement, with the totals after it."""

    at: Date
    effective_at: EffectiveDate
    transfer: TransferId
    transaction: TxnId | None
    other: AccountId
    is_debit: bool
    amount: U128
    code: U16
    debits_posted: U128
    credits_posted: U128


@dataclass(frozen=True, slots=True)
class Labelled(Record):
    """An account with its label."""

    account: Account
    label: Label | None


@dataclass(frozen=True, slots=True)
class EntryRows(Bare):
    """Rows of a statement."""

    rows: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class AccountRows(Bare):
    """Rows of accounts."""

    rows: tuple[Labelled, ...]


@dataclass(frozen=True, slots=True)
class LedgerRows(Bare):
    """Rows of ledgers."""

    rows: tuple[LedgerDefinition, ...]


@dataclass(frozen=True, slots=True)
class PostedRows(Bare):
    """Rows of posted transfers."""

    rows: tuple[Posted, ...]


@dataclass(frozen=True, slots=True)
class PendingRows(Bare):
    """Rows of pending transfers."""

    rows: tuple[PendingTransfer, ...]


@dataclass(frozen=True, slots=True)
class BalanceRows(Bare):
    """Rows of balances."""

    rows: tuple[BalancesAt, ...]


@dataclass(frozen=True, slots=True)
class RecordedRows(Bare):
    """Rows of an id."""

    rows: tuple[Recorded, ...]


ListedRows = Annotated[
    Union[PostedRows, PendingRows, BalanceRows, RecordedRows, EntryRows, AccountRows, LedgerRows],
    Tagged(
        {1: PostedRows, 2: PendingRows, 3: BalanceRows, 4: RecordedRows, 5: EntryRows, 6: AccountRows, 7: LedgerRows}
    ),
]


@dataclass(frozen=True, slots=True)
class Listed(Record):
    """A page of a list, and where the next one starts."""

    rows: ListedRows
    next: Cursor | None
    # For operators: the user of each transfer. Empty for other users, and if no row has a user.
    by: tuple[str | None, ...] = ()


@dataclass(frozen=True, slots=True)
class GotRecord(Bare):
    """The reply to `ReadRecord`."""

    row: RecordReply


@dataclass(frozen=True, slots=True)
class GotLabel(Bare):
    """The reply to `ReadLabel`."""

    row: Label | None


@dataclass(frozen=True, slots=True)
class GotHold(Bare):
    """The reply to `ReadHold`."""

    row: PendingTransfer | None


@dataclass(frozen=True, slots=True)
class GotOutcome(Bare):
    """The reply to `ReadOutcome`."""

    row: Recorded | None


@dataclass(frozen=True, slots=True)
class Later(Record):
    """The read did not fit the query's budget: ask for it again."""


GotRow = GotRecord | GotLabel | GotHold | GotOutcome
Reply = Annotated[
    Union[Nothing, Got, Account, Rows, Added, Length, Swapped, Listed, GotRow, Later],
    Tagged(
        {
            1: Nothing,
            2: Got,
            3: Account,
            4: Rows,
            5: Added,
            6: Length,
            7: Swapped,
            8: Listed,
            9: GotRecord,
            10: GotLabel,
            11: GotHold,
            12: GotOutcome,
            13: Later,
        }
    ),
]
