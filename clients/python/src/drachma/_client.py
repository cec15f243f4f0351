"""The two clients."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from . import api
from ._io import AsyncIo, BlockingIo, run
from ._transport import Options, Request, Timeout, Transport
from .books import BlockingBooks, Books
from .changes import AsyncChangeStream, ChangeStream, Selection
from .events import AsyncEventStream, EventStream
from .events import Selection as EventSelection
from .keys import BlockingKeys, Keys

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

_WHOAMI: Request[api.Whoami] = Request("GET", "/whoami", lambda body, _: body)


class Client:
    """A blocking client of one cluster. One serves all threads of a process, and survives a `fork`.

    Every call is repeated until it has an answer or its time is up, and raises a `DrachmaError` unless it succeeds.
    """

    def __init__(self, endpoints: str | Sequence[str], token: str, **options: Unpack[Options]) -> None:
        """Takes the URLs of some nodes, as a list or with commas, and a token from `drachma access token create`.

        It sends nothing, and raises `InvalidRequest` for a malformed argument. The options are:

        - `cluster`: the only cluster id to accept. Default: that of the first response.
        - `tls`: a file with the CA certificates to trust, or an `ssl.SSLContext`. Default: those of the system.
        - `timeout`: the seconds for a call with all its attempts, unless the call has its own. Default: 30.
        - `attempt_timeout`: the seconds for a call's first attempt. It doubles after a slow one. Default: 6.
        - `concurrency`: the most attempts in flight; further calls wait. Retries for a group that is down get a
          quarter as many on top, and so do streams, watches and reports together. Default: 32.
        """
        self._transport = Transport(BlockingIo(), endpoints, token, options)
        self.books = BlockingBooks(Books(self._transport))
        self.keys = BlockingKeys(Keys(self._transport))

    def changes(self, **selection: Unpack[Selection]) -> ChangeStream:
        """The stream of the changes that the user may read, or of a `drachma.changes.Selection` of them."""
        return ChangeStream(AsyncChangeStream(self._transport, **selection))

    def events(self, **selection: Unpack[EventSelection]) -> EventStream:
        """The same stream as events, with names and decimal amounts. It takes a `drachma.events.Selection`."""
        return EventStream(AsyncEventStream(self._transport, **selection))

    def whoami(self, timeout: Timeout = None) -> api.Whoami:
        """The token's user and rights, and the cluster's id."""
        return run(self._transport.send(_WHOAMI, timeout))

    def close(self) -> None:
        """Closes the connections. Calls in progress make no further attempt."""
        run(self._transport.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient:
    """As `Client`, for all tasks of one asyncio event loop. Cancelling a task ends the wait, not the payment."""

    def __init__(self, endpoints: str | Sequence[str], token: str, **options: Unpack[Options]) -> None:
        """Takes the arguments of `Client`, and sends nothing."""
        self._transport = Transport(AsyncIo(), endpoints, token, options)
        self.books = Books(self._transport)
        self.keys = Keys(self._transport)

    def changes(self, **selection: Unpack[Selection]) -> AsyncChangeStream:
        """The stream of the changes that the user may read, or of a `drachma.changes.Selection` of them."""
        return AsyncChangeStream(self._transport, **selection)

    def events(self, **selection: Unpack[EventSelection]) -> AsyncEventStream:
        """The same stream as events, with names and decimal amounts. It takes a `drachma.events.Selection`."""
        return AsyncEventStream(self._transport, **selection)

    async def whoami(self, timeout: Timeout = None) -> api.Whoami:
        """The token's user and rights, and the cluster's id."""
        return await self._transport.send(_WHOAMI, timeout)

    async def close(self) -> None:
        """Closes the connections. Calls in progress make no further attempt."""
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
