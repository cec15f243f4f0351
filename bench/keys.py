#!/usr/bin/env python3
"""Measures keys over HTTP on three nodes with durable replicas, and prints a table.

    bench/keys.py target/release/drachma --etcd PATH-OF-ETCD
    bench/keys.py target/release/drachma --parts watch expiry

etcd      puts of 100 bytes and linearizable gets, against the HTTP gateway of three etcd members. Needs wrk and etcd
failover  the pause in puts after the leader is killed, and after it freezes, beside etcd's. Needs etcd
entries   the log entries of a put on three groups, beside those of a transaction that needs a two-phase commit
watch     the time from a put to its watcher, and from a key's expiry date to its deletion at the watcher
expiry    the slowest payment before and while many keys expire at once
renewals  the size of the history before and after many renewals of locks, and after ordinary puts

Each part has new clusters. Both systems take plain HTTP on loopback, and use TLS between their nodes. Only Drachma
checks a token. Both have their default timers. A failed request ends the run, except under wrk and in a failover.
"""

import argparse
import asyncio
import base64
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from datetime import datetime
from itertools import repeat, takewhile
from pathlib import Path
from statistics import median

NODES = 3
CONNECTIONS = 64
VALUE = "v" * 100
# The most writes in one transaction.
WRITES = 100
PAYERS = 4
LOCKS = 256
# Nodes refresh their metrics about once a second.
METRICS_DELAY_SECONDS = 2
START_SECONDS = 30
# The interval between the puts of a failover, and so the resolution of its pause.
PROBE_SECONDS = 0.01
# Sends the requests of a file in rotation, and prints the successful responses per second.
WRK_SCRIPT = r"""
local requests, position = {}, 0
function init(arguments)
  for text in io.open(arguments[1]):read("*a"):gmatch("[^\f]+") do requests[#requests + 1] = text end
end
function request()
  position = position % #requests + 1
  return requests[position]
end
function done(summary)
  print(string.format("result %f %d", (summary.requests - summary.errors.status) / summary.duration * 1e6,
    summary.errors.status + summary.errors.timeout + summary.errors.read + summary.errors.write))
end
"""


# HTTP


@dataclass
class Servers:
    ports: list[int]
    # The header lines of every request.
    headers: str = ""
    pids: list[int] = field(default_factory=list)

    def request(self, method: str, path: str, body: str | dict = "", headers: str = "") -> bytes:
        """Encodes a request, whose body is ASCII."""
        if isinstance(body, dict):
            body = json.dumps(body)
            headers += "Content-Type: application/json\r\n"
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        return f"{head}{self.headers}{headers}\r\n{body}".encode()

    async def connect(self, turn: int = 0) -> "Connection":
        return Connection(self, *await asyncio.open_connection("127.0.0.1", self.ports[turn % len(self.ports)]))

    async def for_each(self, items: Iterable, connections: int, send: Callable[..., Awaitable]) -> None:
        """Calls `send(connection, item)` for all items, on several connections to all nodes."""
        remaining = iter(items)

        async def work(turn: int) -> None:
            with closing(await self.connect(turn)) as connection:
                for item in remaining:
                    await send(connection, item)

        await asyncio.gather(*map(work, range(connections)))


@dataclass
class Connection:
    """A minimal client, because a library would take more processor time than the nodes."""

    servers: Servers
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def exchange(self, request: bytes) -> bytes:
        self.writer.write(request)
        head = await self.reader.readuntil(b"\r\n\r\n")
        body = await self.reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
        if not head.startswith(b"HTTP/1.1 2"):
            lines = [text.splitlines()[0].decode() for text in (request, head)]
            raise RuntimeError(f"{lines[0]} got {lines[1]}: {body.decode()}")
        return body

    async def call(self, method: str, path: str, body: str | dict = "", headers: str = "") -> dict:
        return json.loads(await self.exchange(self.servers.request(method, path, body, headers)))

    def close(self) -> None:
        self.writer.close()


def idempotency_key() -> str:
    return f"Idempotency-Key: {uuid.uuid4()}\r\n"


# Clusters


def drachma(folder: Path, *words: str) -> str:
    done = subprocess.run([options.drachma, *words], cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"drachma {' '.join(words)}: {done.stdout}{done.stderr}")
    return done.stdout


def metrics_port() -> int:
    return options.port + 10


@asynccontextmanager
async def drachma_cluster(groups: int = 1) -> AsyncIterator[Servers]:
    folder = WORK / "drachma"
    folder.mkdir()
    nodes = [f"n{index + 1}" for index in range(NODES)]
    settings = [
        f'cluster = {{ name = "keys", base_port = {options.port} }}',
        f'metrics.address = "127.0.0.1:{metrics_port()}"',
        'placement.mode = "hash"',
        "tls = {}",
        *(f'[[node]]\nid = "{node}"' for node in nodes),
        *(f'[[group]]\nid = "g{index + 1}"\nnodes = {json.dumps(nodes)}' for index in range(groups)),
    ]
    (folder / "cluster.toml").write_text("\n".join(settings))
    drachma(folder, "up", "--detach")
    try:
        token = (folder / "data/tls/owner.token").read_text().strip()
        ports = [options.port - 1 - index for index in range(NODES)]
        pids = [int((folder / f"data/{node}.pid").read_text().split()[0]) for node in nodes]
        yield Servers(ports, f"Authorization: Bearer {token}\r\nPrefer: wait=30\r\n", pids)
    finally:
        drachma(folder, "down")
        shutil.rmtree(folder)


@asynccontextmanager
async def etcd_cluster() -> AsyncIterator[Servers]:
    servers = Servers([options.port + 20 + index for index in range(NODES)])
    peers = {f"m{index}": f"https://127.0.0.1:{options.port + 30 + index}" for index in range(NODES)}
    members = ",".join(f"{name}={url}" for name, url in peers.items())
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=WORK)))
        log = stack.enter_context((folder / "log").open("w"))
        for (name, peer), port in zip(peers.items(), servers.ports, strict=True):
            client = f"http://127.0.0.1:{port}"
            words = (
                f"--name {name} --initial-cluster {members} --peer-auto-tls --listen-peer-urls {peer} "
                f"--initial-advertise-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}"
            )
            member = await asyncio.create_subprocess_exec(options.etcd, *words.split(), cwd=folder, stderr=log)
            stack.push_async_callback(kill, member)
            servers.pids.append(member.pid)
        deadline = time.monotonic() + START_SECONDS
        for turn in range(NODES):
            while not await is_healthy(servers, turn):
                if time.monotonic() > deadline:
                    raise RuntimeError(f"etcd has not started: {(folder / 'log').read_text()[-1000:]}")
                await asyncio.sleep(0.1)
        yield servers


def etcd_version() -> str:
    return subprocess.check_output([options.etcd, "--version"], text=True).split()[2]


async def kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()
    await process.wait()


async def is_healthy(etcd: Servers, turn: int) -> bool:
    try:
        with closing(await etcd.connect(turn)) as connection:
            return (await asyncio.wait_for(connection.call("GET", "/health"), 1))["health"] == "true"
    except (OSError, EOFError, RuntimeError, asyncio.TimeoutError):
        return False


async def metrics(*names: str) -> list[int]:
    """The sum of each metric over the first node's data groups, once they show all that has happened."""
    await asyncio.sleep(METRICS_DELAY_SECONDS)
    servers = Servers([metrics_port()])
    with closing(await servers.connect()) as connection:
        page = (await connection.exchange(servers.request("GET", "/metrics"))).decode()
    sums = []
    for name in names:
        values = re.findall(rf'^drachma_{name}{{group="g[1-9]\S* (\S+)$', page, re.MULTILINE)
        if not values:
            raise RuntimeError(f"the node has no metric drachma_{name}")
        sums.append(round(sum(map(float, values))))
    return sums


# Parts


def row(what: str, figure: str) -> None:
    print(f"{what:<68}{figure}", flush=True)


def milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


def drachma_requests(servers: Servers, key: str) -> dict[str, bytes]:
    path = f"/v1/keys/{key}"
    return {"puts": servers.request("PUT", path, VALUE), "gets": servers.request("GET", path)}


def etcd_requests(servers: Servers, key: str) -> dict[str, bytes]:
    key, value = (base64.b64encode(text.encode()).decode() for text in (key, VALUE))
    return {
        "puts": servers.request("POST", "/v3/kv/put", {"key": key, "value": value}),
        # A range is linearizable unless it asks to be `serializable`.
        "gets": servers.request("POST", "/v3/kv/range", {"key": key}),
    }


async def drachma_leader(_: Servers) -> int:
    leader = json.loads(drachma(WORK / "drachma", "leader", "--output", "json"))["leader"]
    return int(leader.removeprefix("n")) - 1


async def etcd_leader(servers: Servers) -> int:
    for turn in range(NODES):
        with closing(await servers.connect(turn)) as connection:
            status = await connection.call("POST", "/v3/maintenance/status", {})
        if status.get("leader") == status["header"]["member_id"]:
            return turn
    raise RuntimeError("etcd has no leader")


@dataclass
class System:
    name: str
    cluster: Callable[[], AbstractAsyncContextManager[Servers]]
    requests: Callable[[Servers, str], dict[str, bytes]]
    # Returns the leader's position among the servers.
    find_leader: Callable[[Servers], Awaitable[int]]


def take_turns() -> Iterator[System]:
    """Each system once in each round, in alternating order."""
    systems = [
        System("Drachma", drachma_cluster, drachma_requests, drachma_leader),
        System("etcd", etcd_cluster, etcd_requests, etcd_leader),
    ]
    for _ in range(options.rounds):
        yield from systems
        systems.reverse()


def run_wrk(servers: Servers, requests: list[bytes]) -> float:
    """Returns the successful responses per second. The connections are spread over the nodes."""
    script = WORK / "requests.lua"
    script.write_text(WRK_SCRIPT)
    generators = []
    for turn, port in enumerate(servers.ports):
        file = WORK / f"requests-{turn}"
        file.write_bytes(b"\f".join(random.sample(requests, len(requests))))
        words = f"wrk -t 1 -c {len(range(turn, CONNECTIONS, NODES))} -d {options.seconds}s --timeout 60s".split()
        words += ["-s", script, f"http://127.0.0.1:{port}", "--", file]
        generators.append(subprocess.Popen(words, stdout=subprocess.PIPE, text=True))
    outputs = [generator.communicate()[0] for generator in generators]
    results = [re.search(r"^result (\S+) (\d+)", output, re.MULTILINE) for output in outputs]
    if not all(result and float(result[1]) for result in results):
        raise RuntimeError(f"a node has not answered any request successfully: {''.join(outputs)}")
    if failed := sum(int(result[2]) for result in results):
        print(f"{failed} requests have failed, and do not count", file=sys.stderr)
    return sum(float(result[1]) for result in results)


async def compare_with_etcd() -> None:
    rates = {"puts": defaultdict(list), "gets": defaultdict(list)}
    for system in take_turns():
        async with system.cluster() as servers:
            requests = [system.requests(servers, f"key-{index}") for index in range(options.keys)]
            # Every get finds its key.
            await servers.for_each((each["puts"] for each in requests), CONNECTIONS, Connection.exchange)
            for kind in rates:
                rates[kind][system.name].append(run_wrk(servers, [each[kind] for each in requests]))

    for kind, what in [("puts", "puts of 100 bytes"), ("gets", "linearizable gets")]:
        ours, theirs = rates[kind]["Drachma"], rates[kind]["etcd"]
        # Ratios are taken within each round, because a machine's speed drifts.
        ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
        row(f"{what} per second: Drachma; etcd {etcd_version()}", f"{median(ours):,.0f}; {median(theirs):,.0f}")
        row("  ratio (lowest and highest round)", f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


async def compare_failovers() -> None:
    for fault, what in [(signal.SIGKILL, "is killed"), (signal.SIGSTOP, "freezes")]:
        pauses = defaultdict(list)
        for system in take_turns():
            pauses[system.name].append(await time_failover(system, fault))
        for name, times in pauses.items():
            figure = f"{milliseconds(median(times))}; {milliseconds(max(times))}"
            row(f"pause after the leader {what}, {name}: median; longest", figure)


async def time_failover(system: System, fault: signal.Signals) -> float:
    """From the fault until another node acknowledges a put that was sent after it.

    Each put has its own connection, so that one that was forwarded to the old leader does not delay the next.
    """
    succeeded = asyncio.Event()

    async def try_put(turn: int) -> None:
        with suppress(OSError, EOFError, RuntimeError), closing(await servers.connect(turn)) as connection:
            await connection.exchange(put)
            succeeded.set()

    async with system.cluster() as servers:
        put = system.requests(servers, "key")["puts"]
        # A leader is replaced under traffic, and after the nodes have measured their links.
        settled_at = time.monotonic() + options.seconds
        await servers.for_each(
            takewhile(lambda _: time.monotonic() < settled_at, repeat(put)), NODES, Connection.exchange
        )
        leader = await system.find_leader(servers)
        os.kill(servers.pids[leader], fault)
        began = time.monotonic()
        puts = []
        while not succeeded.is_set() and time.monotonic() - began < START_SECONDS:
            puts.append(asyncio.create_task(try_put(leader + 1 + len(puts) % (NODES - 1))))
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(succeeded.wait(), PROBE_SECONDS)
        pause = time.monotonic() - began
        for task in puts:
            task.cancel()
        if fault == signal.SIGSTOP:
            os.kill(servers.pids[leader], signal.SIGKILL)
    if not succeeded.is_set():
        raise RuntimeError(f"{system.name} has not accepted a put within {START_SECONDS} s of the fault")
    return pause


async def count_entries() -> None:
    """One request at a time, so that no two share an entry. A two-phase commit takes several, in several groups."""

    def put(index: int, headers: str = "") -> bytes:
        return servers.request("PUT", f"/v1/keys/key-{index}", VALUE, headers)

    def transaction(index: int) -> bytes:
        writes = [{"key": f"key-{index}-{other}", "put": VALUE} for other in range(10)]
        return servers.request("POST", "/v1/keys", {"writes": writes})

    async with drachma_cluster(groups=3) as servers:
        [before] = await metrics("chosen_entries")
        for what, request in [
            ("a put", put),
            ("a put with an Idempotency-Key", lambda index: put(index, idempotency_key())),
            ("a transaction on ten keys", transaction),
        ]:
            await servers.for_each(map(request, range(options.samples)), 1, Connection.exchange)
            [after] = await metrics("chosen_entries")
            row(f"log entries in three groups for {what}", f"{(after - before) / options.samples:.2f}")
            before = after


async def time_watches() -> None:
    for groups, shape in [(1, "one group"), (3, "three groups")]:
        async with drachma_cluster(groups) as servers:
            with closing(await servers.connect(0)) as writer, closing(await servers.connect(1)) as connection:
                watcher = Watcher(connection, (await connection.call("GET", "/v1/keys?watchable=true"))["watch"])
                puts = [await time_put(writer, watcher, f"put-{index}") for index in range(options.samples)]
                expiries = [await time_expiry(writer, watcher, f"ttl-{index}") for index in range(options.samples)]
        for what, times in [("from a put", puts), ("from an expiry date", expiries)]:
            figure = f"{milliseconds(median(times))}; {milliseconds(max(times))}"
            row(f"{what} to its watcher, {shape}: median; slowest", figure)


class Watcher:
    def __init__(self, connection: Connection, cursor: str) -> None:
        self.connection = connection
        self.cursor = cursor
        self.changes = []

    async def next(self, key: str) -> dict:
        """The next change, which must be one of this key."""
        while not self.changes:
            page = await self.connection.call("GET", f"/v1/keys?prefix=&watch={self.cursor}")
            self.changes, self.cursor = page["data"], page["watch"]
        change = self.changes.pop(0)
        if change["key"] != key:
            raise RuntimeError(f"expected a change of {key}, got {change}")
        return change


async def time_put(writer: Connection, watcher: Watcher, key: str) -> float:
    """From sending a put until a waiting watcher on another node has it."""

    async def put() -> float:
        # A random pause keeps the puts out of step with the nodes' timers.
        await asyncio.sleep(random.uniform(0.01, 0.06))
        sent = time.monotonic()
        await writer.call("PUT", f"/v1/keys/{key}", VALUE)
        return sent

    async def receive() -> float:
        await watcher.next(key)
        return time.monotonic()

    sent, received = await asyncio.gather(put(), receive())
    return received - sent


async def time_expiry(writer: Connection, watcher: Watcher, key: str) -> float:
    """From a key's expiry date until a watcher has its deletion. The nodes have this machine's clock."""
    await writer.call("PUT", f"/v1/keys/{key}?ttl={random.uniform(0.05, 0.15):.3f}", VALUE)
    expires_at = datetime.fromisoformat((await watcher.next(key))["expires_at"].replace("Z", "+00:00"))
    if not (await watcher.next(key)).get("expired"):
        raise RuntimeError(f"{key} has changed without expiring")
    return time.time() - expires_at.timestamp()


async def time_mass_expiry() -> None:
    async def write_keys(deadline: float | None) -> None:
        async def send(connection: Connection, first: int) -> None:
            lifetime = {"ttl": round(deadline - time.monotonic(), 3)} if deadline else {}
            indexes = range(first, min(first + WRITES, options.expiring))
            writes = [{"key": f"session-{index}", "put": VALUE, **lifetime} for index in indexes]
            await connection.call("POST", "/v1/keys", {"writes": writes})

        # With few connections, each write commits soon after its lifetime was calculated.
        await servers.for_each(range(0, options.expiring, WRITES), 2, send)

    async def slowest_payment(until: Awaitable) -> float:
        ended = asyncio.ensure_future(until)
        payment = {"transfers": [{"ledger": "EUR", "from": "bank", "to": "shop", "amount": "1.00"}]}
        times = []

        async def pay(connection: Connection, _: object) -> None:
            began = time.monotonic()
            await connection.call("POST", "/v1/transactions", payment, idempotency_key())
            times.append(time.monotonic() - began)

        await servers.for_each(iter(ended.done, True), PAYERS, pay)
        return max(times)

    async def seconds_until_gone() -> float:
        with closing(await servers.connect()) as connection:
            while True:
                if not (await connection.call("GET", "/v1/keys?prefix=session-&limit=1"))["data"]:
                    return time.monotonic() - deadline
                await asyncio.sleep(0.05)

    async with drachma_cluster() as servers:
        with closing(await servers.connect()) as connection:
            await connection.call("PUT", "/v1/ledgers/EUR", {"number": 978, "scale": 2})
            for account in ("bank", "shop"):
                await connection.call("PUT", f"/v1/ledgers/EUR/accounts/{account}", {"rule": "none"})

        # The first pass shows how far ahead the common deadline must be.
        began = time.monotonic()
        await write_keys(None)
        deadline = time.monotonic() + 2 * (time.monotonic() - began) + options.seconds + 3
        await write_keys(deadline)
        await slowest_payment(asyncio.sleep(1))
        spare = deadline - options.seconds - time.monotonic()
        if spare < 0:
            raise RuntimeError("the keys took too long to write; run it again on an idle machine")
        await asyncio.sleep(spare)

        # The second period is as long as the first, unless the deletions take longer.
        before = await slowest_payment(asyncio.sleep(options.seconds - 0.1))
        gone = asyncio.create_task(seconds_until_gone())
        during = await slowest_payment(asyncio.gather(gone, asyncio.sleep(options.seconds - 0.1)))
    what = f"slowest payment before; while {options.expiring:,} keys expire at once"
    row(what, f"{milliseconds(before)}; {milliseconds(during)}")
    row("  time until the last of them is gone", milliseconds(gone.result()))


async def measure_history() -> None:
    revisions = {}

    async def put(connection: Connection, lock: int, headers: str = "") -> None:
        revisions[lock] = (await connection.call("PUT", f"/v1/keys/lock-{lock}?ttl=3600", VALUE, headers))["revision"]

    async def renew(connection: Connection, lock: int) -> None:
        for _ in range(lock, options.renewals, LOCKS):
            await put(connection, lock, f'If-Match: "{revisions[lock]}"\r\n')

    async def note_size(when: str) -> None:
        # The node's estimate includes rows that are not in files yet. Keys and their recent changes are no history.
        shards, keys, changes = await metrics("shard_disk_bytes", "key_bytes", "key_change_bytes")
        files = sum(path.stat().st_size for path in (WORK / "drachma/data/n1/history").glob("*"))
        row(f"history {when}: estimated bytes; in files", f"{shards - keys - changes:,}; {files:,}")
        row("  bytes of recent changes of keys, which have a limit", f"{changes:,}")

    async with drachma_cluster() as servers:
        await servers.for_each(range(LOCKS), LOCKS, put)
        await note_size("at first")
        began = time.monotonic()
        await servers.for_each(range(LOCKS), LOCKS, renew)
        rate = options.renewals / (time.monotonic() - began)
        await note_size(f"after {options.renewals:,} renewals")
        row("  renewals per second", f"{rate:,.0f}")
        # This shows that the figures notice growth.
        puts = options.renewals // 10
        await servers.for_each((index % LOCKS for index in range(puts)), LOCKS, put)
        await note_size(f"after {puts:,} ordinary puts")


PARTS = {
    "etcd": compare_with_etcd,
    "failover": compare_failovers,
    "entries": count_entries,
    "watch": time_watches,
    "expiry": time_mass_expiry,
    "renewals": measure_history,
}


def count(text: str) -> int:
    if float(text) < 1:
        raise argparse.ArgumentTypeError(f"must be at least 1, got {text}")
    return int(float(text))


def program(text: str) -> Path:
    if not (path := shutil.which(text)):
        raise argparse.ArgumentTypeError(f"there is no program {text}")
    return Path(path).resolve()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("drachma", type=program, help="the program to measure")
    add("--parts", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help="what to measure (everything)")
    add("--etcd", type=program, default=shutil.which("etcd"), help="the program to compare it with (etcd)")
    add("--rounds", type=count, default=5, help="turns of each system (%(default)s)")
    add("--seconds", type=count, default=4, help="length of a run of wrk, and of a period of payments (%(default)s)")
    add("--keys", type=count, default=5_000, help="keys that wrk puts and gets (%(default)s)")
    add("--samples", type=count, default=100, help="requests for each figure of entries and watch (%(default)s)")
    add("--expiring", type=count, default=100_000, help="keys that expire at once (%(default)s)")
    add("--renewals", type=count, default=1_000_000, help=f"renewals of {LOCKS} locks together (%(default)s)")
    add("--port", type=count, default=18201, help="all ports are near this one (%(default)s)")
    parsed = parser.parse_args()
    if {"etcd", "failover"} & set(parsed.parts) and not parsed.etcd:
        parser.error("the parts `etcd` and `failover` need etcd; pass --etcd, or choose other --parts")
    if "etcd" in parsed.parts and not shutil.which("wrk"):
        parser.error("the part `etcd` needs wrk; install it, or choose other --parts")
    return parsed


options = parse_options()
with tempfile.TemporaryDirectory() as directory:
    WORK = Path(directory)
    try:
        for part in options.parts:
            asyncio.run(PARTS[part]())
    except RuntimeError as error:
        sys.exit(str(error))
