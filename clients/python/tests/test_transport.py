"""Retries, the shared back-off and the change stream against a fake node, with both clients."""

from __future__ import annotations

import asyncio
import json
import os
import threading
import time
from itertools import islice

import pytest

import drachma
from conftest import LEGS, ROOT, Connect, Fake, Json, Seen, arrival
from drachma.books import Conflict, Payment, PaymentRejected, Refused, Report
from drachma.changes import Change, CursorDiverged, KeysTrimmed, StreamRefused

RULES = json.loads((ROOT / "clients/tests/retries.json").read_text())
RESPONSES: dict[str, Json] = RULES["responses"]
OUTCOMES = {PaymentRejected: "rejected", Conflict: "conflict", Refused: "refused", drachma.Denied: "refused"}


def committed(seen: Seen) -> Json:
    return {"status": 201, "body": {"id": seen.headers["Idempotency-Key"], "outcome": "committed"}}


@pytest.mark.parametrize("scenario", RULES["scenarios"], ids=lambda it: it["name"])
async def test_the_retry_rules(scenario: Json, fake: Fake, connect: Connect) -> None:
    fake.give(*(RESPONSES[name] for name in scenario["responses"]))
    urls = ["http://127.0.0.1:2", fake.urls[1]] if scenario.get("a_is_closed") else fake.urls
    attempt_timeout, began, code = scenario.get("attempt_ms", 30_000) / 1000, time.monotonic(), None
    async with connect(urls, cluster=scenario.get("cluster"), attempt_timeout=attempt_timeout) as it:
        try:
            receipt = await it.pay(timeout=scenario.get("timeout_ms", 30_000) / 1000)
            result = "replayed" if receipt.replayed else "committed"
        except drachma.DrachmaError as error:
            result, code = "unknown" if isinstance(error, drachma.NotFinal) else OUTCOMES[type(error)], error.code
    visits = "".join(seen.path[1] for seen in fake.seen)
    assert scenario | {"result": result, "code": code, "visits": visits} == {"code": code, "visits": visits} | scenario
    assert scenario.get("at_least_ms", 0) <= 1000 * (time.monotonic() - began) < 20_000
    for seen in fake.seen:
        headers = [seen.headers[name] for name in ("Authorization", "Idempotency-Key", "Drachma-Cluster")]
        assert headers == ["Bearer drm_secret", "k", "c1"]
        assert seen.body == {"transfers": [{"ledger": "EUR", "from": "a", "to": "b", "amount": "1.00", "code": 1}]}


async def test_later_calls_keep_the_endpoint_and_the_connection_that_worked(fake: Fake, connect: Connect) -> None:
    fake.give(RESPONSES["cut"], RESPONSES["committed"])
    async with connect(fake.urls, attempt_timeout=None) as it:
        await it.pay()
        await it.pay()
    first, second, third = fake.seen
    assert first.headers["Prefer"] == "wait=5"
    assert (third.path, third.port) == ("/b/v1/transactions", second.port)
    with pytest.raises(Refused, match="client_closed"):
        await it.pay()


async def test_a_group_that_is_down_does_not_turn_new_calls_away_from_a_node(fake: Fake, connect: Connect) -> None:
    def respond(seen: Seen) -> Json:
        if seen.headers["Idempotency-Key"] != "down":
            return committed(seen)
        time.sleep(0.5)
        return RESPONSES["unavailable"] | {"headers": {"Drachma-Cluster": "c1", "Retry-After": "3600"}}

    fake.respond = respond
    async with connect(fake.urls, concurrency=1) as it:
        with pytest.raises(drachma.Unavailable):
            await it.pay("down")
        await it.pay(timeout=1.5)
    assert [(seen.path[1], seen.headers["Prefer"]) for seen in fake.seen] == [("a", "wait=1, fail-fast")] * 2


async def test_waiting_calls_share_one_back_off_and_few_connections(fake: Fake, connect: Connect) -> None:
    fake.give(RESPONSES["gateway 502"])
    async with connect(fake.urls[:1], concurrency=8, timeout=60) as it:
        began, calls = time.monotonic(), [it.pay(f"k{index}") for index in range(200)]
        await arrival(fake, 8)
        with pytest.raises(drachma.Unavailable):
            await it.pay(timeout=0.5)
        # One attempt for each of the 8 + 2 slots, and then two for each pause. Pauses double from 25 ms to 1 s.
        assert len(fake.seen) <= 10 + 2 * (6 + time.monotonic() - began)
        fake.respond = committed
        assert [receipt.name for receipt in await asyncio.gather(*calls)] == [f"k{index}" for index in range(200)]
    # The call that ran out of time may have cut its connection.
    assert len({seen.port for seen in fake.seen}) <= 10 + 1


async def test_long_polls_leave_room_for_payments(fake: Fake, connect: Connect) -> None:
    news = threading.Event()
    fake.respond = lambda seen: committed(seen) if seen.body else page(str(news.wait(60)))
    async with connect(fake.urls, concurrency=4) as it:
        polls = [it.start(it.client.changes().page) for _ in range(20)]
        await arrival(fake, 1)
        await it.pay()
        assert not any(poll.done() for poll in polls)
        news.set()
        await asyncio.gather(*polls)


async def test_a_report_passes_a_node_that_hangs_and_gets_all_its_time_in_one_attempt_outside_the_slots_of_payments(
    fake: Fake, connect: Connect
) -> None:
    done, body = threading.Event(), {"lines": [], "totals": {"of_a_later_version": 1}, "complete": True}
    body |= {"dates": "effective", "time_zone": "UTC"}
    fake.respond = lambda seen: committed(seen) if seen.body else {"status": 200 * done.wait(60), "body": body}
    async with connect([fake.urls[0].replace("/a", "/hung"), fake.urls[1]], concurrency=1, attempt_timeout=0.2) as it:
        report = it.start(it.client.books.report, "EUR", timeout=3600)
        await arrival(fake, 1)
        await it.pay()
        asyncio.get_running_loop().call_later(0.6, done.set)
        assert await report == Report((), {}, True, "effective", "UTC")
    asked = [(seen.path, seen.headers["Prefer"]) for seen in fake.seen if not seen.body]
    assert asked == [("/b/v1/ledgers/EUR/report", "wait=900")]


def test_a_report_that_has_failed_or_has_taken_most_of_its_time_is_not_begun_again(fake: Fake) -> None:
    def late(_: Seen) -> Json:
        time.sleep(0.5)
        return RESPONSES["unavailable"]

    fake.give({"status": 503, "body": {"code": "report_failed", "outcome": "unknown"}})
    with drachma.Client(fake.urls, "t") as client:
        with pytest.raises(drachma.NotFinal, match="report_failed"):
            client.books.report("EUR")
        fake.respond = late
        with pytest.raises(drachma.NotFinal):
            client.books.report("EUR", timeout=1)
    assert len(fake.seen) <= 2


async def test_cancelled_tasks_give_their_slots_back(fake: Fake) -> None:
    fake.give(RESPONSES["silence"])
    async with drachma.AsyncClient(fake.urls, "t", concurrency=1) as client:
        calls = [asyncio.create_task(client.books.pay("k", LEGS)) for _ in range(5)]
        await arrival(fake, 1)
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        fake.respond = committed
        assert (await client.books.pay("next", LEGS)).name == "next"


@pytest.mark.filterwarnings("ignore:.*fork")
def test_a_forked_process_opens_its_own_connection(fake: Fake) -> None:
    fake.respond = committed
    with drachma.Client(fake.urls, "t") as client:
        client.books.pay("before", LEGS)
        if not (child := os.fork()):
            try:
                client.books.pay("child", LEGS)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        client.books.pay("after", LEGS)
    before, in_child, after = (seen.port for seen in fake.seen)
    assert before == after != in_child


def test_a_batch_repeats_only_what_is_unknown_and_then_doubts_refusals(fake: Fake) -> None:
    def results(**outcomes: str) -> Json:
        rows = [
            {"id": name, "replayed": False, "problem": RESPONSES[it]["body"] | {"detail": ""}}
            for name, it in outcomes.items()
        ]
        return {"status": 200, "body": {"results": rows}}

    fake.give(
        results(a="denied", b="unavailable", c="unavailable"),
        results(c="denied", b="denied"),
        results(b="denied", c="conflict"),
    )
    with drachma.Client(fake.urls, "t") as client:
        outcomes = client.books.batch([Payment(name, LEGS) for name in "abc"])
    assert list(map(type, outcomes)) == [drachma.Denied, drachma.Unknown, Conflict]
    assert ["".join(it["id"] for it in seen.body["transactions"]) for seen in fake.seen] == ["abc", "bc", "bc"]


def test_a_statement_is_filled_from_short_pages(fake: Fake) -> None:
    def part(following: str | None, *amounts: str) -> Json:
        data = [{"at": "2026-01-01T00:00:00Z", "other": "b", "amount": it, "balance": it, "code": 1} for it in amounts]
        return {
            "status": 200,
            "body": {"opening": "0", "closing": "3", "complete": True, "data": data, "next": following}
            | {"dates": "posted", "time_zone": "UTC"},
        }

    fake.give(part("x", "1"), part("y"), part("z", "2"))
    with drachma.Client(fake.urls, "t") as client:
        statement = client.books.statement("EUR", "a", limit=2)
    assert ([str(it.amount) for it in statement.entries], statement.next) == (["1", "2"], "z")
    assert fake.seen[-1].path == "/a/v1/ledgers/EUR/accounts/a/entries?cursor=y&limit=1"


def page(cursor: str, *changes: object) -> Json:
    head = {"cursor": "t", "timestamp": "7", "date": "2026-01-01T00:00:00.000000Z", "id": "1@1", "name": None}
    transactions = [head | {"changes": [it]} for it in changes]
    return {"status": 200, "body": {"transactions": transactions, "cursor": cursor, "has_more": False}}


def test_the_stream_follows_its_cursor_over_empty_pages_and_failures(fake: Fake) -> None:
    posted = {"type": "transfer_posted", "amount": str(2**128 - 1), "of_a_later_version": 1}
    failures = [RESPONSES["unavailable"], RESPONSES["gateway 403"], page("z", "not a change")]
    fake.give(page("x", posted), page("y"), *failures, page("z", {"type": "key_set", "key": "/w==", "value": ""}))
    with drachma.Client(fake.urls, "t") as client:
        changes = [it.changes[0] for it in islice(client.changes(keys="").transactions(), 2)]
    assert changes == [Change("transfer_posted", amount=2**128 - 1), Change("key_set", key=b"\xff", value=b"")]
    visits = zip("aaabab", ["start", *"xyyyy"], strict=True)
    assert [seen.path for seen in fake.seen] == [f"/{node}/v1/changes?keys=&from={at}" for node, at in visits]


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        ("keys_trimmed", KeysTrimmed),
        ("cursor_diverged", CursorDiverged),
        ("invalid_request", StreamRefused),
        ("denied", drachma.Denied),
    ],
)
def test_refusals_of_the_stream_have_types(code: str, kind: type[Exception], fake: Fake) -> None:
    fake.give({"status": 400, "body": {"code": code, "outcome": "refused"}})
    with drachma.Client(fake.urls, "t") as client, pytest.raises(kind):
        client.changes().page()
