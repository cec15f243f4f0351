"""A node at its connection limit."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import drachma
from conftest import PATIENCE, RealCluster, started
from drachma._connection import Connection


@pytest.fixture(scope="module")
def crowded(tmp_path_factory: pytest.TempPathFactory):  # type: ignore[no-untyped-def]
    """One node with room for a few dozen clients."""
    yield from started(tmp_path_factory.mktemp("crowded"), 1, 1, "python-crowded", files=300)


async def test_an_idle_client_that_gave_way_goes_on_with_its_next_call(crowded: RealCluster) -> None:
    async with await drachma.connect(crowded.endpoints, timeout=30) as client:
        assert (await client.transfer(1, 2, 1, ledger=1)).committed
        (link,) = client._links.values()
        connection = link.connection
        assert connection is not None
        others: list[Connection] = []

        async def crowd() -> None:
            while connection.is_open:
                with contextlib.suppress(drachma.SaidGoodbye):
                    others.append(await Connection.open(crowded.endpoints[0]))

        await asyncio.wait_for(crowd(), PATIENCE)
        assert (await client.transfer(1, 2, 1, ledger=1)).committed
        for other in others:
            other.close()
