"""The calls of `client.books` on a real node, over HTTPS. clients/tests has the cases that all clients share."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable
from datetime import datetime, timezone
from decimal import Decimal
from enum import Enum

import pytest

import drachma
from conftest import Node
from drachma import Add, Append, Delete, Is, IsNot, PendingState, Put, Reason, Scan
from drachma.books import (
    AlreadyCommitted,
    Books,
    Bound,
    Conflict,
    Create,
    HasCommitted,
    Hold,
    Leg,
    Payment,
    PaymentRejected,
    Range,
    Receipt,
    Refused,
    Terms,
    Update,
    with_home,
)


@pytest.fixture
async def books(node: Node) -> AsyncIterator[Books]:
    async with drachma.AsyncClient(node.url, node.token, tls=node.ca, timeout=60) as client:
        await client.books.define("CHF", number=756, scale=2)
        await client.books.create("CHF", "bank", rule="none", code=7)
        yield client.books


def legs(text: str) -> list[Leg]:
    return [
        Leg("CHF", debit, credit, sweep=True) if amount == "sweep" else Leg("CHF", debit, credit, amount)
        for debit, credit, amount in map(str.split, text.split(", "))
    ]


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
    assert await told(books.reverse("order", "order", full=True)) == "conflict"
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
        assert await told(books.pay("payout", legs("seller bank 1.00, seller bank sweep"))) == "1.00 99.00"
    assert (await books.set_closed("CHF", "seller", True)).closed
    assert await told(books.pay("unlimited", legs("bank seller sweep"))) == "refused invalid_amount"


async def test_holds_and_racing_refunds(books: Books) -> None:
    await open_accounts(books, "guest", "hotel", "tax")
    await books.pay("auth", legs("guest hotel 50.00, guest tax 5.00"), hold=Hold(600))
    held = [(one.transaction, one.transfer.to) async for one in books.holds("CHF", "guest")]
    assert held == [("auth", "hotel"), ("auth", "tax")]
    assert await told(books.reverse("undo-hold", "auth", full=True)) == "not_reversible"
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
    assert await told(books.reverse("refund-rest", "night", full=True)) == "2.00 0.00 80.00"
    details = await books.get("night")
    assert (shown(*details.reversed), len(details.reversals)) == ("20.00 0.00 80.00", 4)
    assert (await books.account("CHF", "guest")).available == Decimal("100.00")


async def test_lists(books: Books) -> None:
    await open_accounts(books, "payer", "a", "b")
    since = (await books.pay("inv-1", legs("payer a 1.00, payer b 2.00"), reference="inv-88")).at
    await books.pay("inv-2", legs("payer b 5.00"), hold=Hold(expires=False), reference="inv-88")
    await books.capture("inv-3", "inv-2", [Decimal("4.00")])
    old = datetime(2020, 1, 1, tzinfo=timezone.utc)
    until = (await books.pay("old", legs("payer a 10.00"), effective_at=old, metadata={"from": "csv"})).at
    assert sorted([one.name async for one in books.search("inv-88")]) == ["inv-1", "inv-2", "inv-3"]

    page = await books.transaction_page(ledger="CHF", account="payer", since=since, limit=1)
    assert ([it.name for it in page.receipts], page.searched_to is not None) == (["old"], True)

    first = await books.statement("CHF", "payer", since=since, until=until, limit=2)
    rest = await books.statement("CHF", "payer", since=since, until=until, cursor=first.next)
    entries = [shown(one.transaction, one.other, one.balance) for one in (*first.entries, *rest.entries)]
    assert entries == ["inv-1 a 99.00", "inv-1 b 97.00", "inv-3 b 93.00"]
    assert shown(first.opening, first.closing, rest.closing, rest.next) == "100.00 93.00 93.00 None"
    imported = await books.statement("CHF", "payer", until=since, effective=True, newest=True)
    assert (imported.entries[-1].effective_at, imported.closing, imported.complete) == (old, Decimal(90), False)
    assert [it.metadata for it in imported.entries] == [{}, {"from": "csv"}]
    assert (await books.account("CHF", "payer", at=until)).balance == 93

    assert [one.name async for one in books.accounts("CHF", code=7)] == ["bank"]
    assert await books.ledger(756) in await books.ledgers()
    sums = await books.trial_balance("CHF")
    assert (sums.total.balance, sums.codes[7].balance) == (Decimal(0), (await books.account("CHF", "bank")).balance)
    with pytest.raises(Refused, match="exists_different"):
        await books.define("CHF", number=756, scale=3)


async def test_an_update_is_in_its_receipt_and_in_the_statement(books: Books) -> None:
    await open_accounts(books, "firm")
    receipt = await books.pay("grant", update=[Update("CHF", "firm", overdraft_limit="5.0", metadata={"tier": "gold"})])
    assert receipt.updated == (Update("CHF", "firm", overdraft_limit=Decimal("5.00")),)
    await books.pay("freeze", update=[Update("CHF", "firm", frozen="all")])

    statement = await books.statement("CHF", "firm")
    grant, freeze = statement.updates
    assert (grant.at, grant.metadata_changed, freeze.metadata_changed) == (receipt.at, True, False)
    assert (freeze.before, freeze.after) == (Terms("no", Decimal(5)), Terms("all", Decimal(5)))
    assert [it async for it in books.updates("CHF", "firm", newest=True)] == [freeze, grant]
    assert [it async for it in books.updates("CHF", "firm", since=freeze.at)] == [freeze]
    await books.set_chart("CHF", [drachma.books.ChartLine("Firm", "asset", match="firm")])
    assert [update.setting async for update in books.ledger_updates("CHF")] == ["chart", "time_zone"]
    assert (await books.account("CHF", "firm")).metadata is None
    past = await books.account("CHF", "firm", at=receipt.at, metadata=True)
    assert (past.frozen, past.spendable, past.metadata) == (None, None, {"tier": "gold"})


async def test_keys_change_with_the_money_and_are_read_in_one_snapshot(books: Books) -> None:
    await open_accounts(books, "fan", "band")
    await books.pay("stock", writes=[Put("show/a", b"\xff"), Put(b"show/b", "ü"), Put("show/c", ""), Add("sold", 2)])
    await books.pay(
        "ticket",
        legs("fan band 30.00"),
        conditions=[Is("show/a", b"\xff"), IsNot("show/b", "u"), Is("show/d"), IsNot("show/c"), HasCommitted("stock")],
        writes=[Append("show/a", "!"), Delete("show/b"), Add("sold", -3)],
    )
    unmet: list[Is | IsNot] = [Is("show/c"), IsNot("show/b"), Is("show/c", "x"), IsNot("show/c", "")]
    for index, condition in enumerate(unmet):
        sale = books.pay(f"sale-{index}", legs("fan band 1.00"), conditions=[condition])
        assert await told(sale) == "condition /conditions/0"
    scans = [Scan("show/"), Scan("show/", limit=1), Scan("show/b", "show/c")]
    seen = await books.read(accounts=[("CHF", "band")], keys=["sold", "show/b", b"show/c"], scans=scans)
    assert (seen.accounts[0].balance, seen.values) == (Decimal(30), (b"-1", None, b""))
    assert (seen.scans[0], seen.scans[2]) == (Range({b"show/a": b"\xff!", b"show/c": b""}, None), Range({}, None))
    assert seen.scans[1].next is not None
    assert (await books.read(scans=[Scan(seen.scans[1].next)])).scans[0].items == {b"show/c": b""}


async def test_a_batch_has_a_result_for_each_payment(books: Books) -> None:
    await open_accounts(books, "boss", "clerk")
    amounts = {"wage-1": "1.00", "wage-2": "500.00", "wage-3": "1", "open-boss": "1.00"}
    results = await books.batch([Payment(name, legs(f"boss clerk {it}")) for name, it in amounts.items()])
    assert list(map(type, results)) == [Receipt, PaymentRejected, Refused, Conflict]
    assert (await books.pay("wage-1", legs("boss clerk 1.00"))).replayed


def test_the_blocking_client_iterates(node: Node) -> None:
    with drachma.Client(node.url, node.token, tls=node.ca, timeout=60) as client:
        ledger = client.books.define("SEK", scale=2)
        create, stream = [Create("SEK", f"a{one}", "none") for one in range(100)], client.changes(ledger="SEK")
        client.books.pay("many", create=create)
        client.books.pay("large", [Leg("SEK", "a0", "z", Decimal("1" * 35 + ".01"))], create=[Create("SEK", "z")])
        names = sorted({it.name for it in client.books.accounts("SEK")})
        assert (len(names), [it.name for it in client.books.accounts("SEK", by_name=True)]) == (101, names)
        commits = client.events(ledger="SEK", types="transaction.committed")
        event = next(it for it in commits.events() if it.transaction == "large")
        assert event.receipt == client.books.get("large").receipt
        posted = next(it for it in stream.transactions() if it.name == "large").changes[-1]
        assert (posted.credit, posted.amount) == (client.books.number(ledger.number, "z"), int("1" * 35 + "01"))
        assert str(client.books.account("SEK", "z").balance) == "1" * 35 + ".01"
        assert client.whoami()["user"] == "owner"


def test_an_untrusted_certificate_and_a_wrong_token_are_named(node: Node) -> None:
    with (
        drachma.Client(node.url, node.token, timeout=2) as client,
        pytest.raises(drachma.Unavailable, match="CERTIFICATE_VERIFY"),
    ):
        client.whoami()
    with drachma.Client(node.url, "drm_wrong", tls=node.ca) as client, pytest.raises(Refused, match="unauthenticated"):
        client.whoami()


async def test_members_of_an_enum_are_their_values_and_a_generator_is_a_batch(books: Books) -> None:
    class Name(str, Enum):
        PAYMENT = "enum-1"
        ACCOUNT = "enum-fees"

    await books.create("CHF", Name.ACCOUNT)
    [receipt] = await books.batch(Payment(Name.PAYMENT, legs("bank enum-fees 1.00")) for _ in range(1))  # type: ignore[arg-type]
    assert isinstance(receipt, Receipt)
    with pytest.raises(AlreadyCommitted):
        await books.cancel(Name.PAYMENT)
    assert [it.name async for it in books.transactions(ledger="CHF", account=Name.ACCOUNT)] == ["enum-1"]
    assert with_home(Name.PAYMENT, 756, Name.ACCOUNT) == "enum-1@756:enum-fees"


async def test_a_decimal_may_have_zeros_beyond_the_scale(books: Books) -> None:
    await books.define("ISK", scale=0)
    await books.create("ISK", "bank", rule="none")
    await books.create("ISK", "zeros")
    await books.create("CHF", "zeros")

    def leg(ledger: str, amount: str) -> Leg:
        return Leg(ledger, "bank", "zeros", Decimal(amount))

    mixed = [leg("CHF", "40.0000"), leg("ISK", "40.0"), leg("CHF", "1.500"), leg("ISK", "100.00")]
    bound = Bound("ISK", "zeros", at_most=Decimal("0.00"))
    assert await told(books.pay("zeros-1", mixed, conditions=[bound])) == "40.00 40 1.50 100"
    refund = [Decimal("2.000")] * 2 + [Decimal("0.500"), Decimal("3.0")]
    assert await told(books.reverse("zeros-2", "zeros-1", refund)) == "2.00 2 0.50 3"
    limit = await books.pay("zeros-3", update=[Update("ISK", "zeros", overdraft_limit=Decimal("7.0"))])
    assert limit.updated[0].overdraft_limit == 7
    assert [it.name async for it in books.transactions(ledger="ISK", amount=Decimal("100.0"))] == ["zeros-1"]

    amounts = ["5.0", "6", "5.50"]
    results = await books.batch([Payment(f"zeros-batch-{it}", [leg("ISK", it)]) for it in amounts])
    paid = [str(it.transfers[0].amount) if isinstance(it, Receipt) else it.code for it in results]
    assert paid == ["5", "6", "invalid_amount"]
    for lossy in [leg("ISK", "40.5"), leg("CHF", "1.505"), leg("CHF", "40"), Leg("ISK", "bank", "zeros", "40.0")]:
        assert await told(books.pay("zeros-4", [lossy])) == "refused invalid_amount"


async def test_a_bad_amount_is_named_beside_a_whole_decimal(books: Books) -> None:
    await books.define("ISK", scale=0)

    def paying(text: str) -> list[Leg]:
        return [Leg(ledger, "bank", "b", Decimal(amount)) for ledger, amount in map(str.split, text.split(", "))]

    for text, message in {
        "CHF 40.00, CHF 1.234": "/transfers/1/amount: 1.234 has more than",
        "CHF 40.00, CHF 5": "/transfers/1/amount: 5 needs a point",
        "ISK 40.00, ISK 1.5": "/transfers/1/amount: 1.5 has a point",
        "CHF 40.00, ISK 40.00, CHF 1.234": "/transfers/2/amount: 1.234 has more than",
        "ISK 40.00, CHF 40.00, ISK 1.5": "/transfers/2/amount: 1.5 has a point",
    }.items():
        with pytest.raises(Refused, match=message):
            await books.pay("blame", paying(text))
        assert message in str(*await books.batch([Payment("blame", paying(text))]))

    for ledger, most, message in [
        ("CHF", Decimal("51.234"), "51.234 has more than"),
        ("CHF", Decimal(50), "50 needs a point"),
        ("ISK", Decimal("51.5"), "51.5 has a point"),
    ]:
        with pytest.raises(Refused, match=message):
            await books.transaction_page(ledger=ledger, min_amount=Decimal("40.00"), max_amount=most)
        bounds = [Bound(ledger, "bank", at_least=Decimal("-40.00")), Bound(ledger, "bank", at_most=most)]
        with pytest.raises(Refused, match=message):
            await books.pay("blame", paying(f"{ledger} 40.00"), conditions=bounds)

    with pytest.raises(Refused, match="negative"):
        await books.transaction_page(ledger="CHF", min_amount=Decimal("40.00"), max_amount=Decimal("-5.00"))
    with pytest.raises(Refused, match=r"/update/0/overdraft_limit: .*negative"):
        await books.pay("blame", paying("CHF 40.00"), update=[Update("CHF", "b", overdraft_limit=Decimal("-5.00"))])


async def test_a_negative_zero_is_zero(books: Books) -> None:
    await books.define("ISK", scale=0)
    await books.create("ISK", "bank", rule="none")
    zeros = [Leg(ledger, "bank", "nil", Decimal("0.00") * -1) for ledger in ("CHF", "ISK")]
    assert await told(books.pay("nil", zeros, create=[Create("CHF", "nil"), Create("ISK", "nil")])) == "0.00 0"
