"""The calls on keys."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from .._errors import DrachmaError
from .._io import Blocking, blocking, iterating, run
from .._transport import Timeout, Transport
from ..books._types import Add, Append, Data, Delete, Duration, HasRevision, Is, IsNot, Put, Swap
from . import _requests as requests
from ._lock import AsyncLock, Lock, acquire
from ._requests import Unset
from ._types import Commit, Entry, ResultLost
from ._watch import AsyncWatch, Watch


class Keys:
    """The calls of `AsyncClient.keys`.

    A write takes effect at most once, however often the client retries it. To repeat one yourself after
    `drachma.NotFinal`, give both calls the same `idempotency_key`, which has the form of a payment's name. Every call
    may also raise `Refused` and `drachma.Denied`. In a list or a watch, `timeout` applies to each page.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def get(self, key: Data, timeout: Timeout = None) -> Entry | None:
        """A key's entry, linearizably, or `None` if it does not exist."""
        return await requests.read(self._transport, key, timeout)

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        if_revision: int | Unset = Unset.UNSET,
        if_absent: bool = False,
        idempotency_key: str | None = None,
        timeout: Timeout = None,
    ) -> int:
        """Sets a key, and returns its new revision. It expires after `ttl` seconds; without one, never.

        Raises `ConditionFailed` if the key does not have `if_revision`, or exists despite `if_absent`. `None` and 0
        are refused as revisions.
        """
        headers = requests.precondition(if_revision, if_absent) | requests.once(idempotency_key)
        return await requests.put(self._transport, key, value, ttl, headers, timeout)

    async def delete(
        self,
        key: Data,
        *,
        if_revision: int | Unset = Unset.UNSET,
        idempotency_key: str | None = None,
        timeout: Timeout = None,
    ) -> bool:
        """Deletes a key, and returns whether it existed. Raises `ConditionFailed` if it lacks `if_revision`."""
        headers = requests.precondition(if_revision) | requests.once(idempotency_key)
        return await self._transport.send(requests.delete(key, headers), timeout)

    async def add(
        self, key: Data, delta: int = 1, *, idempotency_key: str | None = None, timeout: Timeout = None
    ) -> int:
        """Adds to the 64-bit number in a key, and returns the sum. A missing key counts as 0.

        Raises `drachma.Rejected` with `not_a_number` or `overflow`. Raises `ResultLost` if it has added, but the
        response was lost and the key has been written again since.
        """
        commit = await self.transact(writes=[Add(key, delta)], idempotency_key=idempotency_key, timeout=timeout)
        if commit.results and commit.results[0] is not None:
            return commit.results[0]
        with suppress(DrachmaError):
            entry = await self.get(key, timeout)
            if entry and entry.revision == commit.revision:
                return int(entry.value)
        raise ResultLost(f"{delta} was added to {key!r:.80}, but the sum is lost. Do not add it again", "result_lost")

    async def transact(
        self,
        *,
        conditions: Sequence[Is | IsNot | HasRevision] = (),
        writes: Sequence[Put | Append | Add | Delete | Swap] = (),
        reads: Sequence[Data] = (),
        idempotency_key: str | None = None,
        timeout: Timeout = None,
    ) -> Commit:
        """Checks, reads and then writes up to 100 keys each, atomically.

        Raises `ConditionFailed`, or another `drachma.Rejected` as `add` does. Nothing is written then.
        """
        return await self._transport.send(requests.transaction(conditions, writes, reads, idempotency_key), timeout)

    async def list(self, prefix: Data = "", timeout: Timeout = None) -> AsyncIterator[Entry]:
        """The keys with a prefix that the user may read, sorted by bytes. They are not one snapshot."""
        async for page in requests.pages(self._transport, prefix, timeout):
            for row in page.rows:
                if row.change.entry:
                    yield row.change.entry

    def watch(self, prefix: Data = "", timeout: Timeout = None) -> AsyncWatch:
        """Yields a `View` of the keys with a prefix at once, and another whenever they have changed.

        It keeps them in memory. If it falls too far behind, it lists them again, and reports the differences as
        changes, including the keys that have vanished. `timeout` must be at least 2.
        """
        return AsyncWatch(self._transport, prefix, timeout)

    async def lock(self, key: Data, *, ttl: Duration, holder: str = "", wait: float = math.inf) -> AsyncLock:
        """Acquires a lock, which renews itself. If this process dies, the lock is free after `ttl` seconds.

        While it is taken, this waits for up to `wait` seconds, and then raises `ConditionFailed`. Contenders get it in
        no particular order. The key's value is `holder`, a space and a random id, so others can read who has it.

        After `drachma.NotFinal`, or if the call is cancelled, the lock may stay taken for its `ttl`.
        """
        return await acquire(self._transport, key, ttl, holder, wait)


class BlockingKeys(Blocking):
    """The calls of `Client.keys`: those of `Keys`, without `await`."""

    _inner: Keys

    get = blocking(Keys.get)
    put = blocking(Keys.put)
    delete = blocking(Keys.delete)
    add = blocking(Keys.add)
    transact = blocking(Keys.transact)
    list = iterating(Keys.list)

    def watch(self, prefix: Data = "", timeout: Timeout = None) -> Watch:
        """As `Keys.watch`."""
        return Watch(self._inner.watch(prefix, timeout))

    def lock(self, key: Data, *, ttl: Duration, holder: str = "", wait: float = math.inf) -> Lock:
        """As `Keys.lock`."""
        return Lock(run(self._inner.lock(key, ttl=ttl, holder=holder, wait=wait)))
