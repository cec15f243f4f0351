"""Bounds the attempts in flight, and lets all calls share one back-off.

Every attempt needs a slot. A failed attempt closes its slot, and one timer reopens slots one by one. So an outage
costs one attempt per slot and then one per pause, however many calls wait. Every answer reopens a slot too, so
afterwards the concurrency doubles with each round trip.
"""

from __future__ import annotations

import random
import threading
import time
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Literal

from ._io import Io, Signal, Timer

FIRST_PAUSE, LONGEST_PAUSE = 0.05, 2.0

# How an attempt has ended: with a final answer, without one, or so that it says nothing about the node.
End = Literal["answered", "failed", "neutral"]


@dataclass
class Pool:
    """The slots for one kind of attempt, and the calls that wait for them."""

    size: int
    busy: int = 0
    closed: int = 0
    waiting: OrderedDict[Signal, None] = field(default_factory=OrderedDict)
    is_turn_of_newest: bool = False

    @property
    def free(self) -> int:
        return self.size - self.busy - self.closed

    def grant(self) -> None:
        """Serves the oldest and the newest call by turns: none starves, and a new one does not wait for a backlog."""
        while self.waiting and self.free:
            self.busy += 1
            self.waiting.popitem(last=self.is_turn_of_newest)[0].set()
            self.is_turn_of_newest = not self.is_turn_of_newest


class Slots:
    """The slots of a client. Retries have their own, and so have polls with reports: none crowd out new calls."""

    def __init__(self, io: Io, concurrency: int) -> None:
        self.first = Pool(concurrency)
        self.retries, self.polls = Pool(max(1, concurrency // 4)), Pool(max(1, concurrency // 4))
        self._pools = (self.first, self.retries, self.polls)
        self._io, self._lock = io, threading.Lock()
        self._timer: Timer | None = None
        self._pause, self._retry_after = FIRST_PAUSE, 0.0

    async def take(self, pool: Pool, deadline: float) -> bool:
        """Waits for a slot. False means that the deadline came first."""
        with self._lock:
            if pool.free:
                pool.busy += 1
                return True
            signal = self._io.signal()
            pool.waiting[signal] = None
        is_wanted = False
        try:
            await signal.wait(deadline - time.monotonic())
            is_wanted = time.monotonic() < deadline
        finally:
            with self._lock:
                is_granted = signal not in pool.waiting
                pool.waiting.pop(signal, None)
            if is_granted and not is_wanted:
                self.give_back(pool, "neutral")
        return is_granted and is_wanted

    def give_back(self, pool: Pool, end: End, retry_after: float = 0) -> None:
        """Frees a slot, or closes it after a failure."""
        with self._lock:
            pool.busy -= 1
            if end == "failed":
                pool.closed += 1
                self._retry_after = min(retry_after, LONGEST_PAUSE)
                self._set_timer()
            elif end == "answered":
                self._pause = FIRST_PAUSE
                self._reopen()
            else:
                pool.grant()

    def close(self) -> None:
        """Stops the timer, and lets the waiting calls through."""
        with self._lock:
            if self._timer:
                self._timer.cancel()
            for pool in self._pools:
                pool.closed = 0
                pool.grant()

    def _reopen(self) -> None:
        for pool in self._pools:
            pool.closed = max(pool.closed - 1, 0)
            pool.grant()

    def _set_timer(self) -> None:
        if self._timer is None and any(pool.closed for pool in self._pools):
            self._timer = self._io.later(self._pause * random.uniform(0.5, 1) + self._retry_after, self._fire)
            self._pause = min(2 * self._pause, LONGEST_PAUSE)

    def _fire(self) -> None:
        with self._lock:
            self._timer = None
            self._reopen()
            self._set_timer()
