"""The client: use one per process, shared by all of its tasks."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from types import TracebackType

from ._cluster import Seconds
from ._identity import Identity, discover
from ._levels import Session
from ._rows import RowReader
from .books import Books


class Client(RowReader):
    """A client of one cluster. Use it as an asynchronous context manager, or `close` it."""

    @cached_property
    def books(self) -> Books:
        """Ledgers, accounts and payments by name, with decimal amounts: see `drachma.books`."""
        return Books(self)

    def session(self, token: str | None = None) -> Session:
        """A new session, or the one of a token: it sees its own writes, and supports consistency levels."""
        return Session(self, token)

    async def __aenter__(self) -> Client:
        """Returns the client itself."""
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Closes all connections."""
        await self.close()


async def connect(
    endpoints: str | Iterable[str],
    timeout: Seconds | None = 10.0,
    cluster: int | None = None,
    identity: Identity = None,
) -> Client:
    """Connects to a cluster by the addresses (`host:port`) of some of its nodes.

    `timeout` is the default deadline of requests, in seconds or as a `timedelta`; `None` means no deadline. With
    `cluster`, the id of a cluster, the client refuses any other one.

    `identity` is a file from `drachma cert user`; by default that of `DRACHMA_IDENTITY`, or `data/tls/owner.pem` if it
    exists. With a file the client uses only TLS; without one, or with `False`, only plain connections.
    """
    if isinstance(endpoints, str):
        endpoints = [one.strip() for one in endpoints.split(",") if one.strip()]
    client = Client(endpoints, timeout)
    client.cluster = cluster
    client.identity = discover(identity)
    await client._start()
    return client
