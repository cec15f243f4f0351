"""Keys against a fake node, with both clients. clients/tests/test_keys.py has the tests on a real cluster."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

import drachma
from conftest import Connect, Fake, Json, Node, Seen, arrival
from drachma import Add, HasRevision, Is, Put, Swap
from drachma.books import Refused
from drachma.keys import ConditionFailed, ResultLost, View

CUT = {"fault": "cut"}


def problem(status: int, code: str, outcome: str = "refused") -> Json:
    return {"status": status, "body": {"code": code, "outcome": outcome}}


def ok(**body: object) -> Json:
    return {"status": 200, "body": body}


def value(text: str, revision: int) -> Json:
    return {"status": 200, "headers": {"Drachma-Cluster": "c1", "ETag": f'"{revision}"'}, "body": text}


def page(*rows: str, **cursors: str) -> Json:
    """Each row is a key and its revision, and a value unless it was deleted."""
    data = [dict(zip(["key", "revision", "value"], it.split(), strict=False)) for it in rows]
    return {"status": 200, "body": {"data": data, "next": None, **cursors}}


UNAVAILABLE, STALE = problem(503, "unavailable", "unknown"), problem(412, "precondition_failed")


@pytest.mark.parametrize(
    "call",
    [
        lambda keys: keys.get(""),
        lambda keys: keys.put("k", 7),
        lambda keys: keys.put("k", "v", ttl=0),
        lambda keys: keys.put("k", "v", ttl=float("nan")),
        lambda keys: keys.put("k", "v", if_revision=0),
        lambda keys: keys.put("k", "v", if_revision=None),
        lambda keys: keys.delete("k", if_revision=None),
        lambda keys: keys.put("k", "v", if_revision=1, if_absent=True),
        lambda keys: keys.delete("k", idempotency_key=""),
        lambda keys: keys.transact(reads="ab"),
        lambda keys: keys.lock("k", ttl=None),
    ],
)
def test_a_mistake_is_refused_and_nothing_is_sent(call: Callable[[Any], object], fake: Fake) -> None:
    with drachma.Client(fake.urls, "t", timeout=1) as client, pytest.raises(Refused):
        call(client.keys)
    assert not fake.seen


async def test_each_write_keeps_its_own_idempotency_key(fake: Fake, connect: Connect) -> None:
    done = ok(revision="7", deleted=True, results=[{"number": "1"}], reads=[])
    fake.respond = lambda _: [done, CUT][len(fake.seen) % 2]
    async with connect(fake.urls) as it:
        keys = it.client.keys
        assert await it.start(keys.put, "k", b"\xff", if_revision=6) == 7
        assert await it.start(keys.delete, "k")
        assert await it.start(keys.add, "k") == 1
        await it.start(keys.add, "k", idempotency_key="mine")
    names = [seen.headers["Idempotency-Key"] for seen in fake.seen]
    assert (names[::2], len(set(names)), names[-1]) == (names[1::2], 4, "mine")


async def test_a_replay_without_its_result_is_never_written_again(fake: Fake, connect: Connect) -> None:
    fake.give(ok(revision="7"), value("41", 7), ok(revision="8"), value("50", 9), ok())
    async with connect(fake.urls) as it:
        assert await it.start(it.client.keys.add, "k") == 41
        with pytest.raises(ResultLost):
            await it.start(it.client.keys.add, "k")
        with pytest.raises(ResultLost):
            await it.start(it.client.keys.put, "k", "v")
    assert len(fake.seen) == 5


async def test_a_watch_skips_old_changes_and_reports_what_vanished_in_a_gap(fake: Fake, connect: Connect) -> None:
    fake.give(
        page("a 5 without-cursor"),
        page("a 5 x", next="n", watch="w1"),
        page("b 6 x", "c 7 x"),
        page("a 3 old", "a 4", "a 5 x", "gone 6", watch="w2"),
        page("a 8 y", "c 9", watch="w3"),
        problem(410, "watch_expired"),
        problem(403, "denied"),
        page("a 8 y", "d 11 z", watch="w4"),
    )
    async with connect(fake.urls) as it:
        watch = it.client.keys.watch("")

        async def following() -> tuple[list[str], bytes]:
            view: View = await (it.start(next, watch) if it.is_blocking else anext(watch))
            changes = [f"{one.key.decode()}={one.entry and one.entry.text}" for one in view.changes]
            return changes, b"".join(view.entries)

        assert await following() == (["a=x", "b=x", "c=x"], b"abc")
        assert await following() == (["a=y", "c=None"], b"ab")
        with pytest.raises(drachma.Denied):
            await following()
        assert await following() == (["b=None", "d=z"], b"ad")
    assert [seen.path.rpartition("=")[2] for seen in fake.seen[2:6]] == ["n", "w1", "w2", "w3"]


def script(fake: Fake, *responses: Json | int) -> None:
    """As `Fake.give`. A number stands for the value of the first request, with this revision."""

    def respond(_: Seen) -> Json:
        given = responses[min(len(fake.seen), len(responses)) - 1]
        if isinstance(given, int):
            return value(fake.seen[0].body.decode(), given)
        time.sleep(given.get("delay", 0))
        return given

    fake.respond = respond


def summary(fake: Fake) -> list[str]:
    def line(it: Seen) -> str:
        condition = it.headers.get("If-Match") or it.headers.get("If-None-Match")
        return " ".join(filter(None, [it.method, condition, "once" * ("Idempotency-Key" in it.headers)]))

    return list(map(line, fake.seen))


async def test_a_lock_recovers_from_lost_renewals_and_leaves_no_history(fake: Fake, connect: Connect) -> None:
    script(fake, ok(revision="1"), UNAVAILABLE, STALE, 2, ok(revision="3"), CUT, STALE, 4, ok(deleted=True))
    async with connect(fake.urls) as it:
        lock = await it.start(it.client.keys.lock, "k", ttl=4.5)
        await arrival(fake, 5)
        assert not await it.start(lock.wait_lost, 0.3)
        await it.start(lock.release)
        assert (lock.token, lock.is_held, lock.condition) == (1, False, Is(b"k", fake.seen[0].body))
    renewal = ['PUT "1"', 'PUT "1"', "GET", 'PUT "2"']
    assert summary(fake) == ["PUT * once", *renewal, 'DELETE "3"', 'DELETE "3"', "GET", 'DELETE "4"']


LATE, GONE = ok(revision="1") | {"delay": 1.1}, problem(404, "no_such_key")


async def test_a_slow_acquisition_is_renewed_before_it_returns(fake: Fake, connect: Connect) -> None:
    script(fake, LATE, CUT, STALE, 2, ok(revision="3"))
    async with connect(fake.urls) as it:
        lock = await it.start(it.client.keys.lock, "k", ttl=1)
        assert summary(fake)[:5] == ["PUT * once", 'PUT "1"', 'PUT "1"', "GET", 'PUT "2"']
        assert (lock.token, lock.is_held) == (1, True)


async def test_an_acquisition_that_has_already_ended_counts_as_failed(fake: Fake, connect: Connect) -> None:
    script(fake, LATE, STALE, value("other", 2), LATE, STALE, GONE, GONE, ok(revision="3"))
    async with connect(fake.urls) as it:
        with pytest.raises(ConditionFailed):
            await it.start(it.client.keys.lock, "k", ttl=3, wait=0)
        assert (await it.start(it.client.keys.lock, "k", ttl=3)).token == 3


def test_an_acquisition_without_an_answer_does_not_advise_a_repetition(fake: Fake) -> None:
    fake.give(UNAVAILABLE)
    with drachma.Client(fake.urls, "t", timeout=0.3) as client, pytest.raises(drachma.NotFinal) as caught:
        client.keys.lock("k", ttl=30)
    assert "may stay taken" in str(caught.value)
    assert "idempotency" not in str(caught.value)


@pytest.mark.parametrize("renewal", [{"fault": "silence"}, UNAVAILABLE, problem(403, "denied")], ids=str)
async def test_a_lock_that_cannot_be_renewed_is_lost(renewal: Json, fake: Fake, connect: Connect) -> None:
    fake.give(ok(revision="1"), renewal)
    async with connect(fake.urls) as it:
        lock = await it.start(it.client.keys.lock, "k", ttl=0.3)
        assert await asyncio.wait_for(it.start(lock.wait_lost), 20)
        assert not lock.is_held


async def test_a_contender_only_reads_until_the_lock_is_free_even_if_the_watch_is_down(
    fake: Fake, connect: Connect
) -> None:
    taken, held = problem(412, "precondition_failed", "rejected"), value("other", 1)
    down = UNAVAILABLE | {"headers": {"Drachma-Cluster": "c1", "Retry-After": "3600"}}
    fake.give(taken, taken, held, page(watch="w"), held, down, problem(404, "no_such_key"), ok(revision="2"))
    async with connect(fake.urls) as it:
        with pytest.raises(ConditionFailed):
            await it.start(it.client.keys.lock, "k", ttl=3600, wait=0)
        assert (await it.start(it.client.keys.lock, "k", ttl=3600)).token == 2
    assert summary(fake) == ["PUT * once"] * 2 + ["GET"] * 5 + ["PUT * once"]
    assert fake.seen[1].headers["Idempotency-Key"] != fake.seen[7].headers["Idempotency-Key"]
    assert fake.seen[3].headers["Prefer"] == "wait=0"


async def test_a_transaction_under_a_lock_on_a_real_node(node: Node) -> None:
    async with drachma.AsyncClient(node.url, node.token, tls=node.ca, timeout=60) as client:
        keys = client.keys
        left = await keys.put("pair/left", "L")
        writes: list[Put | Swap | Add] = [
            Swap("pair/left", "pair/right"),
            Put("pair/brief", "", ttl=timedelta(hours=1)),
            Add("pair/moves", 1),
        ]
        async with await keys.lock("pair-lock", ttl=60) as lock:
            done = await keys.transact(conditions=[lock.condition, HasRevision("pair/left", left)], writes=writes)
        assert (done.results, await keys.get("pair-lock")) == ((None, None, 1), None)
        found = [(it.key, it.text, it.revision, it.expires_at is None) async for it in keys.list("pair/")]
        assert found == [
            (b"pair/brief", "", done.revision, False),
            (b"pair/moves", "1", done.revision, True),
            (b"pair/right", "L", done.revision, True),
        ]
        with pytest.raises(ConditionFailed):
            await keys.transact(conditions=[lock.condition], writes=writes)
