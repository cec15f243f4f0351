"""What the client checks without a node."""

from __future__ import annotations

import asyncio
import json
import pickle
import re
from collections.abc import Callable
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any

import pytest

import drachma
from conftest import ROOT, Fake
from drachma.books import BlockingBooks, Books, Hold, Leg, Payment, PaymentRejected, Refused, Update, with_home
from drachma.changes import AsyncChangeStream, ChangeStream
from drachma.events import AsyncEventStream, EventStream
from drachma.keys import AsyncLock, BlockingKeys, Keys, Lock

HOMES = json.loads((ROOT / "clients/tests/names.json").read_text())


def paying(amount: Any) -> Callable[[Any], object]:
    return lambda books: books.pay("k", [Leg("EUR", "a", "b", amount)])


@pytest.mark.parametrize(
    "call",
    [
        *map(paying, ["all", 1.5, True, None, Decimal("NaN"), Decimal("1e999999999"), 10**5000]),
        *(lambda books, name=name: books.pay(name) for name in [" k", '"k"', "k\n", "é", 7, *HOMES["malformed"]]),
        lambda books: books.reverse("k", None, full=True),
        lambda books: books.reverse("k", "order"),
        lambda books: books.reverse("k", "order", ["1.00"], full=True),
        lambda books: books.capture("k", "hold", None, full="false"),
        lambda books: books.capture("k", "hold", b"12"),
        lambda books: books.pay("k", [Leg("EUR", "a", "b", "1.00", sweep=True)]),
        lambda books: books.pay("k", [Leg("EUR", "a", "b", "1.00", up_to="2.00")]),
        lambda books: books.pay("k", [Leg("EUR", "a", "b", up_to="2.00", sweep=True)]),
        lambda books: books.pay("k", [Leg("EUR", {"a", "c"}, "b", "1.00")]),  # type: ignore[arg-type]
        lambda books: books.pay("k", [Leg("EUR", "a", "b", "1.00")], hold=Hold(None)),
        lambda books: books.pay("k", [Leg("EUR", "a", "b", "1.00")], hold=0),
        lambda books: books.pay("k", writes=[drachma.Delete("\udce4")]),
        lambda books: books.pay("k", writes=[drachma.Delete("k")], reference="\udce4"),
        lambda books: books.capture("k", "hold", "12"),
        lambda books: books.cancel("a/../b"),
        lambda books: books.create("EUR", ".."),
        lambda books: books.account("EUR", ""),
        lambda books: books.account("EUR", "a", at=datetime(2026, 1, 1)),
        lambda books: books.pay("k", [("EUR", "a", "b", "1.00")]),
        lambda books: books.pay("k", conditions=[drachma.Put("k", "v")]),
        lambda books: books.pay("k", writes=[drachma.Put("k", 7)]),  # type: ignore[arg-type]
        lambda books: books.pay("k", writes=[drachma.Put("k", "v", ttl=10)]),
        lambda books: books.pay("k", metadata={"a": object()}),
        lambda books: books.pay("k", timeout=0),
        lambda books: books.read(keys="ab"),
        lambda books: books.transaction_page(metadata={"customer": None}),
        lambda books: books.transaction_page(text="\udce4"),
        lambda books: books.transaction_page(ledger="EUR", min_amount=1.5),
        lambda books: books.report("EUR", until=datetime(2026, 1, 1)),
        lambda books: books.pay("k", update=[Update("EUR", "a", overdraft_limit=0.5)]),  # type: ignore[arg-type]
        lambda books: books.pay("k", update=[Update("EUR", "a", metadata={"email": None})]),  # type: ignore[dict-item]
        lambda books: books.pay("k", update=[("EUR", "a")]),
        lambda books: books.close_period("EUR", datetime(2026, 1, 1)),
        lambda books: books.close_period("EUR", None),
        lambda books: books.set_chart("EUR", [("Cash", "asset")]),
    ],
)
def test_a_mistake_is_refused_and_nothing_is_sent(call: Callable[[Any], object], fake: Fake) -> None:
    with drachma.Client(fake.urls, "t", timeout=1) as client, pytest.raises(Refused):
        call(client.books)
    assert not fake.seen


@pytest.mark.parametrize(
    "extras",
    [{"reference": "half of \ud83d"}, {"writes": [drachma.Put("k", "\udce4")]}, {"effective_at": datetime(2026, 1, 1)}],
)
def test_a_mistake_in_a_batch_names_its_payment(extras: Any, fake: Fake) -> None:
    with drachma.Client(fake.urls, "t") as client, pytest.raises(Refused, match="because of payout-2") as caught:
        client.books.batch([Payment("payout-1"), Payment("payout-2", **extras)])
    assert str(caught.value.field).startswith("/transactions/1")
    assert not fake.seen


def test_zero_is_a_limit_and_only_a_forced_transfer_says_so(fake: Fake) -> None:
    fake.give({"status": 201, "body": {"id": "k", "outcome": "committed"}})
    legs = [Leg("JPY", "a", "b", 1), Leg("JPY", "b", "c", 1, force=True)]
    with drachma.Client(fake.urls, "t") as client:
        client.books.pay("k", legs, update=[Update("JPY", "a", overdraft_limit=0)])
    assert [it.get("force") for it in fake.seen[0].body["transfers"]] == [None, True]
    assert fake.seen[0].body["update"] == [{"ledger": "JPY", "name": "a", "overdraft_limit": "0"}]


def test_a_closing_gets_all_its_time_and_a_later_one_settles_it_after_a_lost_response(fake: Fake) -> None:
    fake.give({"fault": "cut"}, {"status": 409, "body": {"code": "already_closed", "outcome": "refused"}})
    with drachma.Client(fake.urls, "t") as client, pytest.raises(Refused, match="already_closed"):
        client.books.close_period("EUR", datetime(2026, 1, 1, tzinfo=timezone.utc), timeout=3600)
    assert [it.headers["Prefer"] for it in fake.seen] == ["wait=900"] * 2


def test_a_misspelt_argument_is_not_ignored(fake: Fake) -> None:
    with pytest.raises(TypeError, match="condition;"):
        drachma.Client(fake.urls, "t").books.pay("k", condition=[])  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="clutser"):
        drachma.Client(fake.urls, "t", clutser="c1")  # type: ignore[call-arg]


@pytest.mark.parametrize(
    "wrong",
    [
        *({"endpoints": it} for it in [[], "127.0.0.1:7101", "http://me:secret@a", "http://a:b", "http://a:70000"]),
        *({"token": it} for it in ["", "secret\nb", None]),
        {"concurrency": 0},
        {"tls": "/no/such/file"},
    ],
)
def test_a_wrong_option_is_named_without_secrets(wrong: dict[str, Any]) -> None:
    arguments: dict[str, Any] = {"endpoints": "https://a", "token": "secret"} | wrong
    with pytest.raises(Refused) as caught:
        drachma.Client(**arguments)
    assert [caught.value.field] == list(wrong)
    assert "secret" not in str(caught.value)


def test_an_async_client_refuses_a_second_event_loop() -> None:
    client = drachma.AsyncClient("http://127.0.0.1:2", "t", timeout=0.01)
    with pytest.raises(drachma.Unavailable):
        asyncio.run(client.whoami())
    with pytest.raises(RuntimeError, match="one event loop"):
        asyncio.run(client.whoami())


def test_homes() -> None:
    for case in HOMES["formed"]:
        try:
            assert with_home(case["name"], case["ledger"], case["account"]) == case["result"]
        except Refused:
            assert case["result"] is None


def test_both_clients_have_the_same_calls() -> None:
    for pair in [
        (drachma.Client, drachma.AsyncClient),
        (BlockingBooks, Books),
        (BlockingKeys, Keys),
        (ChangeStream, AsyncChangeStream),
        (Lock, AsyncLock),
        (EventStream, AsyncEventStream),
    ]:
        one, other = ({name for name in dir(kind) if name[0] != "_"} for kind in pair)
        assert one == other


def test_the_reasons_are_those_of_the_api() -> None:
    rows = re.findall(r"^\| 402 \| ([^|]+)\|", (ROOT / "docs/reference/errors.md").read_text(), re.MULTILINE)
    assert set(re.findall(r"\w+", " ".join(rows))) == {f"{it}" for it in drachma.Reason}


def test_a_rejection_of_a_later_version_is_final_and_can_be_pickled(fake: Fake) -> None:
    fake.give({"status": 402, "body": {"code": "new", "outcome": "rejected"}})
    with drachma.Client(fake.urls, "t") as client, pytest.raises(PaymentRejected) as caught:
        client.books.pay("k")
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (str(copy), copy.receipt) == (str(caught.value), caught.value.receipt)
    assert (copy.reason, copy.code) == (drachma.Reason.OTHER, "new")
