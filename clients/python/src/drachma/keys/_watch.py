"""Follows the keys with a prefix."""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING

from .._errors import Refused
from .._io import run
from .._transport import Timeout, Transport
from ..books._types import Data
from . import _requests as requests
from ._types import Change, Entry, View

if TYPE_CHECKING:
    from typing_extensions import Self


class AsyncWatch:
    """The result of `Keys.watch`: an endless iterator of views. After an error, iterate it again to continue."""

    def __init__(self, transport: Transport, prefix: Data, timeout: Timeout) -> None:
        self._transport, self._prefix, self._timeout = transport, prefix, timeout
        self._entries: dict[bytes, Entry] = {}
        # `None` while the keys have to be listed.
        self._cursor: str | None = None
        self._has_begun = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> View:
        while True:
            changes = await (self._list() if self._cursor is None else self._follow(self._cursor))
            if changes or not self._has_begun:
                self._has_begun = True
                return View(MappingProxyType(self._entries), tuple(changes))

    async def _list(self) -> list[Change]:
        cursor = None
        found: dict[bytes, Entry] = {}
        async for page in requests.pages(self._transport, self._prefix, self._timeout, needs_watch=True):
            cursor = cursor or page.watch
            found |= {row.change.key: row.change.entry for row in page.rows if row.change.entry}
        # After a restore, an entry may also have gone back to a lower revision.
        changes = [Change(key, None) for key in sorted(self._entries.keys() - found.keys())]
        changes += [Change(key, entry) for key, entry in found.items() if entry != self._entries.get(key)]
        self._cursor = cursor
        self._entries.clear()
        self._entries.update(found)
        return changes

    async def _follow(self, cursor: str) -> list[Change]:
        try:
            page = await self._transport.send(requests.changes(self._prefix, cursor), self._timeout)
        except Refused as error:
            if error.code != "watch_expired":
                raise
            self._cursor = None
            return []
        self._cursor, changes = page.watch, []
        for row in page.rows:
            key, entry, known = row.change.key, row.change.entry, self._entries.get(row.change.key)
            # The cursor is older than the list, which may have shown this change already.
            is_news = row.revision > known.revision if known else entry is not None
            if not is_news:
                continue
            if entry:
                self._entries[key] = entry
            else:
                del self._entries[key]
            changes.append(row.change)
        return changes


class Watch:
    """The result of `BlockingKeys.watch`: as `AsyncWatch`, with `for` and `next`."""

    def __init__(self, inner: AsyncWatch) -> None:
        self._inner = inner

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> View:
        return run(self._inner.__anext__())
