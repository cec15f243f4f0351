"""No client collapses under its own retries: however many calls wait, its attempts and connections are bounded.

The clients run side by side. Those for HTTP have a `Front` each. The Rust client uses the addresses that nodes publish,
so the proxy cuts and counts its connections; clients/rust/tests/all/outages.rs counts the requests on them.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from subprocess import PIPE
from typing import Any

import pytest
from outage import Front
from proxy import Loss
from rig import NODES, PROXY, TIMEOUT, Cluster, Programs

HTTP_CLIENTS = ["ts", "go", "python"]
OUTAGE_SECONDS = 4
# The most slots that an HTTP client has by default: ordinary ones, and those for a group that is down.
SLOTS = 128 + 32
# Each may keep a connection to each endpoint. In Node.js two, because `fetch` frees one only after it has returned.
MOST_CONNECTIONS = 2 * SLOTS * len(NODES)

Json = dict[str, Any]


class Driver:
    """A client that pays from one account to another of its own."""

    def __init__(self, cluster: Cluster, process: asyncio.subprocess.Process, front: Front, name: str) -> None:
        self.cluster, self.process, self.front, self.name = cluster, process, front, name
        self.leg = {"ledger": "EUR", "from": f"{name}:bank", "to": f"{name}:shop", "amount": "1.00"}

    async def ask(self, call: str, key: str = "", **more: object) -> Json:
        line = {"call": call, "key": f"{self.name}:{key}", "of": "now", "body": {"transfers": [self.leg]}}
        line |= {"urls": self.front.urls, "token": self.cluster.tokens["owner"], "timeout_ms": 4000 * TIMEOUT}
        line |= {"endpoints": [f"{PROXY}:{port}" for port in self.cluster.ports]}
        line |= {"identity": str(self.cluster.tls / "owner.pem")}
        self.process.stdin.write(json.dumps(line | more).encode() + b"\n")
        return json.loads(await asyncio.wait_for(self.process.stdout.readline(), 5 * TIMEOUT))

    async def pay(self, key: str, **more: object) -> str:
        return (await self.ask("pay", key, **more))["outcome"]

    async def all_commit_once(self, count: int) -> None:
        assert await self.ask("join") == {"committed": count}, self.name
        path = f"/ledgers/EUR/accounts/{self.leg['to']}"
        _, account = await asyncio.to_thread(self.cluster.request, "GET", path)
        # And the payment that has connected the client.
        assert account["balance"] == f"{count + 1}.00", self.name


@asynccontextmanager
async def connected(cluster: Cluster, command: list[Any], name: str) -> AsyncIterator[Driver]:
    front = Front(cluster.request("GET", "/whoami")[1]["cluster"])
    # Nothing listens on the first endpoint, so one node is down throughout.
    front.urls.append(f"http://{PROXY}:2")
    for port in cluster.http_ports:
        await front.listen(port)
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
    try:
        driver = Driver(cluster, process, front, name)
        create = [{"ledger": "EUR", "name": driver.leg[side], "rule": "none"} for side in ["from", "to"]]
        assert cluster.request("POST", "/transactions", {"create": create}, key=name)[0] == 201
        yield driver
    finally:
        process.kill()
        await process.wait()
        front.close()


def side_by_side(
    cluster: Cluster,
    programs: Programs,
    runs: list[tuple[str, str]],
    test: Callable[[Driver, str, str], Awaitable[None]],
) -> None:
    """Runs a test for each pair of a client and a fault."""

    async def one(client: str, fault: str) -> None:
        name = f"{test.__name__}-{client}-{fault}"
        async with connected(cluster, programs[client], name) as driver:
            await test(driver, client, fault)

    async def every() -> list[BaseException | None]:
        return await asyncio.gather(*[one(*run) for run in runs if run[0] in programs], return_exceptions=True)

    failures = list(filter(None, asyncio.run(every())))
    print(*map(repr, failures), sep="\n")
    if failures:
        raise failures[0]
    if missing := sorted({client for client, _ in runs} - set(programs)):
        pytest.skip(f"the tools for {', '.join(missing)} are missing")


async def until(has_happened: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not has_happened():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.02)


async def wait_through(driver: Driver, client: str, fault: str, count: int) -> None:
    front, proxy, pid = driver.front, driver.cluster.proxy, driver.process.pid
    if client == "rs":
        proxy.watch(pid)
    assert await driver.pay("first") == "committed"
    loss = Loss(pid, of_responses=False, is_due=lambda: True, once=False, then=lambda: None)
    if client == "rs":
        proxy.loss = loss
    front.fault, began = fault, time.monotonic()
    await driver.ask("pay", copies=count)
    await until(lambda: front.attempts or loss.drops)
    # A call that gives up in the middle of the others.
    _, impatient = await asyncio.gather(asyncio.sleep(OUTAGE_SECONDS), driver.pay("late", timeout_ms=300))
    assert impatient == "unknown", driver.name
    if client == "rs":
        proxy.end_loss()
    front.fault, ended = "", time.monotonic()
    attempts = proxy.opened[pid] if client == "rs" else front.attempts
    try:
        await driver.all_commit_once(count)
    finally:
        peak = proxy.peak[pid] if client == "rs" else front.peak
        print(f"{driver.name}: {attempts} attempts, {peak} connections, drained in {time.monotonic() - ended:.1f} s")
    if client == "rs":
        # Its pauses soon reach 250 ms. It tries each node directly, and through the two others.
        assert attempts <= 3 * len(NODES) * (8 + 4 * (ended - began))
        assert peak <= 3 * len(NODES)
    else:
        # One attempt for each slot, and one for each of two pools after each pause. Pauses soon reach 1 s.
        assert attempts <= SLOTS + 2 * (6 + ended - began), driver.name
        assert peak <= MOST_CONNECTIONS, driver.name


def test_thousands_of_payments_wait_through_an_outage_and_commit_once(cluster: Cluster, programs: Programs) -> None:
    async def thousands(driver: Driver, client: str, fault: str) -> None:
        await wait_through(driver, client, fault, 8000)

    side_by_side(cluster, programs, [(client, "cut") for client in [*HTTP_CLIENTS, "rs"]], thousands)


def test_other_outages_are_no_worse(cluster: Cluster, programs: Programs) -> None:
    async def hundreds(driver: Driver, client: str, fault: str) -> None:
        await wait_through(driver, client, fault, 300)

    faults = ["hang", "overloaded", "gateway"]
    side_by_side(cluster, programs, [(client, fault) for client in HTTP_CLIENTS for fault in faults], hundreds)


def test_calls_that_wait_do_not_hold_up_the_others(cluster: Cluster, programs: Programs) -> None:
    async def beside(driver: Driver, _: str, fault: str) -> None:
        front = driver.front
        assert await driver.pay("first") == "committed"
        front.fault = fault
        await driver.ask("pay" if fault == "group" else "changes", "down", copies=2000)
        await until(lambda: front.attempts)
        for index in range(5):
            assert await driver.pay(f"beside-{index}") == "committed"
        # A slot goes to the oldest and the newest call by turns, so a call in the middle of the burst is served last.
        # By then, only a few of the others may have kept a slot for long.
        await until(lambda: fault == "idle" or front.attempts >= 2000)
        assert front.held < 1000, driver.name
        assert front.peak <= MOST_CONNECTIONS, driver.name

    side_by_side(cluster, programs, [(client, fault) for client in HTTP_CLIENTS for fault in ["group", "idle"]], beside)
