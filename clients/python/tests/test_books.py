"""Payments by name on a real cluster of three groups."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable
from datetime import datetime, timezone
from decimal import Decimal

import pytest

import drachma
from conftest import PATIENCE, RealCluster
from drachma import PendingState, Reason
from drachma.books import AlreadyCommitted, Books, Bound, Conflict, Create, Hold, Leg, PaymentRejected, Receipt, Refused


@pytest.fixture
async def books(nine: RealCluster) -> AsyncIterator[Books]:
    async with await drachma.connect(nine.endpoints, timeout=PATIENCE) as client:
        await client.books.define("CHF", number=756, scale=2)
        await client.books.create("CHF", "bank", rule="none", code=7)
        yield client.books


def legs(text: str) -> list[Leg]:
    return [Leg("CHF", words[0], words[1], words[2]) for words in map(str.split, text.split(", "))]


def shown(*values: object) -> str:
    return " ".join(map(str, values))


async def open_accounts(books: Books, first: str, *others: str) -> None:
    """Creates accounts, and pays 100.00 into the first."""
    create = [Create("CHF", name) for name in (first, *others)]
    await books.pay(f"open-{first}", legs(f"bank {first} 100.00"), create=create)


async def told(call: Awaitable[Receipt]) -> str:
    """The amounts of a commit, or the kind of error and where it points."""
    try:
        return " ".join(str(line.amount) for line in (await call).transfers)
    except PaymentRejected as rejected:
        return " ".join(filter(None, [str(rejected.reason), rejected.receipt.field, rejected.receipt.account]))
    except Conflict:
        return "conflict"
    except Refused as refused:
        return f"refused {refused.code}"


async def test_a_name_has_one_outcome(books: Books) -> None:
    await open_accounts(books, "alice", "bob", "fees")
    first = await books.pay("order", legs("alice bob 20.00, bob fees 0.20"), metadata={"basket": "b7"})
    again = await books.pay("order", legs("alice bob 20.0, bob fees 0.2"), metadata={"basket": "b7"})
    assert (first.replayed, again.replayed, again.at) == (False, True, first.at)
    assert (await books.get("order")).receipt == first
    assert await told(books.pay("order", legs("bob fees 0.20, alice bob 20.00"))) == "conflict"
    assert await told(books.reverse("order", "order")) == "conflict"
    assert await told(books.pay("typo", legs("alice bobb 1.00"))) == "no_such_account /transfers/0 bobb"
    rich = Bound("CHF", "alice", at_least="80.01", of="available")
    assert await told(books.pay("if", legs("alice bob 1.00"), conditions=[rich])) == "condition /conditions/0"
    assert await told(books.pay("usd", [Leg("USD", "a", "b", "1.00")])) == "refused no_such_ledger"
    assert [await books.cancel(name) for name in ("typo", "late")] == [Reason.NO_SUCH_ACCOUNT, Reason.CANCELLED]
    assert await told(books.pay("late", legs("alice bob 1.00"))) == "cancelled"
    with pytest.raises(AlreadyCommitted):
        await books.cancel("order")
    bodies = ("alice bob 0.01", "bob fees 0.02", "bank alice 0.03")
    assert Counter(await asyncio.gather(*(told(books.pay("race", legs(one))) for one in bodies)))["conflict"] == 2


async def test_a_sweep_is_replayed_and_an_empty_account_closes(books: Books) -> None:
    await open_accounts(books, "seller")
    with pytest.raises(Refused, match="has a balance"):
        await books.set_closed("CHF", "seller", True)
    for _ in range(2):
        assert await told(books.pay("payout", legs("seller bank 1.00, seller bank all"))) == "1.00 99.00"
    assert (await books.set_closed("CHF", "seller", True)).closed
    assert await told(books.pay("unlimited", legs("bank seller all"))) == "refused invalid_amount"


async def test_holds_and_racing_refunds(books: Books) -> None:
    await open_accounts(books, "guest", "hotel", "tax")
    await books.pay("auth", legs("guest hotel 50.00, guest tax 5.00"), hold=Hold(600))
    held = [(one.transaction, one.transfer.to) async for one in books.holds("CHF", "guest")]
    assert held == [("auth", "hotel"), ("auth", "tax")]
    assert await told(books.reverse("undo-hold", "auth")) == "not_reversible"
    assert await told(books.capture("night", "auth", ["20.00", "0.00"], legs("bank hotel 80.00"))) == "20.00 0.00 80.00"
    details = await books.get("auth")
    assert details.hold is not None
    assert (details.hold.state, details.hold.ended_by, shown(*details.captured)) == (
        PendingState.POSTED,
        "night",
        "20.00 0.00",
    )
    assert await told(books.release("too-late", "auth")) == "pending_already_posted"
    for _ in range(2):
        refunds = (told(books.reverse(f"refund-{one}", "night", ["6.00", "0.00", "0.00"])) for one in range(6))
        assert Counter(await asyncio.gather(*refunds)) == {"6.00 0.00 0.00": 3, "exceeds_reversible /amounts/0": 3}
    assert await told(books.reverse("refund-rest", "night")) == "2.00 0.00 80.00"
    details = await books.get("night")
    assert (shown(*details.reversed), len(details.reversals)) == ("20.00 0.00 80.00", 4)
    assert (await books.account("CHF", "guest")).available == Decimal("100.00")


async def test_lists(books: Books) -> None:
    await open_accounts(books, "payer", "a", "b")
    since = (await books.pay("inv-1", legs("payer a 1.00, payer b 2.00"), reference="inv-88")).at
    await books.pay("inv-2", legs("payer b 5.00"), hold=Hold(), reference="inv-88")
    await books.capture("inv-3", "inv-2", [Decimal("4.00")])
    old = datetime(2020, 1, 1, tzinfo=timezone.utc)
    until = (await books.pay("old", legs("payer a 10.00"), effective_at=old)).at
    assert sorted([one.name async for one in books.search("inv-88")]) == ["inv-1", "inv-2", "inv-3"]

    first = await books.statement("CHF", "payer", since=since, until=until, limit=2)
    rest = await books.statement("CHF", "payer", since=since, until=until, cursor=first.next)
    entries = [shown(one.transaction, one.other, one.balance) for one in (*first.entries, *rest.entries)]
    assert entries == ["inv-1 a 99.00", "inv-1 b 97.00", "inv-3 b 93.00"]
    assert shown(first.opening, first.closing, rest.closing, rest.next) == "100.00 93.00 93.00 None"
    imported = await books.statement("CHF", "payer", until=since, effective=True, newest=True)
    assert (imported.entries[0].effective_at, imported.closing, imported.complete) == (old, Decimal(90), False)
    assert (await books.account("CHF", "payer", at=until)).balance == 93

    assert [one.name async for one in books.accounts("CHF", code=7)] == ["bank"]
    assert await books.ledger(756) in await books.ledgers()
    sums = await books.trial_balance("CHF")
    assert (sums.total.balance, sums.codes[7].balance) == (Decimal(0), (await books.account("CHF", "bank")).balance)
    with pytest.raises(Refused, match="other content"):
        await books.define("CHF", number=756, scale=3)
