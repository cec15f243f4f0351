"""Accounts, keys, transactions and lists, with their fields in wire order."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Annotated, Union

from ._codec import (
    I64,
    U16,
    U32,
    U64,
    U128,
    Bare,
    Choice,
    Microseconds,
    Moment,
    Name,
    Names,
    Record,
    SignAndMagnitude,
    Size,
    Sum,
    Tagged,
)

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
Duration = Annotated[timedelta, Microseconds()]
Balance = Annotated[int, SignAndMagnitude()]
Key = Annotated[bytes, Size(1, 1_024)]
Value = Annotated[bytes, Size(0, 256 << 10)]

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
class Transfer(Record):
    """Moves an amount from one account to another, exactly once per id.

    The id belongs to the debit account: the same id with another debit account is another transfer.
    """

    id: TransferId
    debit: AccountId
    credit: AccountId
    amount: U128
    ledger: U32
    code: U16 = 1
    user_data_128: U128 = 0
    user_data_64: U64 = 0
    user_data_32: U32 = 0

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


Condition = Annotated[
    Union[Is, IsNot, AtLeast, AtMost],
    Tagged({1: Is, 2: IsNot, 3: AtLeast, 4: AtMost}),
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


ListOf = Annotated[
    Union[OfAccount, OfCode, OfUserData128, OfUserData64, OfUserData32, OfPending, OfBalances, OfId, Filter],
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


Operation = Annotated[
    Union[Transfer, Put, Delete, Append, Add, Swap, Get, Scan, Read, Pend, Post, Void, Close, Open, List, NewAccount],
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
        }
    ),
]


@dataclass(frozen=True, slots=True)
class Transaction(Record):
    """Conditions and operations that take effect together, or not at all."""

    id: TransferId
    conditions: tuple[Condition, ...]
    operations: tuple[Operation, ...]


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
class TxnId(Record):
    """The identity of a transfer or transaction."""

    id: TransferId
    first: AccountId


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
class Recorded(Record):
    """The outcome of an id, with the transfer that was posted or reserved under it.

    `state` is the present state of a pending transfer. A transaction has one record per transfer that it posted.
    """

    txn: TxnId
    outcome: Outcome
    at: Date
    transfer: Transfer | None
    state: PendingState | None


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
    Union[PostedRows, PendingRows, BalanceRows, RecordedRows],
    Tagged({1: PostedRows, 2: PendingRows, 3: BalanceRows, 4: RecordedRows}),
]


@dataclass(frozen=True, slots=True)
class Listed(Record):
    """A page of a list, and where the next one starts."""

    rows: ListedRows
    next: Cursor | None
    # For operators: the user of each transfer. Empty for other users, and if no row has a user.
    by: tuple[str | None, ...] = ()


Reply = Annotated[
    Union[Nothing, Got, Account, Rows, Added, Length, Swapped, Listed],
    Tagged({1: Nothing, 2: Got, 3: Account, 4: Rows, 5: Added, 6: Length, 7: Swapped, 8: Listed}),
]
