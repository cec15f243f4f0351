"""Nodes, members and groups that change while the client uses them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from datetime import datetime, timezone
from typing import Any

import pytest

import drachma
from conftest import PATIENCE, Grown, RealCluster, started
from drachma import Level, _cluster
from drachma import _messages as m
from drachma import _model as o
from drachma._messages import Why
from drachma._routing import Routes
from test_rules import Nodes, Script, nodes, refused, transferred


def early(done: m.MapDone) -> m.MapDone:
    """Group 1, on node 1, has everything."""
    return replace(done, map=replace(done.map, owners=(1, 1)), groups=(m.GroupNodes(1, (1,)),), nodes=done.nodes[:1])


def relocated(done: m.MapDone) -> m.MapDone:
    """Group 1 is on node 3."""
    return replace(early(done), groups=(m.GroupNodes(1, (3,), version=9),), nodes=done.nodes)


def replaced(done: m.MapDone) -> m.MapDone:
    """Group 2, on node 3, has everything, and group 1 is closed."""
    owners = replace(done.map, epoch=3, owners=(2, 2), terms=(2, 2))
    return replace(done, map=owners, groups=(m.GroupNodes(2, (3,)),), closed=(1,))


def serve(call: Any) -> Any:
    """The response of a group at slot 70."""
    found = (m.Found(o.Got(b"value"), 1),)
    if isinstance(call, m.PositionCall):
        return m.PositionDone(70, True)
    if isinstance(call, m.ReplicaReadCall):
        return m.ReplicaReadDone(70, None, found)
    return m.QueryDone(70, found) if isinstance(call, m.QueryCall) else transferred()


@contextlib.asynccontextmanager
async def early_client(script: Script) -> AsyncIterator[tuple[drachma.Client, Nodes]]:
    fake = Nodes(script)
    fake.change = early
    await fake.start()
    try:
        # Shorter than the interval of routine refreshes.
        async with await drachma.connect(fake.endpoints[:1], timeout=4) as client:
            yield client, fake
    finally:
        for server in fake.servers:
            server.close()


def test_g42_an_older_map_brings_back_no_member_group_or_node() -> None:
    addresses = tuple(m.NodeAddress(node, f"n{node}:1") for node in (1, 2, 3))
    old = early(m.MapDone(m.ShardMap(1, m.Hash(2, 0), (1, 1), (1, 1), (m.GuestTally(0, 0),) * 2), (), addresses, ""))
    for change in relocated, replaced:
        new = replace(change(old), nodes=addresses[2:], removed=(1,))
        merged = Routes(old).merged(new)
        assert merged is not None
        assert (merged.members, merged.addresses) == (Routes(new).members, {3: "n3:1"})
        assert merged.merged(old) is None


@pytest.mark.parametrize("level", [None, *Level])
@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        (relocated, refused(Why.WRONG_NODE)),
        (relocated, refused(Why.NOT_LEADER, 3)),
        (replaced, refused(Why.MOVED)),
        (replaced, refused(Why.WRONG_NODE)),
    ],
)
async def test_requests_follow_to_new_nodes(change: Any, refusal: m.Refused, level: Level | None) -> None:
    async with early_client(lambda node, _group, call: serve(call) if node == 3 else refusal) as (client, fake):
        fake.change = change
        if level is None:
            assert (await client.transfer(1, 2, 1, ledger=1)).committed
        else:
            assert await client.session().get(b"key", level=level) == b"value"


async def test_g31_a_session_and_a_list_that_name_a_closed_group_still_work() -> None:
    is_closed = False

    def script(node: int, _group: int, call: Any) -> Any:
        return serve(call) if node == 3 or not is_closed else refused(Why.WRONG_NODE)

    async with early_client(script) as (client, fake):
        session = client.session()
        await session.get(b"key")
        fake.change, is_closed = replaced, True
        assert (await client.list_page(o.List(o.OfCode(1)), group=1)).rows == o.PostedRows(())
        assert await client.session(session.token).get(b"key") == b"value"


async def test_an_idle_client_learns_of_new_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_cluster, "REFRESH_EVERY", 0.01)
    asked = asyncio.Event()

    def change(done: m.MapDone) -> m.MapDone:
        asked.set()
        return replace(relocated(done), removed=(1,))

    async with early_client(lambda node, _group, call: serve(call)) as (client, fake):
        fake.change = change
        while 1 in client._map.addresses:
            await asyncio.wait_for(asked.wait(), PATIENCE)
            asked.clear()
        assert (await client.transfer(1, 2, 1, ledger=1)).committed
        assert [node for node, _, _ in fake.asked] == [3]


async def test_an_id_is_found_in_a_group_that_the_client_did_not_know() -> None:
    row = o.Recorded(o.TxnId(1, 1), o.Reason.CANCELLED, datetime(2026, 1, 1, tzinfo=timezone.utc), None, None)

    def script(node: int, _group: int, call: Any) -> Any:
        if not isinstance(call, m.QueryCall):
            return m.ReadDone(None, 70) if isinstance(call, m.ReadCall) else serve(call)
        return m.QueryDone(1, (m.Found(o.Listed(o.RecordedRows((row,) if node == 3 else ()), None, ()), 1),))

    async with early_client(script) as (client, fake):
        fake.change = lambda done: replace(replaced(done), closed=())
        assert await client.find(1) == [row]


async def test_p7_a_list_of_all_groups_waits_while_accounts_are_between_two_groups() -> None:
    def script(_node: int, _group: int, call: Any) -> Any:
        if isinstance(call, m.QueryCall):
            return m.QueryDone(1, (m.Found(o.Listed(o.PostedRows(()), None, ()), 1),))
        return m.ReadDone(None, 70) if isinstance(call, m.ReadCall) else serve(call)

    def crossed(terms: tuple[int, int], *crossings: int) -> Any:
        guests = tuple(m.GuestTally(0, one) for one in crossings)
        return lambda done: replace(done, map=replace(done.map, epoch=sum(terms) - 1, terms=terms, guests=guests))

    async with nodes(script) as (client, fake):
        fake.change = crossed((2, 1), 1, 0)
        with pytest.raises(drachma.NotFinal):
            await client.posted_with(o.OfCode(1), timeout=0.3)
        fake.change = crossed((2, 2), 1, 2**64 - 1)
        assert await client.posted_with(o.OfCode(1)) == []


async def test_reads_use_read_only_members_and_nothing_goes_to_a_witness() -> None:
    async with nodes(lambda _node, _group, call: serve(call)) as (client, fake):
        groups = tuple(m.GroupNodes(group, (1, 2), (2,), (3,), 9) for group in (1, 2))
        fake.change = lambda done: replace(done, groups=groups)
        assert await client._refresh(1)
        while all(node != 3 for node, _, _ in fake.asked):
            await client.transfer(1, 2, 1, ledger=1)
            for level in Level:
                await client.session().get(b"key", level=level)
        assert all(node == 1 or (node == 3 and isinstance(call, m.ReplicaReadCall)) for node, _, call in fake.asked)


@pytest.fixture
def growing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    """Two groups of one node each."""
    yield from started(tmp_path_factory.mktemp("growing"), 2, 1, "python-growing", "hash")


async def test_no_request_fails_while_every_node_and_a_group_are_replaced(growing: RealCluster) -> None:
    async with await drachma.connect(growing.endpoints, timeout=30) as client:
        one, two = (next(it for it in range(1, 9000) if client._map.group_of_account(it) == group) for group in (1, 2))
        session, stop = client.session(), asyncio.Event()
        paid = await session.transfer(two, one, 1, ledger=1, code=77)
        token = session.token
        rounds: Grown[None] = Grown()

        async def work() -> None:
            while not stop.is_set():
                await session.transfer(one, two, 1, ledger=1)
                assert await session.balance(two) == 1000
                await client.transfer(two, one, 1, ledger=1)
                assert await session.balance(one, level=Level.ALL) == 1001
                rounds.append(None)

        async def changes() -> None:
            for line in (
                "up --join n3 n4 n5 n6",
                "group add g3 n3 n4 --witness n5",
                "group remove g2",
                "member replace n1 n6",
                "fail n1",
                "fail n2",
            ):
                await rounds.by(3)
                await asyncio.to_thread(growing.run, *line.split())
            await rounds.by(3)
            stop.set()

        await asyncio.gather(work(), changes())
        assert await client.session(token).balance(two) == 999
        assert [row.transfer.id for row in await client.posted_with(o.OfCode(77))] == [paid.id]
        assert await client.lookup(paid.id, two) is o.Verdict.COMMITTED
        assert client._map.groups == {1: (6,), 3: (3, 4)}
