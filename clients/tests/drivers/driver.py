"""Makes the calls of the tests in clients/tests with the asyncio client; with `--blocking`, with the other one."""

import asyncio
import json
import math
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
from drachma.keys import ConditionFailed, Entry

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


class KeySession:
    """Makes the calls of test_keys.py."""

    watch: Any
    lock: Any

    async def answer(self, client: Client, line: Json) -> Json:
        try:
            return {"outcome": "done"} | await self.call(client, line)
        except ConditionFailed:
            return {"outcome": "condition_failed"}
        except drachma.Rejected as rejected:
            return {"outcome": "rejected", "code": str(rejected.reason)}
        except Refused:
            return {"outcome": "refused"}
        except drachma.DrachmaError as error:
            return {"outcome": error.code, "message": str(error)}

    async def call(self, client: Client, line: Json) -> Json:
        keys, key, value = awaitable(client.keys), bytes.fromhex(line["key"]), bytes.fromhex(line["value"])
        ttl = line["ttl_ms"] / 1000 if "ttl_ms" in line else None
        condition = {"if_revision": int(line["if_revision"])} if "if_revision" in line else {}
        match line["action"]:
            case "get":
                if it := await keys.get(key):
                    return {"value": it.value.hex(), "revision": str(it.revision), "expires": it.expires_at is not None}
            case "put":
                written = await keys.put(key, value, ttl=ttl, if_absent="if_absent" in line, **condition)
                return {"revision": str(written)}
            case "delete":
                await keys.delete(key, **condition)
            case "add":
                return {"number": str(await keys.add(key, line["delta"]))}
            case "transact":
                other = bytes.fromhex(line["other"])
                conditions, writes = (
                    [drachma.HasRevision(key, condition["if_revision"])],
                    [drachma.Append(key, value), drachma.Add(other, 2)],
                )
                done = await keys.transact(conditions=conditions, writes=writes, reads=[key, other])
                reads = [it and it.value.hex() for it in done.reads]
                return {"revision": str(done.revision), "results": done.results, "reads": reads}
            case "list":
                return {"rows": [key_row(it.key, it) for it in await everything(client.keys.list(key))]}
            case "watch":
                self.watch = client.keys.watch(key)
                return {"rows": await self.changes()}
            case "changes":
                rows = []
                while len(rows) < line["count"]:
                    rows += await self.changes()
                return {"rows": rows}
            case "lock" | "try_lock":
                wait = math.inf if line["action"] == "lock" else 0
                self.lock = await keys.lock(key, ttl=ttl, holder=value.decode(), wait=wait)
                return {"token": str(self.lock.token)}
            case "pay":
                legs = [Leg("EUR", line["debit"], line["credit"], "1.00")]
                await awaitable(client.books).pay(line["name"], legs, conditions=[self.lock.condition])
            case action:
                await getattr(awaitable(self.lock), action)()
        return {}

    async def changes(self) -> list[str]:
        view = await (asyncio.to_thread(next, self.watch) if IS_BLOCKING else anext(self.watch))
        return [key_row(it.key, it.entry) for it in view.changes]


def key_row(key: bytes, entry: Entry | None) -> str:
    return f"{key.hex()}={entry.value.hex()}" if entry else key.hex()


async def main() -> None:
    clients: dict[str, Client] = {}
    running: list[asyncio.Task[Json]] = []
    session = KeySession()
    while text := await asyncio.to_thread(sys.stdin.readline):
        line = json.loads(text)
        if line["token"] not in clients:
            kind = drachma.Client if IS_BLOCKING else drachma.AsyncClient
            clients[line["token"]] = kind(line["urls"], line["token"])
        client, result = clients[line["token"]], {}
        if "copies" in line:
            copies = (line | {"key": f"{line['key']}{index}"} for index in range(line["copies"]))
            running += [asyncio.create_task(answer(client, copy)) for copy in copies]
        elif line["call"] == "keys":
            result = await session.answer(client, line)
        elif line["call"] == "join":
            result, running = Counter(it.get("outcome", "") for it in await asyncio.gather(*running)), []
        else:
            result = await answer(client, line)
        print(json.dumps(result), flush=True)


asyncio.run(main())
