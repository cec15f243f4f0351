"""A client of Drachma, a sharded, replicated ledger and key-value store.

    with drachma.Client("http://127.0.0.1:7100", token) as client:
        client.books.pay("order-1", [Leg("EUR", "alice", "bob", "2.50")])

`AsyncClient` has the same calls for asyncio. `drachma.books` has the types of payments and reports, `drachma.keys`
those of keys and locks, `drachma.events` those of events, and `drachma.changes` those of the change stream.
"""

from ._client import AsyncClient, Client
from ._errors import Denied, DrachmaError, InvalidRequest, NotFinal, Reason, Rejected, Unavailable, Unknown
from .books._types import Add, Append, Delete, HasRevision, Is, IsNot, PendingState, Put, Scan, Swap, Verdict

__all__ = [
    "Add",
    "Append",
    "AsyncClient",
    "Client",
    "Delete",
    "Denied",
    "DrachmaError",
    "HasRevision",
    "InvalidRequest",
    "Is",
    "IsNot",
    "NotFinal",
    "PendingState",
    "Put",
    "Reason",
    "Rejected",
    "Scan",
    "Swap",
    "Unavailable",
    "Unknown",
    "Verdict",
]
