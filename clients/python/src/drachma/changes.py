"""The change stream: every transaction of a cluster in one order.

    for transaction in client.changes(ledger="EUR").transactions(cursor):
        ...

Store `transaction.cursor` together with your results, and each change takes effect exactly once.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, fields
from typing import Any, Generic, Protocol, TypedDict, TypeVar

from . import api
from ._errors import DrachmaError, Refused, refusal
from ._io import Blocking, blocking, iterating
from ._transport import Request, Timeout, Transport

__all__ = [
    "AsyncChangeStream",
    "Change",
    "ChangeStream",
    "CursorDiverged",
    "KeysTrimmed",
    "Page",
    "Selection",
    "StreamRefused",
    "Transaction",
]


class Selection(TypedDict, total=False):
    """The arguments of `client.changes`. Continue a cursor with the selection that it came from.

    `ledger`, `account` and `code` select changes; an account's name needs the name of its ledger. `keys` adds the
    changes of the keys with this prefix; `""` means all keys. `limit` is the most transactions in a page, and
    `timeout` the seconds for a page with all its attempts: at least 2.
    """

    ledger: int | str | None
    account: int | str | None
    code: int | None
    keys: str | None
    limit: int | None
    timeout: Timeout


@dataclass(frozen=True, slots=True)
class Change:
    """One change. Its `type` says which other fields are set; later versions may add types.

    - `account_created`: `account`, `ledger`, `code`, `flags`, the user data, and `account_name` if it has one
    - `ledger_defined`: `ledger`, `ledger_name`, `scale`
    - `ledger_updated`: `ledger`, and the `setting` that was set
    - `account_closed`, `account_opened`: `account`, `ledger`
    - `account_updated`: `account`, `ledger`, `frozen`, `overdraft_limit`, and the previous values of both
    - `account_forced`: `account`, `ledger`. The transaction's transfers from this account were forced
    - `period_closed`: `ledger`, `closed_before`
    - `transfer_posted`: `id`, `debit`, `credit`, `amount`, `ledger`, `code`, the user data, and maybe `effective_at`
    - `hold_begun`, `hold_posted`, `hold_voided`, `hold_expired`: as a transfer, with the reserved `amount`, and maybe
      `expires_at` and `posted`. A posted hold also has its own `transfer_posted`
    - `key_set`: `key`, `value`, `revision`, and maybe `expires_at`; `key_deleted`: `key`, `revision`, maybe `expired`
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
    frozen: api.Freeze | None = None
    previous_frozen: api.Freeze | None = None
    overdraft_limit: int | None = None
    previous_overdraft_limit: int | None = None
    closed_before: str | None = None
    setting: str | None = None
    revision: int | None = None
    expired: bool | None = None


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


class StreamRefused(Refused):
    """A node refused the request, as for a malformed or foreign cursor. Repeating it does not help."""


class KeysTrimmed(StreamRefused):
    """The changes of keys after the cursor are no longer kept. Scan the keys again, or continue without `keys`."""


class CursorDiverged(StreamRefused):
    """The cluster was restored or set back to before the cursor. Undo the later changes, or read from the start."""


class _HasCursor(Protocol):
    @property
    def cursor(self) -> str: ...


P = TypeVar("P", bound=_HasCursor)


class Paged(Generic[P]):
    """What the streams of changes and of events share."""

    def __init__(
        self, transport: Transport, path: str, parse: Callable[[Any], P], timeout: Timeout = None, **query: object
    ) -> None:
        """Sends nothing."""
        self._transport, self._path, self._parse, self._timeout, self._query = transport, path, parse, timeout, query

    async def page(self, cursor: str = "start") -> P:
        """The page after a cursor, `"start"` or `"now"`. If there is nothing new, it waits a few seconds for it.

        Raises `StreamRefused` or `drachma.Denied`, and `drachma.NotFinal` if no node has answered in time.
        """
        query = self._query | {"from": cursor}
        request = Request("GET", self._path, lambda body, _: self._parse(body), query, error=_error)
        return await self._transport.send(request, self._timeout)

    async def pages(self, cursor: str = "start") -> AsyncIterator[P]:
        """All pages after a cursor, without end. Empty ones advance the cursor, too. Raises like `page`."""
        while True:
            page = await self.page(cursor)
            yield page
            cursor = page.cursor


class AsyncChangeStream(Paged[Page]):
    """The result of `AsyncClient.changes`. It keeps no cursor, and the cluster keeps nothing for it."""

    def __init__(self, transport: Transport, **selection: Any) -> None:
        """Sends nothing."""
        super().__init__(transport, "/changes", _page, **selection)

    async def transactions(self, cursor: str = "start") -> AsyncIterator[Transaction]:
        """All transactions after a cursor, without end. Raises like `page`."""
        async for page in self.pages(cursor):
            for transaction in page.transactions:
                yield transaction


class ChangeStream(Blocking):
    """The result of `Client.changes`. It keeps no cursor, and the cluster keeps nothing for it."""

    page = blocking(AsyncChangeStream.page)
    pages = iterating(AsyncChangeStream.pages)
    transactions = iterating(AsyncChangeStream.transactions)


_REFUSALS: dict[str, type[Refused]] = {"keys_trimmed": KeysTrimmed, "cursor_diverged": CursorDiverged}
_NUMBERS = ["account", "debit", "credit", "amount", "posted", "user_data_128", "user_data_64", "user_data_32"]
_NUMBERS += ["overdraft_limit", "previous_overdraft_limit", "revision"]
_PARSERS: dict[str, Callable[[Any], Any]] = {
    **{field.name: lambda value: value for field in fields(Change)},
    **dict.fromkeys(_NUMBERS, int),
    "flags": tuple,
    "key": b64decode,
    "value": b64decode,
}


def _change(body: api.Change) -> Change:
    return Change(**{name: _PARSERS[name](it) for name, it in body.items() if name in _PARSERS and it is not None})


def _transaction(body: api.ChangeTransaction) -> Transaction:
    changes = tuple(map(_change, body["changes"]))
    return Transaction(
        body["cursor"], int(body["timestamp"]), body["date"], body["id"], body.get("name"), body.get("by"), changes
    )


def _page(body: api.ChangePage) -> Page:
    return Page(tuple(map(_transaction, body["transactions"])), body["cursor"], body["has_more"])


def _error(problem: api.Problem, _: bool) -> DrachmaError:
    return refusal(problem, _REFUSALS.get(problem["code"], StreamRefused))
