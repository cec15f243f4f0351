"""The results and errors of the calls on keys."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from .._errors import DrachmaError, Rejected


@dataclass(frozen=True, slots=True)
class Entry:
    """A key that exists. Each write gives it a greater `revision`, even after a deletion."""

    key: bytes
    value: bytes
    revision: int
    expires_at: datetime | None

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()


@dataclass(frozen=True, slots=True)
class Commit:
    """A transaction that took effect. `revision` is that of all keys that it wrote; `None` if it had no writes.

    `results` has one item for each write: an `Add`'s number, an `Append`'s length, or `None`. `reads` has the entries
    from before the writes. Both are `None` if a retry was answered after the cluster had forgotten them, and
    so is `revision` if it was restored meanwhile.
    """

    revision: int | None
    results: tuple[int | None, ...] | None
    reads: tuple[Entry | None, ...] | None


@dataclass(frozen=True, slots=True)
class Change:
    """A key's new entry, or `None` if it was deleted or has expired."""

    key: bytes
    entry: Entry | None


@dataclass(frozen=True, slots=True)
class View:
    """All keys of a watch, and the changes since its previous view. The next view reuses and updates `entries`."""

    entries: Mapping[bytes, Entry]
    changes: tuple[Change, ...]


class ConditionFailed(Rejected):
    """Final: a condition did not hold, or a lock is taken. Nothing was written."""


class ResultLost(DrachmaError):
    """A write took effect, once, but its response was lost, and so is its sum or revision. Do not repeat it."""
