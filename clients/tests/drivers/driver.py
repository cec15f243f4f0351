"""Makes the calls of the tests in clients/tests with the asyncio client; with `--blocking`, with the other one."""

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from functools import partial
from typing import Any

import drachma
from drachma.books import AlreadyCommitted, ChartLine, Conflict, Hold, Leg, Line, PaymentRejected, Receipt, Refused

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
    amounts = [str(line.amount) for line in receipt.transfers]
    return outcome | {"replayed": receipt.replayed, "amounts": amounts, "account": receipt.account}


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
    for name in members.keys() & {"since", "until", "effective_at"}:
        result[name] = datetime.fromisoformat(members[name].replace("Z", "+00:00"))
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
            rows.append(row(it.type, it.transaction or it.data["name"], it.reference, transfers=it.transfers))
        balances |= {row(it.name, it.balance) for it in page.accounts}
    return {"outcome": "read", "rows": rows, "balances": sorted(balances), "cursor": cursor}


async def call(client: Client, line: Json) -> Json:
    books = awaitable(client.books)
    key, body, timeout = line["key"], arguments(line.get("body", {})), line["timeout_ms"] / 1000
    query = arguments(line.get("query", {})) | {"timeout": timeout}
    match line["call"]:
        case "list":
            pages = [await books.transaction_page(limit=2, **query)]
            while pages[-1].next:
                pages.append(await books.transaction_page(limit=2, cursor=pages[-1].next, **query))
            found = [it for page in pages for it in page.receipts]
            assert found == await everything(client.books.transactions(**query))
            return {"outcome": "read", "rows": [row(it.name, it.outcome, transfers=it.transfers) for it in found]}
        case "accounts":
            found = await everything(client.books.accounts("EUR", **query))
            return {"outcome": "read", "rows": [row(it.name, it.balance) for it in found]}
        case "events":
            return await events(awaitable(client.events(limit=2, **query)), line["from"], line["count"])
        case "chart":
            lines = [ChartLine(**it) for it in line["lines"] or []]
            chart = await (books.set_chart("EUR", lines) if lines else books.chart("EUR"))
            return {"outcome": "read", "rows": [row(it.label, it.type, it.match, it.code) for it in chart]}
        case "report":
            report = await books.report("EUR", **query)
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
            pages = [await books.statement("EUR", key, limit=2)]
            while pages[-1].next:
                pages.append(await books.statement("EUR", key, limit=2, cursor=pages[-1].next))
            return {"outcome": "read", "amounts": [str(entry.amount) for page in pages for entry in page.entries]}
    if "hold" in body:
        body["hold"] = Hold(**body["hold"])
    if line["call"] == "pay":
        legs = [Leg(from_=it.pop("from"), **it) for it in map(dict, body.pop("transfers"))]
        return shown(await books.pay(key, legs, **body, timeout=timeout))
    return shown(await getattr(books, line["call"])(key, line["of"], **body, timeout=timeout))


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
