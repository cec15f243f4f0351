"""examples/postgres fills a real PostgreSQL exactly once, while it, the nodes and PostgreSQL are killed at random.

Exports are loaded here, too, because that also needs PostgreSQL.
"""

from __future__ import annotations

import os
import pwd
import random
import re
import runpy
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import duckdb
import pytest
from conftest import BINARY
from drachma.changes import Change, Page, Transaction
from rig import NODE, NODES, ROOT, TIMEOUT, Cluster, blocks, run

psycopg = pytest.importorskip("psycopg", reason="psycopg is missing (pip install './clients/python[dev]')")

SEED = int(os.environ.get("FILL_SEED") or random.randrange(1 << 32))
SECONDS = float(os.environ.get("FILL_SECONDS") or 15)
CUSTOMERS = [f"customer:{number}" for number in range(6)]
ACCOUNTS = ["bank", "spare", *CUSTOMERS]
FILL = ROOT / "examples/postgres/fill.py"
EXPORT_GUIDE = "docs/guides/reports.md#export-the-books"
# A null character, the end of psql's data, separators, quotes, and what looks like an escape.
WORST_TEXT = "a\0\n\\.\n'\"%s\U0001f4b8\r\t,\x01\x02\\u{41}\\"

Json = dict[str, Any]


class Postgres:
    """A server of its own, on a Unix socket. With a `primary`, it is a standby that receives no later commit."""

    def __init__(self, programs: Path, directory: Path, log: Path, primary: Postgres | None = None) -> None:
        self.programs, self.directory, self.log = programs, directory, log
        self.url = f"host={directory} user=test dbname=postgres"
        self.owner: Json = {}
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(directory, user.pw_uid, user.pw_gid)
            self.owner = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        if primary:
            creation = self._spawn("pg_basebackup", "--no-sync", "--checkpoint=fast", "--dbname", primary.url)
        else:
            creation = self._spawn("initdb", "--no-sync", "--auth=trust", "--username=test", "--locale=C", "-E", "UTF8")
        assert creation.wait(TIMEOUT) == 0, log.read_text()
        if primary:
            (directory / "data/standby.signal").touch()
        self._start()

    def _spawn(self, program: str, *words: str) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            command = [self.programs / program, "-D", "data", *words]
            return subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log, **self.owner)

    def _start(self) -> None:
        # Without synchronous commits, a kill also loses commits that the consumer saw succeed.
        settings = ["--listen_addresses=", "--synchronous_commit=off", "--fsync=off", "--shared_buffers=16MB"]
        # Otherwise each kill would leave a file in /dev/shm.
        settings += ["--dynamic_shared_memory_type=mmap"]
        self.server = self._spawn("postgres", "-k", str(self.directory), *settings)

    def crash(self) -> None:
        """Kills the server with all its processes, and starts it again."""
        pid = self.server.pid
        self.server.send_signal(signal.SIGSTOP)
        for file in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                if int(file.read_text().rpartition(")")[2].split()[1]) == pid:
                    os.kill(int(file.parent.name), signal.SIGKILL)
        self.server.kill()
        self.server.wait()
        self._start()

    def stop(self) -> None:
        self.server.send_signal(signal.SIGQUIT)
        self.server.wait()

    def rows(self, query: str) -> list[tuple[Any, ...]]:
        """The result of a query; empty while the server or the table is not there."""
        # It refuses to start while a killed process still has its memory.
        if self.server.poll() is not None:
            self._start()
        with suppress(psycopg.OperationalError, psycopg.errors.UndefinedTable), psycopg.connect(self.url) as database:
            return database.execute(query).fetchall()
        return []


@pytest.fixture
def postgres(tmp_path: Path) -> Iterator[Postgres]:
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not found:
        pytest.skip("PostgreSQL is missing (Debian: apt-get install postgresql)")
    # Other users cannot enter pytest's directory.
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        server = Postgres(Path(found).resolve().parent, Path(directory), tmp_path / "postgres.log")
        yield server
        server.stop()


@pytest.fixture
def own_cluster(postgres: Postgres, tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(BINARY, tmp_path)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


def leg(debit: str, credit: str, amount: int) -> Json:
    return {"ledger": "EUR", "from": debit, "to": credit, "amount": f"{amount // 100}.{amount % 100:02}"}


def cents(amount: str) -> int:
    return int(amount.replace(".", ""))


def load(cluster: Cluster, node: int, stop: threading.Event) -> dict[str, int]:
    """Makes transactions of every kind. Returns the cents that each committed one has posted."""
    dice, posted = random.Random(f"{SEED}-{node}"), {}

    def send(path: str, key: str, body: Json) -> bool:
        status, answer = cluster.request("POST", f"/transactions{path}", body, key=key, node=node)
        assert status in (201, 402), answer
        if status == 201:
            moved = [it for it in answer["transfers"] if it["effect"] not in ("held", "released")]
            posted[key] = sum(cents(it["amount"]) for it in moved)
        return status == 201

    for number in count():
        if stop.is_set():
            break
        key = f"load-{node}-{number}"
        legs = [leg(*dice.sample(CUSTOMERS, 2), dice.randint(1, 20_000)) for _ in range(dice.randint(1, 3))]
        kind = dice.choice(["pay", "pay", "reverse", "capture", "release", "expire", "keep", "force", "update"])
        if kind == "force":
            send("", key, {"transfers": [it | {"force": True} for it in legs]})
            continue
        if kind == "update":
            terms = {"frozen": dice.choice(["no"] * 6 + ["debits", "all"]), "overdraft_limit": legs[0]["amount"]}
            # The first customer is never frozen, so that the last payment commits.
            send("", key, {"update": [{"ledger": "EUR", "name": dice.choice(CUSTOMERS[1:])} | terms]})
            continue
        hold = (
            {} if kind in ("pay", "reverse") else {"hold": {"seconds": 1} if kind == "expire" else {"expires": False}}
        )
        # Holds that stay open must not use up the money.
        legs = [leg("bank", dice.choice(CUSTOMERS), dice.randint(1, 999))] if kind == "keep" else legs
        if send("", key, {"transfers": legs} | hold) and kind in ("reverse", "capture", "release"):
            parts = [leg("", "", dice.randint(1, cents(it["amount"])))["amount"] for it in legs]
            send(f"/{key}/{kind}", f"{key}-{kind}", {} if kind == "release" else {"amounts": parts})
    return posted


def listed(cluster: Cluster, path: str) -> Iterator[Json]:
    cursor = ""
    while cursor is not None:
        status, page = cluster.request("GET", f"{path}?limit=1000" + (cursor and f"&cursor={cursor}"))
        assert status == 200, page
        yield from page["data"]
        cursor = page["next"]


def compare(cluster: Cluster, postgres: Postgres, posted: dict[str, int]) -> None:
    """Compares the tables with the cluster's accounts, statements, updates and holds, and with the receipts."""
    assert postgres.rows("SELECT * FROM ledgers") == [(978, "EUR", 2)]
    accounts, entries, forced, holds = [], Counter(), Counter(), Counter()
    for name in ACCOUNTS:
        path = f"/ledgers/EUR/accounts/{name}"
        account = cluster.request("GET", path)[1]
        totals = [cents(account[total]) for total in ["debits", "credits", "held", "incoming"]]
        accounts.append((name, account["closed"], *totals))
        for entry in listed(cluster, f"{path}/entries"):
            entries[name, entry["other"], entry["transaction"], cents(entry["amount"])] += 1
            if entry.get("forced") and cents(entry["amount"]) < 0:
                forced[name, entry["other"], entry["transaction"], -cents(entry["amount"])] += 1
        updates = [
            (it["transaction"], it["by"], it["after"]["frozen"], cents(it["after"]["overdraft_limit"]))
            for it in listed(cluster, f"{path}/updates")
        ]
        query = f"""SELECT transaction_name, made_by, frozen, overdraft_limit
            FROM updates JOIN accounts USING (account) WHERE name = '{name}' ORDER BY position"""
        assert postgres.rows(query) == updates
        for hold in listed(cluster, f"{path}/holds"):
            holds[name, hold["to"], hold["transaction"], cents(hold["amount"])] += hold["from"] == name
    totals = "debits_posted, credits_posted, debits_pending, credits_pending"
    assert Counter(postgres.rows(f"SELECT name, closed, {totals} FROM accounts")) == Counter(accounts)
    named = """SELECT d.name, c.name, transaction_name, amount
        FROM {} JOIN accounts d ON d.account = debit JOIN accounts c ON c.account = credit {}"""
    transfers = postgres.rows(named.format("transfers", ""))
    sides = [side for d, c, name, amount in transfers for side in [(d, c, name, -amount), (c, d, name, amount)]]
    assert Counter(sides) == entries
    assert Counter(postgres.rows(named.format("transfers JOIN forced USING (transaction_id, debit)", ""))) == forced
    assert Counter(postgres.rows(named.format("holds", "WHERE state = 'open'"))) == +holds
    sums = postgres.rows("SELECT transaction_name, sum(amount) FROM transfers GROUP BY 1")
    assert dict(sums) == {key: amount for key, amount in posted.items() if amount}


def fill(stack: ExitStack, cluster: Cluster, ports: list[int], *words: str) -> subprocess.Popen[bytes]:
    """Starts a consumer, which logs to fill.log."""
    command = [sys.executable, FILL, ",".join(f"http://{NODE}:{port}" for port in ports), *words]
    with (cluster.directory / "fill.log").open("a") as log:
        environment = os.environ | {"DRACHMA_TOKEN": cluster.tokens["owner"]}
        process = stack.enter_context(subprocess.Popen(command, env=environment, stderr=log))
    stack.callback(process.kill)
    return process


def test_postgresql_agrees_to_the_cent_after_random_kills(own_cluster: Cluster, postgres: Postgres) -> None:
    cluster, dice = own_cluster, random.Random(SEED)
    print(f"seed {SEED}; replay the choices with FILL_SEED={SEED} pytest clients/tests/test_postgres.py")
    print(f"the logs are in {cluster.directory}")
    create = [{"ledger": "EUR", "name": name} | ({"rule": "none"} if name == "bank" else {}) for name in ACCOUNTS]
    deposit = {"create": create, "transfers": [leg("bank", name, 100_000) for name in CUSTOMERS]}
    assert cluster.request("POST", "/transactions", deposit, key="deposit")[0] == 201
    posted = {"deposit": 100_000 * len(CUSTOMERS), "last": 1}

    with ExitStack() as stack:

        def consumer() -> subprocess.Popen[bytes]:
            ports = dice.sample(cluster.http_ports, len(NODES))
            return fill(stack, cluster, ports, postgres.url, f"--limit={dice.choice([10, 100, 1000])}")

        def until(query: str, is_met: Callable[[list[tuple[Any, ...]]], object] = bool) -> None:
            deadline = time.monotonic() + TIMEOUT
            while not is_met(postgres.rows(query)):
                assert all(it.poll() is None for it in consumers), (cluster.directory / "fill.log").read_text()
                for worker in workers:
                    assert not (worker.done() and worker.exception()), worker.exception()
                assert time.monotonic() < deadline, f"timed out waiting for {query}"
                time.sleep(0.05)

        # Two copies race all the time.
        consumers, stop = [consumer(), consumer()], threading.Event()
        pool = stack.enter_context(ThreadPoolExecutor(len(NODES)))
        stack.callback(stop.set)
        workers = [pool.submit(load, cluster, node, stop) for node in NODES]
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            for victim in dice.sample(["consumer", "consumer", "consumer", "postgres", "node"], 5):
                # Each kill hits a system that is making progress, at a random moment.
                newest = "SELECT position FROM transfers ORDER BY 1 DESC LIMIT 1"
                until(newest, lambda rows, before=postgres.rows(newest): rows > before)  # noqa: B008
                time.sleep(dice.uniform(0, 0.3))
                index = dice.randrange(len(consumers) if victim == "consumer" else len(NODES))
                print("kill", victim, index)
                if victim == "consumer":
                    assert consumers[index].poll() is None, (cluster.directory / "fill.log").read_text()
                    consumers[index].kill()
                    consumers[index] = consumer()
                elif victim == "postgres":
                    postgres.crash()
                else:
                    cluster.crash(index)
        stop.set()
        for worker in workers:
            posted |= worker.result()

        assert cluster.request("PATCH", "/ledgers/EUR/accounts/spare", {"closed": True})[0] == 200
        for _ in range(2):
            assert cluster.request("POST", "/ledgers/EUR/close-period", {"before": "2020-02-01T00:00:00Z"})[0] == 200
        last = {"transfers": [leg("bank", CUSTOMERS[0], 1)]}
        assert cluster.request("POST", "/transactions", last, key="last")[0] == 201
        until("""SELECT true FROM transfers WHERE transaction_name = 'last'
            AND EXISTS (SELECT FROM accounts WHERE closed)
            AND NOT EXISTS (SELECT FROM holds WHERE state = 'open' AND expires_at IS NOT NULL)""")
        print(len(posted), "transactions; holds:", postgres.rows("SELECT state, count(*) FROM holds GROUP BY 1"))
        compare(cluster, postgres, posted)
        closings = postgres.rows("SELECT ledger, closed_before = '2020-02-01 00:00+00', made_by FROM closings")
        assert closings == [(978, True, "owner")]


def post_extremes(cluster: Cluster) -> list[tuple[str, str, str]]:
    """Commits the largest values and the worst texts. Returns the balances of the named accounts."""
    most, text, balances = str(2**128 - 1), WORST_TEXT, []
    for ledger, number, scale in [("WEI", 2**32 - 1, 18), ("_" + "x" * 250, 0, 38), ("JPY", 392, 0)]:
        assert cluster.request("PUT", f"/ledgers/{ledger}", {"number": number, "scale": scale})[0] in (200, 201)
        amount = f"{most[: 39 - scale]}.{most[39 - scale :]}".rstrip(".")
        body = {
            "create": [{"ledger": ledger, "name": name, "rule": "none", "code": 65535} for name in ["-a", "b" * 255]],
            "transfers": [{"ledger": ledger, "from": "-a", "to": "b" * 255, "amount": amount, "code": 65535}],
            "writes": [{"key": text, "put": text}],
        }
        body |= {"reference": text, "metadata": {text: text}, "effective_at": "1970-01-01T00:00:00.000001Z"}
        assert (answer := cluster.request("POST", "/transactions", body, key=f"-most-{scale}"))[0] == 201, answer
        balances += [(ledger, "-a", f"-{amount}"), (ledger, "b" * 255, amount)]
    for index, update in enumerate([{"overdraft_limit": most}, {"frozen": "all"}]):
        account = {"ledger": "JPY", "name": "c"}
        body = {"create": [account], "update": [account | update]}
        assert (answer := cluster.request("POST", "/transactions", body, key=f"terms-{index}"))[0] == 201, answer
    balances.append(("JPY", "c", "0"))
    debit = str(2**127)
    cluster.command("account", "create", str(2**127 + 1), "2", "--rule=none")
    cluster.command("transfer", str(2**127 + 1), "2", most, f"--id={'f' * 31}e")
    cluster.command("ledger", "define", "HELD", "--scale=0")
    cluster.command("account", "create", f"~{debit}", "~1", "--ledger=HELD", "--rule=none")
    cluster.command("pay", f"~{debit}", "~1", most, "--ledger=HELD", f"--hold={2**32 - 1}s", "--name=longest-hold")
    return balances


def load_exports(cluster: Cluster, postgres: Postgres) -> None:
    """Loads the transfers of `post_extremes` into PostgreSQL as the guide says, and into DuckDB."""
    cluster.command("ledger", "export", "books", "--timeout=60s")
    cluster.command("ledger", "export", "books-json", "--as=jsonl", "--timeout=60s")
    csv, jsonl = cluster.directory / "books/transfers.csv", cluster.directory / "books-json/transfers.jsonl"
    columns = csv.read_bytes().partition(b"\n")[0].decode().replace(",", " text, ")
    script = cluster.directory / "load.sql"
    tables = f"CREATE TABLE transfers ({columns} text); CREATE TABLE documents (it jsonb);\n"
    script.write_text("CREATE SCHEMA books; SET search_path = books; " + tables + blocks(EXPORT_GUIDE, "psql"))
    run(postgres.programs / "psql", "-X", "--set=ON_ERROR_STOP=1", "-f", script, postgres.url, cwd=cluster.directory)

    query = "SELECT name, debit_name, amount, reference FROM {} WHERE reference IS NOT NULL"
    as_rows = "books.documents, jsonb_populate_record(NULL::books.transfers, it)"
    files = [f"read_csv('{csv}', all_varchar = true)", f"read_json('{jsonl}')"]
    loaded = [postgres.rows(query.format(it)) for it in ["books.transfers", as_rows]]
    loaded += [duckdb.connect().execute(query.format(it)).fetchall() for it in files]
    for rows in loaded:
        original = [(*row[:3], eval(blocks(EXPORT_GUIDE, "python"), {"re": re, "reference": row[3]})) for row in rows]
        assert original == [(f"-most-{scale}", "-a", str(2**128 - 1), WORST_TEXT) for scale in [18, 38, 0]]


def test_the_consumer_follows_a_failover_and_rounds_nothing(own_cluster: Cluster, postgres: Postgres) -> None:
    cluster, log, paid = own_cluster, own_cluster.directory / "fill.log", []
    balances = post_extremes(cluster)

    def until(is_met: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not is_met():
            assert consumer.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.05)

    def pay(key: str) -> None:
        create = [{"ledger": "EUR", "name": name, "rule": "none"} for name in ["bank", "shop"]]
        body = {"create": create, "transfers": [leg("bank", "shop", 1)]}
        assert cluster.request("POST", "/transactions", body, key=key)[0] == 201
        paid.append((key,))

    def has_copied(server: Postgres) -> bool:
        return server.rows("SELECT transaction_name FROM transfers WHERE ledger = 978 ORDER BY position") == paid

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        # The standby is listed first.
        url = postgres.url.replace("host=", f"host={directory},")
        consumer = fill(stack, cluster, cluster.http_ports, url, "--timeout=3")
        pay("replicated")
        until(lambda: has_copied(postgres))
        standby = Postgres(postgres.programs, directory, postgres.log, primary=postgres)
        stack.callback(standby.stop)
        until(lambda: has_copied(standby))
        pay("lost-in-the-failover")
        until(lambda: has_copied(postgres))

        # The old primary keeps its connections, and refuses writes.
        with psycopg.connect(postgres.url, autocommit=True) as database:
            database.execute("ALTER SYSTEM SET default_transaction_read_only = on")
            database.execute("SELECT pg_reload_conf()")
        pay("without-a-primary")
        until(lambda: "read-only" in log.read_text())
        assert standby.rows("SELECT pg_promote()") == [(True,)]
        until(lambda: has_copied(standby))

        # The new primary hangs.
        log.write_text("")
        backends = standby.rows("SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend'")
        with ExitStack() as stopped:
            for [pid] in backends:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP)
                    stopped.callback(subprocess.run, ["sh", "-c", f"kill -CONT {pid}"])
            pay("while-it-hangs")
            until(lambda: "retrying" in log.read_text())
        until(lambda: has_copied(standby))

        sums, report, terms = blocks("docs/guides/changes.md#fill-postgresql", "sql").split(";")[:3]
        assert standby.rows(terms) == [("c", "all", 2**128 - 1, "owner")]
        assert {total for _, total in standby.rows(sums)} == {0}
        balances += [("EUR", "bank", "-0.04"), ("EUR", "shop", "0.04")]
        expected = Counter([*balances, ("HELD", None, "0"), ("HELD", None, "0")])
        assert Counter((ledger, name, f"{it:f}") for ledger, name, it in standby.rows(report)) == expected
        assert standby.rows("SELECT debit, amount, expires_at > '2160-01-01' FROM holds") == [
            (2**127, 2**128 - 1, True)
        ]
        load_exports(cluster, standby)

        # The disks are set back, and the last payment is made again. The consumer must not count it twice.
        data, copy = cluster.directory / "data", cluster.directory / "copy"
        with cluster.down():
            shutil.copytree(data, copy)
        pay("made-twice")
        until(lambda: has_copied(standby))
        with cluster.down():
            shutil.rmtree(data)
            copy.rename(data)
        pay(*paid.pop())
        assert consumer.wait(TIMEOUT) == 1
        assert fill(stack, cluster, cluster.http_ports, url).wait(TIMEOUT) == 1
        assert log.read_text().count("error: cursor_diverged") == 2, log.read_text()
        assert has_copied(standby)


def test_transfers_and_holds_may_share_an_id(postgres: Postgres) -> None:
    """Old backups may have such transfers, and such holds."""
    program = runpy.run_path(str(FILL))
    latest = "9999-12-31T23:59:59.000000Z"
    twin = Change("transfer_posted", id="7", ledger=1, debit=1, credit=2, amount=5, code=1, effective_at=latest)
    ends = ["hold_begun", "hold_expired", "hold_begun", "hold_voided"]
    changes = (twin, twin, *(replace(twin, type=it, expires_at=latest) for it in ends))
    deadline = time.monotonic() + TIMEOUT
    while not postgres.rows("SELECT true"):
        assert time.monotonic() < deadline, postgres.log.read_text()
        time.sleep(0.05)
    with psycopg.connect(postgres.url, autocommit=True) as database:
        program["prepare"](database)
        program["store"](
            database, "start", Page((Transaction("c", 1, latest, "7@1", None, None, changes),), "c", False)
        )
        assert database.execute("SELECT sum(amount) FROM transfers").fetchall() == [(10,)]
        assert database.execute("SELECT state FROM holds ORDER BY position").fetchall() == [("expired",), ("voided",)]
