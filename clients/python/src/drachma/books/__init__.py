"""Ledgers, accounts and payments by name, with decimal amounts.

    books = client.books
    books.define("EUR", scale=2)
    books.create("EUR", "bank", rule="none")
    books.create("EUR", "customer:alice")
    books.pay("deposit-1", [Leg("EUR", "bank", "customer:alice", "100.00")])

The name of a payment is unique in the cluster, and never expires. The same request under it gets the same receipt,
through any client and through HTTP. So take the name from your own data, and repeat the call until it returns, or
raises `PaymentRejected`. `Books` has all calls for asyncio, and `BlockingBooks` the same without it.
"""

from .._errors import Refused
from ._books import BlockingBooks, Books
from ._requests import with_home
from ._types import (
    Account,
    AlreadyCommitted,
    Bound,
    Chart,
    ChartLine,
    ClosedPeriod,
    Conflict,
    Create,
    Details,
    Entry,
    Figures,
    HasCommitted,
    Hold,
    HoldState,
    Ledger,
    LedgerUpdate,
    Leg,
    Line,
    OpenHold,
    Payment,
    PaymentRejected,
    Range,
    Receipt,
    Report,
    ReportLine,
    Snapshot,
    Statement,
    Sums,
    Terms,
    TermsChange,
    TransactionPage,
    TrialBalance,
    Update,
)

__all__ = [
    "Account",
    "AlreadyCommitted",
    "BlockingBooks",
    "Books",
    "Bound",
    "Chart",
    "ChartLine",
    "ClosedPeriod",
    "Conflict",
    "Create",
    "Details",
    "Entry",
    "Figures",
    "HasCommitted",
    "Hold",
    "HoldState",
    "Ledger",
    "LedgerUpdate",
    "Leg",
    "Line",
    "OpenHold",
    "Payment",
    "PaymentRejected",
    "Range",
    "Receipt",
    "Refused",
    "Report",
    "ReportLine",
    "Snapshot",
    "Statement",
    "Sums",
    "Terms",
    "TermsChange",
    "TransactionPage",
    "TrialBalance",
    "Update",
    "with_home",
]
