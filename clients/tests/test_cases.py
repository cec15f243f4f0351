"""Runs cases.toml with every client. A driver makes one call for each line of JSON, and prints its result."""

from __future__ import annotations

import base64
import json
import random
import select
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from proxy import Loss
from rig import PROXY, TIMEOUT, Cluster, Programs

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

CASES = tomllib.loads(Path(__file__).with_name("cases.toml").read_text())["case"]
CLIENTS = ["ts", "go", "rs", "python", "python-blocking"]
ACCOUNTS = ["alice", "bob", "fees"]
BODY = ["amounts", "full", "force", "hold", "reference", "metadata", "effective_at"]
# How long a client tries in a step that cannot succeed.
HOPELESS_MS = 300

Json = dict[str, Any]
Drivers = dict[str, subprocess.Popen[str]]


@pytest.fixture(scope="module")
def drivers(cluster: Cluster, programs: Programs) -> Iterator[Drivers]:
    roles = {role: role for role in ["reader", "manager", "forcer"]}
    cluster.add_users(roles | {f"poster-{client}": "poster" for client in CLIENTS})
    with ExitStack() as stack:
        started = {}
        for client in filter(programs.__contains__, CLIENTS):
            driver = subprocess.Popen(programs[client], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            started[client] = stack.enter_context(driver)
            stack.callback(driver.kill)
            cluster.proxy.watch(driver.pid)
        yield started


class Run:
    """One case with one client."""

    def __init__(self, cluster: Cluster, drivers: Drivers, client: str, prefix: str) -> None:
        self.cluster, self.drivers, self.client, self.prefix = cluster, drivers, client, prefix
        self.cursor, self.ledger = "", "EUR"

    def key(self, word: str) -> str:
        return self.prefix + word.replace("@", f"@978:{self.prefix}")

    def shortened(self, row: str) -> str:
        """A row without the prefix of names. A name that is cut off after the prefix becomes `$`."""
        return row.replace("@978:", "@").replace(self.prefix, "").replace(self.prefix[:-1], "$")

    def legs(self, legs: list[str]) -> list[Json]:
        def sources(text: str) -> str | list[str]:
            return [self.prefix + name for name in text.split(",")] if "," in text else self.prefix + text

        def quantity(text: str) -> Json:
            if text == "sweep":
                return {"sweep": True}
            return {"up_to": text[2:]} if text.startswith("..") else {"amount": text}

        return [
            {"ledger": self.ledger, "from": sources(debit), "to": self.prefix + credit}
            | quantity(amount)
            | dict.fromkeys(flags, True)
            for debit, credit, amount, *flags in map(str.split, legs)
        ]

    def account(self, name: str) -> Json:
        return {"ledger": self.ledger, "name": self.prefix + name}

    def define_ledger(self, number: int) -> None:
        self.ledger = f"CASE{number}"
        assert self.cluster.request("PUT", f"/ledgers/{self.ledger}", {"scale": 2})[0] in (200, 201)

    def create_accounts(self) -> None:
        create = [*map(self.account, ACCOUNTS), self.account("bank") | {"rule": "none"}]
        body = {"create": create, "transfers": self.legs(["bank alice 100.00"])}
        assert self.cluster.request("POST", "/transactions", body, key=self.prefix + "deposit")[0] == 201

    def balances(self) -> list[str]:
        accounts = list(map(self.account, ACCOUNTS))
        return [it["balance"] for it in self.cluster.request("POST", "/reads", {"accounts": accounts})[1]["accounts"]]

    def ask(self, client: str, user: str, call: Json) -> Json:
        # Nothing listens on the first endpoint.
        endpoints = [f"{PROXY}:{port}" for port in [2, *self.cluster.ports]]
        urls = [f"http://{PROXY}:{port}" for port in [2, *self.cluster.http_ports]]
        identity, token = str(self.cluster.tls / f"{user}.pem"), self.cluster.tokens[user]
        line = {"endpoints": endpoints, "urls": urls, "identity": identity, "token": token, "timeout_ms": 60_000} | call
        driver = self.drivers[client]
        print(json.dumps(line), file=driver.stdin, flush=True)
        assert select.select([driver.stdout], [], [], TIMEOUT)[0], f"the {client} driver does not respond"
        result = json.loads(driver.stdout.readline())
        print(client, call, result)
        result |= {it: list(map(self.shortened, result[it] or [])) for it in ["rows", "balances"] if it in result}
        # Each language has its own way to write the fraction and the zone of a date in UTC.
        result["before"] = (result.get("before") or "")[: len("2020-02-01T00:00:00")]
        return result | {"account": (result.get("account") or "").removeprefix(self.prefix)}

    def step(self, step: Json, client: str) -> None:
        name, *keys = step["call"].split()
        keys = keys or ["none"]
        given = json.loads(json.dumps(step).replace("$", self.prefix).replace("EUR", self.ledger))
        body = {it: given[it] for it in BODY if it in step}
        body |= {"transfers": self.legs(step["legs"])} if "legs" in step else {}
        if "update" in step:
            body["update"] = [self.account(account) | update for account, update in given["update"].items()]
        call = {"call": name, "ledger": self.ledger, "key": self.key(keys[0]), "of": self.key(keys[-1]), "body": body}
        call |= {"query": given.get("query", {}), "lines": given.get("lines")}
        call |= {"from": self.cursor, "count": len(step["expect"].get("rows", []))} if name == "events" else {}
        user = step.get("user", "owner").replace("poster", f"poster-{client}")
        loss = self.loss(step, client, user, call["key"]) if "lose" in step else None
        if loss:
            # So that the client is connected, and the loss hits the call itself.
            self.ask(client, user, call | {"call": "get"})
            call |= {} if loss.once else {"timeout_ms": HOPELESS_MS}
        self.cluster.proxy.loss = loss
        try:
            deadline = time.monotonic() + TIMEOUT
            result = self.ask(client, user, call)
            # A busy machine may make a call end before its loss, or send a copy, after which no denial is certain.
            while result["outcome"] == "unknown" and not (loss and loss.drops) and time.monotonic() < deadline:
                result = self.ask(client, user, call)
        finally:
            self.cluster.proxy.end_loss()
        assert not loss or loss.drops > 0, f"{client}: nothing was lost in {step}"
        self.cursor = result.get("cursor", self.cursor)
        assert {member: result.get(member) for member in step["expect"]} == step["expect"], f"{client}: {step}"

    def loss(self, step: Json, client: str, user: str, key: str) -> Loss:
        def has_outcome() -> bool:
            return self.cluster.request("GET", f"/transactions/{key}")[0] == 200

        assert step["lose"] in ("response", "responses", "requests")
        of_responses = step["lose"] != "requests"
        return Loss(
            self.drivers[client].pid,
            of_responses,
            is_due=has_outcome if of_responses else lambda: True,
            once=step["lose"] == "response",
            then=lambda: self.cluster.demote(user) if step.get("demote") else None,
        )


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_case(case: Json, client: str, cluster: Cluster, drivers: Drivers) -> None:
    if client not in drivers:
        pytest.skip(f"the tools for {client} are missing")
    # Random keys may begin with a sign.
    number = CASES.index(case)
    run = Run(cluster, drivers, client, f"{['', '-', '_'][number % 3]}{client}{number}:")
    if any(step["call"] == "events" for step in case["steps"]):
        run.cursor = cluster.request("GET", "/events?from=now", wait=False)[1]["cursor"]
    if case.get("own_ledger"):
        run.define_ledger(5000 + number * len(CLIENTS) + CLIENTS.index(client))
    run.create_accounts()
    for step in case["steps"]:
        for caller in drivers if step.get("by") == "all" else [client]:
            run.step(step, caller)
    assert run.balances() == case["balances"]


@pytest.mark.parametrize("client", CLIENTS)
def test_generated_names(client: str, cluster: Cluster, drivers: Drivers) -> None:
    if client not in drivers:
        pytest.skip(f"the tools for {client} are missing")
    run = Run(cluster, drivers, client, f"{client}-generated:")
    run.create_accounts()
    source = random.Random(client)
    generators = [
        # These bytes begin with `+/`, `//` and `-_`.
        lambda: base64.b64encode(b"\xfb\xff" + source.randbytes(14)).decode(),
        lambda: base64.b64encode(b"\xff\xff" + source.randbytes(30)).decode(),
        lambda: base64.urlsafe_b64encode(b"\xfb\xff" + source.randbytes(14)).decode(),
        lambda: f"{{{uuid.UUID(bytes=source.randbytes(16))}}}",
        lambda: f"({uuid.UUID(bytes=source.randbytes(16))})",
        lambda: uuid.UUID(bytes=source.randbytes(16)).urn,
        lambda: source.randbytes(64).hex(),
    ]
    for generate in generators:
        hold, capture, refund, unused = (generate() for _ in range(4))
        for call, name, of, body, outcome in [
            ("pay", hold, hold, {"transfers": run.legs(["alice bob 3.00"]), "hold": {"seconds": 600}}, "committed"),
            ("capture", capture, hold, {"full": True}, "committed"),
            ("reverse", refund, capture, {"amounts": ["2.00"]}, "committed"),
            ("get", refund, refund, {}, "committed"),
            ("cancel", hold, hold, {}, "already_committed"),
            ("cancel", unused, unused, {}, "rejected"),
        ]:
            request = {"call": call, "ledger": "EUR", "key": name, "of": of, "body": body, "query": {}, "lines": None}
            assert run.ask(client, "owner", request)["outcome"] == outcome
    assert run.balances() == ["93.00", "7.00", "0.00"]
