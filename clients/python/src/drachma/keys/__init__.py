"""Keys with revisions and expiry, their transactions, lists, watches and locks.

    keys = client.keys
    keys.put("config/colour", "blue")
    visits = keys.add("visits", 1)
    with keys.lock("locks/payout", ttl=10) as lock:
        client.books.pay("payout-1", legs, conditions=[lock.condition])

Keys and values are bytes; a `str` stands for its UTF-8. `Keys` has all calls for asyncio, and `BlockingKeys` the same
without it.
"""

from ._keys import BlockingKeys, Keys
from ._lock import AsyncLock, Lock
from ._types import Change, Commit, ConditionFailed, Entry, ResultLost, View
from ._watch import AsyncWatch, Watch

__all__ = [
    "AsyncLock",
    "AsyncWatch",
    "BlockingKeys",
    "Change",
    "Commit",
    "ConditionFailed",
    "Entry",
    "Keys",
    "Lock",
    "ResultLost",
    "View",
    "Watch",
]
