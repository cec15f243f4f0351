#!/usr/bin/env python3
"""Measures how fast `drachma changes webhook` delivers a backlog to a receiver that takes 100 ms.

    bench/webhooks.py PATH-OF-DRACHMA

It fails below 500 events a second, or if two events of a customer overlap or change places.
"""

import asyncio
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import suppress
from http.client import HTTPConnection
from pathlib import Path

DRACHMA = Path(sys.argv[1]).resolve()
PAYMENTS = 10_000
CUSTOMERS = [f"customer:{index}" for index in range(2_000)]
RECEIVER_SECONDS = 0.1
TARGET = 500
CLUSTER = """cluster.name = "webhooks"
placement.mode = "hash"
tls = {}
http = {}
node = [{ id = "n1" }]
group = [{ id = "g1", nodes = ["n1"] }]
"""


def drachma(*arguments: str) -> str:
    return subprocess.check_output([DRACHMA, *arguments], text=True)


def pay(address: str, ledger: str, has_fee: bool) -> None:
    drachma("ledger", "define", ledger, "--scale", "2")
    drachma("account", "create", "fees", *CUSTOMERS, "--ledger", ledger, "--rule", "none")
    chance = random.Random(1)
    payments = []
    for index in range(PAYMENTS):
        payer, payee = chance.sample(CUSTOMERS, 2)
        payees = [payee, "fees"] if has_fee else [payee]
        transfers = [{"ledger": ledger, "from": payer, "to": to, "amount": "1.00"} for to in payees]
        payments.append({"id": f"{ledger}-{index}", "transfers": transfers})
    token = Path("data/tls/owner.token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json", "Prefer": "wait=30"}
    connection = HTTPConnection(address)
    for start in range(0, PAYMENTS, 1000):
        connection.request("POST", "/v1/batch", json.dumps({"transactions": payments[start : start + 1000]}), headers)
        assert json.load(connection.getresponse())["committed"] == 1000


def customers(event: dict) -> list[str]:
    return [transfer[side] for transfer in event["data"].get("transfers", [])[:1] for side in ("from", "to")]


async def deliver(ledger: str) -> float:
    """Returns the events per second, including the start of the command."""
    events = [json.loads(line) for line in drachma("changes", "--named", "--ledger", ledger).splitlines()]
    missing = {event["id"] for event in events if event["type"] == "transaction.committed"}
    count = len(missing)
    queues = defaultdict(list)
    for event in events:
        for customer in customers(event):
            queues[customer].append(event["id"])
    done = asyncio.Event()
    misplaced = []

    async def receive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionResetError):
            while await reader.readline():
                head = await reader.readuntil(b"\r\n\r\n")
                event = json.loads(await reader.readexactly(int(re.search(rb"content-length: (\d+)", head)[1])))
                if any(queues[customer][0] != event["id"] for customer in customers(event)):
                    misplaced.append(event["id"])
                await asyncio.sleep(RECEIVER_SECONDS)
                for customer in customers(event):
                    queues[customer].remove(event["id"])
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
                missing.remove(event["id"])
                if not missing:
                    done.set()

    server = await asyncio.start_server(receive, "127.0.0.1")
    options = f"--url http://127.0.0.1:{server.sockets[0].getsockname()[1]} --secret-file secret --cursor-file {ledger}"
    selection = f"--ledger {ledger} --type transaction.committed --unordered fees"
    began = time.monotonic()
    sender = await asyncio.create_subprocess_exec(DRACHMA, "changes", "webhook", *options.split(), *selection.split())
    try:
        await asyncio.wait_for(done.wait(), 10 * count / TARGET)
        assert not misplaced, misplaced
        return count / (time.monotonic() - began)
    finally:
        sender.terminate()
        await sender.wait()


with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    os.environ["NO_PROXY"] = "127.0.0.1"
    Path("cluster.toml").write_text(CLUSTER)
    Path("secret").write_text("whsec_" + "a" * 32)
    try:
        address = re.search(r"console: http://([\d.:]+)", drachma("up", "--detach", "--port", "0"))[1]
        for ledger, has_fee in [("PLAIN", False), ("FEE", True)]:
            pay(address, ledger, has_fee)
            rate = asyncio.run(deliver(ledger))
            print(f"{'with' if has_fee else 'without'} a fee account in every payment: {rate:.0f} webhooks a second")
            assert rate >= TARGET
    finally:
        drachma("down")
