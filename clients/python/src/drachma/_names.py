"""Derives ids and account numbers from names. The derivations can never change: a retry would pay again."""

from __future__ import annotations

import hashlib

# The first 32 bits of the account numbers that are derived from names.
NAME_HOME, NAMED_ACCOUNT, LEDGER_BY_NAME, LEDGER_BY_NUMBER = range(0xFFFF_FF00, 0xFFFF_FF04)


def hash128(data: bytes) -> int:
    """The first 128 bits of the SHA-256."""
    return int.from_bytes(hashlib.sha256(data).digest()[:16], "big")


def prefix_of(account: int) -> int:
    """The first 32 bits of an account's number."""
    return account >> 96


def is_derived(account: int) -> bool:
    """Whether a number is reserved for names."""
    return NAME_HOME <= prefix_of(account) <= LEDGER_BY_NUMBER


def name_id(name: str) -> int:
    """The id of the transaction with this name."""
    return hash128(name.encode())


def name_home(shard: int) -> int:
    """The account under which a shard records the outcomes of its names."""
    return NAME_HOME << 96 | shard


def named_account(ledger: int, name: str) -> int:
    """The number of a named account."""
    return NAMED_ACCOUNT << 96 | hash128(ledger.to_bytes(4, "big") + name.encode()) >> 32


def ledger_by_name(name: str) -> int:
    """The account that holds the definition of the ledger with this name."""
    return LEDGER_BY_NAME << 96 | hash128(name.encode()) >> 32


def ledger_by_number(number: int) -> int:
    """The account that holds the definition of the ledger with this number."""
    return LEDGER_BY_NUMBER << 96 | number
