"""Makes the calls of test_cases.py and test_changes.py with the Python client."""

import asyncio
import json
import sys
from typing import Any

import drachma
from drachma.books import AlreadyCommitted, Books, Conflict, Hold, Leg, PaymentRejected, Receipt, Refused
from drachma.changes import ChangeStream, StreamRefused

Json = dict[str, Any]


def shown(receipt: Receipt) -> Json:
    is_rejected = isinstance(receipt.outcome, drachma.Reason)
    outcome = {"outcome": "rejected", "code": str(receipt.outcome)} if is_rejected else {"outcome": "committed"}
    amounts = [str(line.amount) for line in receipt.transfers]
    return outcome | {"replayed": receipt.replayed, "amounts": amounts, "account": receipt.account}


async def call(books: Books, line: Json) -> Json:
    key, body, timeout = line["key"], line["body"], line["timeout_ms"] / 1000
    match line["call"]:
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
        legs = [Leg(it["ledger"], it["from"], it["to"], it["amount"]) for it in body.pop("transfers")]
        return shown(await books.pay(key, legs, **body, timeout=timeout))
    return shown(await getattr(books, line["call"])(key, line["of"], **body, timeout=timeout))


async def answer(books: Books, line: Json) -> Json:
    try:
        return await call(books, line)
    except PaymentRejected as rejected:
        return shown(rejected.receipt)
    except Conflict:
        return {"outcome": "conflict"}
    except AlreadyCommitted:
        return {"outcome": "already_committed"}
    except Refused as refused:
        return {"outcome": "refused", "code": refused.code}
    except drachma.Denied:
        return {"outcome": "refused", "code": "denied"}
    except drachma.NotFinal:
        return {"outcome": "unknown"}


def changes(line: Json) -> Json:
    stream, transactions = ChangeStream(line["urls"], line["token"], ledger="STREAM", keys="stream/", limit=2), []
    try:
        for it in stream.transactions(line["of"]):
            rows = [f"{change.type} {change.amount or ''}" for change in it.changes]
            transactions.append({"cursor": it.cursor, "name": it.name, "changes": rows})
            if it.name == line["key"]:
                break
    except StreamRefused as refused:
        return {"outcome": "refused", "code": refused.code}
    return {"transactions": transactions}


async def main() -> None:
    clients: dict[str, drachma.Client] = {}
    while text := await asyncio.to_thread(sys.stdin.readline):
        line = json.loads(text)
        if line["call"] == "changes":
            print(json.dumps(changes(line)), flush=True)
            continue
        identity = line["identity"]
        if identity not in clients:
            clients[identity] = await drachma.connect(line["endpoints"], timeout=60, identity=identity)
        print(json.dumps(await answer(clients[identity].books, line)), flush=True)


asyncio.run(main())
