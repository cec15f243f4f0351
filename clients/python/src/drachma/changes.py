"""The change stream: every transaction of the cluster, in one order, through the HTTP API.

    stream = ChangeStream("http://127.0.0.1:7100", token)
    for transaction in stream.transactions(stored_cursor or "start"):
        ...  # store the results and `transaction.cursor` together, and each change takes effect exactly once

The calls block. With asyncio, use `await asyncio.to_thread(stream.page, cursor)`.
"""

from __future__ import annotations

import ssl
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, fields
from typing import Any
from urllib.parse import urlencode

from ._base import DrachmaError, MalformedError
from ._errors import Denied
from ._http import Json, Transport

__all__ = ["Change", "ChangeStream", "CursorDiverged", "KeysTrimmed", "Page", "StreamRefused", "Transaction"]


@dataclass(frozen=True, slots=True)
class Change:
    """One change. Its `type` says which other fields are set; later versions may add types.

    - `account_created`: `account`, `ledger`, `code`, `flags`, the user data, and `account_name` if it has one
    - `ledger_defined`: `ledger`, `ledger_name`, `scale`
    - `account_closed`, `account_opened`: `account`, `ledger`
    - `transfer_posted`: `id`, `debit`, `credit`, `amount`, `ledger`, `code`, the user data, and maybe `effective_at`
    - `hold_begun`, `hold_posted`, `hold_voided`, `hold_expired`: as a transfer, with the reserved `amount`, and maybe
      `expires_at` and `posted`. A posted hold also has its own `transfer_posted`
    - `key_set`: `key`, `value`; `key_deleted`: `key`
    - `rejected`: `id`, `reason`

    Accounts are numbers, amounts are in the ledger's smallest unit, and dates are RFC 3339 text.
    """

    type: str
    account: int | None = None
    account_name: str | None = None
    flags: tuple[str, ...] | None = None
    ledger: int | None = None
    ledger_name: str | None = None
    scale: int | None = None
    id: str | None = None
    debit: int | None = None
    credit: int | None = None
    amount: int | None = None
    posted: int | None = None
    code: int | None = None
    user_data_128: int | None = None
    user_data_64: int | None = None
    user_data_32: int | None = None
    effective_at: str | None = None
    expires_at: str | None = None
    key: bytes | None = None
    value: bytes | None = None
    reason: str | None = None


@dataclass(frozen=True, slots=True)
class Transaction:
    """The changes that took effect together. `cursor` is the place after them; `timestamp` orders the stream."""

    cursor: str
    timestamp: int
    date: str
    id: str
    name: str | None
    by: str | None
    changes: tuple[Change, ...]


@dataclass(frozen=True, slots=True)
class Page:
    """Whole transactions, or none. Continue at `cursor`. Without `has_more`, the reader has caught up."""

    transactions: tuple[Transaction, ...]
    cursor: str
    has_more: bool


class StreamRefused(DrachmaError):
    """A node refused the request, as for a malformed or foreign cursor. Repeating it does not help."""

    def __init__(self, problem: Json) -> None:
        """Stores the node's response, and its stable `code`."""
        super().__init__(f"{problem['code']}: {problem.get('detail')}")
        self.code: str = problem["code"]
        self.problem = problem


class KeysTrimmed(StreamRefused):
    """The changes of keys after the cursor are no longer kept. Scan the keys again, or continue without `keys`."""


class CursorDiverged(StreamRefused):
    """The cluster was restored to a moment before the cursor. Undo the later changes, or read from the start."""


class ChangeStream:
    """Reads the change stream. It keeps no cursor, and the cluster keeps nothing for it."""

    def __init__(
        self,
        endpoints: str | Sequence[str],
        token: str,
        *,
        ledger: int | str | None = None,
        account: int | str | None = None,
        code: int | None = None,
        keys: str | None = None,
        limit: int | None = None,
        timeout: float = 30,
        cluster: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Takes the URLs of some nodes, and a token from `drachma token create`. Sends nothing.

        `ledger`, `account` and `code` select changes; an account's name needs the name of its ledger. `keys` adds the
        changes of the keys with this prefix; `""` means all keys. `limit` is the most transactions in a page, and
        `timeout` the seconds for a page with all its attempts: at least 2.
        `cluster` is the only cluster id to accept; by default, that of the first response.
        """
        self._transport, self._timeout = Transport(endpoints, token, cluster, tls), timeout
        query = {"ledger": ledger, "account": account, "code": code, "keys": keys, "limit": limit}
        self._query = {name: value for name, value in query.items() if value is not None}

    def page(self, cursor: str = "start") -> Page:
        """The page after a cursor, `"start"` or `"now"`. If there is nothing new, it waits a few seconds for it.

        Raises `StreamRefused` or `drachma.Denied`, and `drachma.Unavailable` if no node has answered in time.
        """
        is_ok, body = self._transport.get(f"/changes?{urlencode(self._query | {'from': cursor})}", self._timeout)
        if not is_ok:
            raise Denied() if body["code"] == "denied" else _REFUSALS.get(body["code"], StreamRefused)(body)
        try:
            return Page(tuple(map(_transaction, body["transactions"])), body["cursor"], body["has_more"])
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise MalformedError(f"the response is not a page of the change stream: {error!r}") from error

    def pages(self, cursor: str = "start") -> Iterator[Page]:
        """All pages after a cursor, without end. Empty ones advance the cursor, too. Raises like `page`."""
        while True:
            page = self.page(cursor)
            yield page
            cursor = page.cursor

    def transactions(self, cursor: str = "start") -> Iterator[Transaction]:
        """All transactions after a cursor, without end. Raises like `page`."""
        for page in self.pages(cursor):
            yield from page.transactions


_REFUSALS = {"keys_trimmed": KeysTrimmed, "cursor_diverged": CursorDiverged}
_NUMBERS = ["account", "debit", "credit", "amount", "posted", "user_data_128", "user_data_64", "user_data_32"]
_PARSERS: dict[str, Callable[[Any], Any]] = {
    **{field.name: lambda value: value for field in fields(Change)},
    **dict.fromkeys(_NUMBERS, int),
    "flags": tuple,
    "key": b64decode,
    "value": b64decode,
}


def _change(body: Json) -> Change:
    return Change(**{name: _PARSERS[name](it) for name, it in body.items() if name in _PARSERS and it is not None})


def _transaction(body: Json) -> Transaction:
    changes = tuple(map(_change, body["changes"]))
    return Transaction(
        body["cursor"], int(body["timestamp"]), body["date"], body["id"], body.get("name"), body.get("by"), changes
    )
