"""Events: the change stream with names, decimal amounts and metadata.

    for event in client.events(ledger="EUR").events(cursor):
        ...

Resuming at `event.cursor` loses no event, but may repeat those of its transaction, with the same `id`. The errors are
those of `drachma.changes`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, TypedDict, cast

from . import api
from ._io import Blocking, blocking, iterating
from ._transport import Timeout, Transport
from .books import Account, Line, Receipt
from .books import _responses as responses
from .changes import Paged

__all__ = ["AsyncEventStream", "Event", "EventStream", "Page", "Selection"]


class Selection(TypedDict, total=False):
    """The arguments of `client.events`. Continue a cursor with the selection that it came from.

    `ledger`, `account`, `code` and `types` select events; `account` needs `ledger`. `balances` is a pattern, such as
    `card:*`: each page then has the `accounts` of its events that match it. A page ends with the transaction that
    reaches `limit` events. `timeout` is the seconds for a page with all its attempts: at least 2.
    """

    ledger: int | str | None
    account: str | None
    code: int | None
    types: api.EventType | Sequence[api.EventType] | None
    balances: str | None
    limit: int | None
    timeout: Timeout


@dataclass(frozen=True, slots=True)
class Event:
    """One event. Later versions may add types.

    - `transaction.committed`, `transaction.rejected`: `receipt` is the whole record. A raw commit has none, and no
      name; neither has one whose record the user may not see.
    - `hold.expired`: `transaction`, `reference` and `metadata` are those of the hold; `transfers` has the expired one.
    - `account.created`, `account.updated`: `data` has the account's `ledger` and `name`. After an `Update`, it has the
      terms `before` and `after` it, and maybe the user it was made `by`; otherwise it has `closed`.
    - `ledger.updated`: `data` has `ledger`, the `setting` that was set, and maybe `by`.
    - `period.closed`: `data` has `ledger`, `closed_before`, and maybe `by`.
    """

    id: str
    cursor: str
    type: str
    at: datetime
    # The name of the payment.
    transaction: str | None
    transfers: tuple[Line, ...]
    reference: str | None
    metadata: Mapping[str, str]
    receipt: Receipt | None
    # All members, as the node has sent them.
    data: api.EventData

    @staticmethod
    def from_json(body: api.Event) -> Event:
        """The event in a webhook's body. It checks no signature: pass what `standardwebhooks` has verified."""
        data = body["data"]
        has_record = body["type"].startswith("transaction.") and "id" in data
        return Event(
            id=body["id"],
            cursor=body["cursor"],
            type=body["type"],
            at=responses.date(body["at"]),
            transaction=data.get("id"),
            transfers=tuple(map(responses.line, data.get("transfers", ()))),
            reference=data.get("reference"),
            metadata=data.get("metadata", {}),
            receipt=responses.receipt(cast(api.Transaction, data)) if has_record else None,
            data=data,
        )


@dataclass(frozen=True, slots=True)
class Page:
    """The events of whole transactions, or none. Continue at `cursor`. Without `has_more`, the reader has caught up.

    `accounts` are those that `balances` selects, as they are now, which may be after later events.
    """

    events: tuple[Event, ...]
    accounts: tuple[Account, ...]
    cursor: str
    has_more: bool


class AsyncEventStream(Paged[Page]):
    """The result of `AsyncClient.events`. It keeps no cursor, and the cluster keeps nothing for it."""

    def __init__(self, transport: Transport, types: Sequence[str] | None = None, **selection: Any) -> None:
        """Sends nothing."""
        # A string is a sequence, too, and would be split into its letters.
        joined = types if types is None or isinstance(types, str) else ",".join(types)
        super().__init__(transport, "/events", _page, type=joined, **selection)

    async def events(self, cursor: str = "start") -> AsyncIterator[Event]:
        """All events after a cursor, without end. Raises like `page`."""
        async for page in self.pages(cursor):
            for event in page.events:
                yield event


class EventStream(Blocking):
    """The result of `Client.events`. It keeps no cursor, and the cluster keeps nothing for it."""

    page = blocking(AsyncEventStream.page)
    pages = iterating(AsyncEventStream.pages)
    events = iterating(AsyncEventStream.events)


def _page(body: api.EventPage) -> Page:
    accounts = tuple(map(responses.account, body.get("accounts", ())))
    return Page(tuple(map(Event.from_json, body["data"])), accounts, body["cursor"], body["has_more"])
