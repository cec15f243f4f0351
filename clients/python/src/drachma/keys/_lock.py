"""A lock: a key with a ttl, whose value is unique to one acquisition."""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from .._errors import DrachmaError, NotFinal, Reason, Refused
from .._io import Blocking, Signal, blocking, run
from .._transport import LONGEST_TIMEOUT, Timeout, Transport, seconds_of
from ..books import _requests as parts
from ..books._types import Data, Duration, Is
from . import _requests as requests
from ._types import ConditionFailed

if TYPE_CHECKING:
    from typing_extensions import Self

# The bounds of the time for a contender's poll, in seconds. A node needs two for a poll that finds nothing.
_SHORTEST_POLL, _LONGEST_POLL = 2, 6
# Keeps a call that fails at once from being repeated in a tight loop.
_PAUSE = 0.1
_ADVICE = "The lock may stay taken for its ttl."


class AsyncLock:
    """A lock that was acquired. It renews itself until it is released or lost. `async with` releases it.

    - `token` is the fencing token: every later holder has a greater one.
    - `condition` lets a payment or transaction commit only while this acquisition has the lock. Renewals keep it true.
    """

    def __init__(self, transport: Transport, key: bytes, value: bytes, ttl: float, token: int, began: float) -> None:
        self.token, self.condition = token, Is(key, value)
        self._transport, self._key, self._value, self._ttl, self._revision = transport, key, value, ttl, token
        # When the last confirmed write was sent. The key lives for at least the ttl from then.
        self._renewed = began
        self._has_ended = False
        self._waiters: set[Signal] = set()

    @property
    def is_held(self) -> bool:
        """False once it is released, taken away, or not renewed in time. Only `condition` and `token` are proof."""
        if self._time_left() <= 0:
            self._end()
        return not self._has_ended

    async def wait_lost(self, seconds: float = math.inf) -> bool:
        """Waits until the lock is no longer held, but at most this long. Returns whether it is lost or released."""
        deadline = time.monotonic() + seconds
        while not self._has_ended and (left := min(deadline - time.monotonic(), self._time_left())) > 0:
            signal = self._transport.io.signal()
            self._waiters.add(signal)
            try:
                # Another thread may have ended it before the signal was added.
                if not self._has_ended:
                    await signal.wait(min(left, LONGEST_TIMEOUT))
            finally:
                self._waiters.discard(signal)
        return not self.is_held

    async def release(self, timeout: Timeout = None) -> None:
        """Stops renewing, and deletes the key unless it has another holder. After `NotFinal`, the key expires."""
        self._end()
        seconds = seconds_of(timeout, self._transport.timeout)
        while True:
            try:
                await self._transport.send(requests.delete(self._key, self._if_unchanged()), seconds)
                return
            except DrachmaError as error:
                if not await self._catch_up(error, seconds):
                    return

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        # The key expires anyway, and a caller would take this error for that of a payment in the block.
        with suppress(NotFinal):
            await self.release(min(max(self._ttl, 1), self._transport.timeout))

    async def _start(self) -> bool:
        """Begins to renew the lock. False means that it has already ended."""
        acquired = self._renewed
        # A late response may be the replay of a put whose key has expired since.
        if time.monotonic() - acquired > self._ttl / 3:
            while self._renewed == acquired:
                if not await self._renew(lambda: self._transport.timeout):
                    return False
        self._keeper = self._transport.io.spawn(self._keep())
        return True

    async def _keep(self) -> None:
        try:
            while not await self.wait_lost(self._renewed + self._ttl / 3 - time.monotonic()):
                try:
                    if not await self._renew(self._time_for_call):
                        return
                except NotFinal:
                    await self.wait_lost(min(_PAUSE, self._ttl / 10))
        except DrachmaError:
            # The user has lost the right to the key, or the client is closed.
            pass
        finally:
            self._end()

    async def _renew(self, time_for_call: Callable[[], float]) -> bool:
        """Makes one try. False means that the key is gone, or has another holder."""
        began = time.monotonic()
        try:
            headers, timeout = self._if_unchanged(), time_for_call()
            self._revision = await requests.put(self._transport, self._key, self._value, self._ttl, headers, timeout)
        except DrachmaError as error:
            return await self._catch_up(error, time_for_call())
        self._renewed = began
        return True

    async def _catch_up(self, error: DrachmaError, timeout: float) -> bool:
        """After a failed condition, whether the key is still this lock's. Raises any other error.

        A renewal whose response was lost has changed the revision, so only the value tells.
        """
        if error.code != "precondition_failed":
            raise error
        entry = await requests.read(self._transport, self._key, timeout)
        if entry is None or entry.value != self._value:
            return False
        self._revision = entry.revision
        return True

    def _if_unchanged(self) -> dict[str, str]:
        """Without an idempotency key, such a write leaves no history. It cannot commit twice."""
        return requests.precondition(self._revision)

    def _time_left(self) -> float:
        return self._renewed + self._ttl - time.monotonic()

    def _time_for_call(self) -> float:
        """A node that hangs must leave time to try another one."""
        return max(min(self._ttl / 3, self._time_left()), 0.001)

    def _end(self) -> None:
        self._has_ended = True
        for signal in self._waiters.copy():
            signal.set()


class Lock(Blocking):
    """As `AsyncLock`, without `await`. A thread renews it, and `with` releases it."""

    _inner: AsyncLock

    def __init__(self, inner: AsyncLock) -> None:
        super().__init__(inner)
        self.token, self.condition = inner.token, inner.condition

    @property
    def is_held(self) -> bool:
        """As `AsyncLock.is_held`."""
        return self._inner.is_held

    wait_lost = blocking(AsyncLock.wait_lost)
    release = blocking(AsyncLock.release)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        run(self._inner.__aexit__())


async def acquire(transport: Transport, key: Data, ttl: Duration, holder: str, wait: float) -> AsyncLock:
    key, seconds, deadline = parts.as_bytes(key, "key"), parts.seconds(ttl, "ttl"), time.monotonic() + wait
    value = parts.as_bytes(f"{holder} {uuid.uuid4()}".lstrip(), "holder")
    while True:
        # Each try needs its own idempotency key, or it would get the rejection of the first.
        headers = requests.precondition(if_absent=True) | requests.once(None)
        began = time.monotonic()
        try:
            token = await requests.put(transport, key, value, seconds, headers, None, advice=_ADVICE)
            lock = AsyncLock(transport, key, value, seconds, token, began)
            if await lock._start():
                return lock
            raise _ended_early()
        except ConditionFailed:
            if not await _await_absence(transport, key, deadline):
                raise


def _ended_early() -> ConditionFailed:
    error = ConditionFailed("The lock had ended when its acquisition was confirmed", "precondition_failed")
    error.reason, error.replayed = Reason.CONDITION, False
    return error


async def _await_absence(transport: Transport, key: bytes, deadline: float) -> bool:
    """Only reads, since every rejected put stays in the history. False means that the deadline came first."""
    cursor = None
    while (left := deadline - time.monotonic()) > 0:
        try:
            entry = await requests.read(transport, key, min(left, transport.timeout))
            if entry is None:
                return True
            # Any group that is down delays a watch, so the key is also read again when it is due to expire.
            lifetime = entry.expires_at.timestamp() - time.time() if entry.expires_at else math.inf
            seconds = min(max(lifetime, _SHORTEST_POLL), _LONGEST_POLL, max(deadline - time.monotonic(), 0.001))
            # The first poll only fetches a cursor: the key may have vanished since it was read.
            request = requests.changes(key, cursor or "now", waits=cursor is not None)
            cursor = (await transport.send(request, seconds)).watch
        except NotFinal:
            await transport.io.signal().wait(_PAUSE)
        except Refused as error:
            if error.code != "watch_expired":
                raise
            cursor = None
    return False
