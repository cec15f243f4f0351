"""Makes the calls of the tests in clients/tests with the asyncio client; with `--blocking`, with the other one."""

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import date, datetime
from functools import partial
from typing import Any

import drachma
from drachma.books import (
    AlreadyCommitted,
    ChartLine,
    Conflict,
    Hold,
    Leg,
    Line,
    PaymentRejected,
    Receipt,
    Refused,
    Update,
)

Json = dict[str, Any]
Client = drachma.Client | drachma.AsyncClient


class InThreads:
    """Runs the methods of a blocking object in threads, so that the same code drives both clients."""

    def __init__(self, inner: object) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return partial(asyncio.to_thread, getattr(self.inner, name))


IS_BLOCKING = "--blocking" in sys.argv
awaitable = InThreads if IS_BLOCKING else lambda inner: inner


def shown(receipt: Receipt) -> Json:
    is_rejected = isinstance(receipt.outcome, drachma.Reason)
    outcome = {"outcome": "rejected", "code": str(receipt.outcome)} if is_rejected else {"outcome": "committed"}
    return outcome | {"replayed": receipt.replayed, "account": receipt.account} | moved(receipt.transfers)


def moved(rows: Sequence[Any]) -> Json:
    return {"amounts": [str(it.amount) for it in rows], "forced": [it.forced for it in rows]}


async def changes(stream: Any, cursor: str, last: str) -> Json:
    transactions = []
    while True:
        page = await stream.page(cursor)
        cursor = page.cursor
        for it in page.transactions:
            rows = [f"{change.type} {change.amount or ''}" for change in it.changes]
            transactions.append({"cursor": it.cursor, "name": it.name, "changes": rows})
            if it.name == last:
                return {"transactions": transactions}


def row(*cells: object, transfers: Iterable[Line] = ()) -> str:
    return " ".join("-" if cell is None else str(cell) for cell in (*cells, *(it.amount for it in transfers)))


def arguments(members: Json) -> Json:
    """The members of a query or a body as keyword arguments."""
    result = dict(members)
    for name in members.keys() & {"since", "until", "before", "effective_at"}:
        kind = datetime if "T" in members[name] else date
        result[name] = kind.fromisoformat(members[name].replace("Z", "+00:00"))
    if "dates" in result:
        result["effective"] = result.pop("dates") == "effective"
    return result


async def everything(rows: Any) -> list[Any]:
    return await asyncio.to_thread(list, rows) if IS_BLOCKING else [it async for it in rows]


async def events(stream: Any, cursor: str, count: int) -> Json:
    rows, balances = [], set()
    while len(rows) < count:
        page = await stream.page(cursor)
        cursor = page.cursor
        for it in page.events:
            rows.append(row(it.type, it.transaction or it.data.get("name"), it.reference, transfers=it.transfers))
        balances |= {row(it.name, it.balance) for it in page.accounts}
    return {"outcome": "read", "rows": rows, "balances": sorted(balances), "cursor": cursor}


async def call(client: Client, line: Json) -> Json:
    books = awaitable(client.books)
    key, body, timeout = line["key"], arguments(line.get("body", {})), line["timeout_ms"] / 1000
    ledger, query = line.get("ledger"), arguments(line.get("query", {})) | {"timeout": timeout}
    match line["call"]:
        case "list":
            pages = [await books.transaction_page(limit=2, **query)]
            while pages[-1].next:
                pages.append(await books.transaction_page(limit=2, cursor=pages[-1].next, **query))
            found = [it for page in pages for it in page.receipts]
            assert found == await everything(client.books.transactions(**query))
            return {"outcome": "read", "rows": [row(it.name, it.outcome, transfers=it.transfers) for it in found]}
        case "accounts":
            found = await everything(client.books.accounts(ledger, **query))
            return {"outcome": "read", "rows": [row(it.name, it.balance) for it in found]}
        case "account":
            it = await books.account(ledger, key, metadata=True)
            pairs = [row(*pair) for pair in sorted(it.metadata.items())]
            return {"outcome": "read", "rows": [row(it.frozen, it.overdraft_limit, it.spendable), *pairs]}
        case "updates":
            found = await everything(client.books.updates(ledger, key))
            rows = [row(it.transaction, it.by, it.after.frozen, it.after.overdraft_limit) for it in found]
            return {"outcome": "read", "rows": rows}
        case "close":
            closed = await books.close_period(ledger, **query)
            return {
                "outcome": "closed",
                "before": closed.closed_before.isoformat(),
                "preview": closed.preview is not None,
            }
        case "closing":
            before = await books.closed_before(ledger)
            return {"outcome": "read", "before": before and before.isoformat()}
        case "events":
            return await events(awaitable(client.events(limit=2, **query)), line["from"], line["count"])
        case "chart":
            lines = [ChartLine(**it) for it in line["lines"] or []]
            chart = await (books.set_chart(ledger, lines) if lines else books.chart(ledger))
            return {"outcome": "read", "rows": [row(it.label, it.type, it.match, it.code) for it in chart.lines]}
        case "report":
            report = await books.report(ledger, **query)
            rows = [row(it.label, it.opening, it.debits, it.credits, it.change, it.closing) for it in report.lines]
            earnings = str(report.totals["earnings"].change) if "earnings" in report.totals else None
            return {"outcome": "read", "rows": rows, "earnings": earnings, "complete": report.complete}
        case "changes":
            stream = client.changes(ledger="STREAM", keys="stream/", limit=2, timeout=timeout)
            return await changes(awaitable(stream), line["of"], key)
        case "get":
            return shown((await books.get(key, timeout=timeout)).receipt)
        case "cancel":
            return {"outcome": "rejected", "code": str(await books.cancel(key, timeout=timeout))}
        case "statement":
            pages = [await books.statement(ledger, key, limit=2)]
            while pages[-1].next:
                pages.append(await books.statement(ledger, key, limit=2, cursor=pages[-1].next))
            return {"outcome": "read"} | moved([entry for page in pages for entry in page.entries])
    if "hold" in body:
        body["hold"] = Hold(**body["hold"])
    body["update"] = [Update(**it) for it in body.get("update", [])]
    body["transfers"] = [Leg(from_=it.pop("from"), **it) for it in map(dict, body.get("transfers", []))]
    names = [key] if line["call"] == "pay" else [key, line["of"]]
    return shown(await getattr(books, line["call"])(*names, **body, timeout=timeout))


async def answer(client: Client, line: Json) -> Json:
    try:
        return await call(client, line)
    except PaymentRejected as rejected:
        return shown(rejected.receipt)
    except Conflict:
        return {"outcome": "conflict"}
    except AlreadyCommitted:
        return {"outcome": "already_committed"}
    except (Refused, drachma.Denied) as refused:
        return {"outcome": "refused", "code": refused.code}
    except drachma.NotFinal as error:
        return {"outcome": "unknown", "code": error.code, "message": str(error)}


async def main() -> None:
    clients: dict[str, Client] = {}
    running: list[asyncio.Task[Json]] = []
    while text := await asyncio.to_thread(sys.stdin.readline):
        line = json.loads(text)
        if line["token"] not in clients:
            kind = drachma.Client if IS_BLOCKING else drachma.AsyncClient
            clients[line["token"]] = kind(line["urls"], line["token"])
        client, result = clients[line["token"]], {}
        if "copies" in line:
            copies = (line | {"key": f"{line['key']}{index}"} for index in range(line["copies"]))
            running += [asyncio.create_task(answer(client, copy)) for copy in copies]
        elif line["call"] == "join":
            result, running = Counter(it.get("outcome", "") for it in await asyncio.gather(*running)), []
        else:
            result = await answer(client, line)
        print(json.dumps(result), flush=True)


asyncio.run(main())
