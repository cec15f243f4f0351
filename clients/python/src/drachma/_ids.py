"""Generates ids from a timestamp and random bits, so that they sort by time."""

from __future__ import annotations

import secrets
import time
from uuid import UUID

from ._base import InvalidRequest
from ._codec import U128, check

_RANDOM_BITS = 80

# The types that callers may pass as an id.
Id = int | UUID


def new_id() -> int:
    """A new id for a payment: 48 bits of milliseconds since 1970 and 80 random ones; never 0.

    Store it with the payment before you send it. It is too large for the integers of most databases: store the text
    `f"{id:032x}"`, which the command line uses, too, and read it back with `int(text, 16)`.

    An id belongs to the debit account: the same id with another debit account is another payment.
    """
    milliseconds = (time.time_ns() // 1_000_000) & ((1 << 48) - 1)
    return milliseconds << _RANDOM_BITS | secrets.randbits(_RANDOM_BITS)


def number_of(given: Id | None) -> int:
    """An id as a number; a new one if none is given."""
    if given is None:
        return new_id()
    if isinstance(given, str):
        raise InvalidRequest(
            f"id must be a number or a UUID, got the text {given!r:.60}; int(text, 16) reads what was shown"
        )
    number = given.int if isinstance(given, UUID) else given
    check(U128, number, "id")
    refuse_zero(number)
    return number


def refuse_zero(number: int) -> None:
    """Two payments with the id 0 could not be distinguished, and only one would be made."""
    if number == 0:
        raise InvalidRequest("the id 0 means none: give each payment its own id, from new_id()")
