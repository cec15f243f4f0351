"""`drachma changes webhook` delivers every event to `receiver.py`, in order for each account, whatever fails."""

from __future__ import annotations

import base64
import json
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from rig import NODES, TIMEOUT, Cluster, free_ports, run

Json = dict[str, Any]


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.02)


def new_secret() -> str:
    return "whsec_" + base64.b64encode(os.urandom(32)).decode()


def by_account(events: list[Json]) -> dict[str, list[Json]]:
    accounts: dict[str, list[Json]] = {}
    for event in events:
        data = event["data"]
        for account in [leg[side] for leg in data.get("transfers", []) for side in ("from", "to")] or [data["name"]]:
            accounts.setdefault(account, []).append(event)
    return accounts


class Hook:
    """A ledger of its own, the command that sends its events, and their receiver."""

    def __init__(self, cluster: Cluster, directory: Path, ledger: str) -> None:
        self.cluster, self.directory, self.ledger = cluster, directory, ledger
        self.port, self.secret = free_ports(2), new_secret()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # The receiver only knows the second.
        (directory / "secret").write_text(f"{new_secret()}\n{self.secret}\n")
        (directory / "received").touch()

    def start(self, name: str, *command: str | Path) -> None:
        """Starts a process, and kills its predecessor."""
        self.kill(name)
        with (self.directory / f"{name}.log").open("a") as log:
            options = {"cwd": self.cluster.directory, "env": os.environ | {"NO_PROXY": "127.0.0.1"}}
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, **options)

    def kill(self, name: str) -> None:
        if process := self.processes.pop(name, None):
            process.kill()
            process.wait()

    def receive(self, *tls: Path) -> None:
        program = Path(__file__).with_name("receiver.py")
        self.start("receiver", sys.executable, program, str(self.port), self.secret, self.directory / "received", *tls)

    def command(self, *more: str | Path, scheme: str = "http") -> list[str | Path]:
        files = ["--secret-file", self.directory / "secret", "--cursor-file", self.directory / "cursor"]
        addresses = ["--url", f"{scheme}://127.0.0.1:{self.port}/hook", "--metrics", f"127.0.0.1:{self.port + 1}"]
        return [
            self.cluster.binary,
            "changes",
            "webhook",
            "--ledger",
            self.ledger,
            "--timeout",
            "60s",
            *files,
            *addresses,
            *more,
        ]

    def send(self, *more: str | Path, scheme: str = "http") -> None:
        self.start("sender", *self.command(*more, scheme=scheme))

    def fails(self, status: int, text: str, *more: str | Path) -> None:
        """Runs a command that must end by itself."""
        command, directory = self.command(*more), self.cluster.directory
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT)
        assert (done.returncode, text in done.stderr) == (status, True), done

    def said(self) -> str:
        return (self.directory / "sender.log").read_text()

    def metric(self, name: str) -> float:
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", self.port + 1, TIMEOUT)) as connection:
            connection.request("GET", "/metrics")
            [value] = re.findall(rf"^drachma_webhook_{name} (.*)$", connection.getresponse().read().decode(), re.M)
            return float(value)
        return float("nan")

    def pay(self, name: str, **metadata: str) -> None:
        """Makes two events: it creates an account, and pays into it."""
        accounts = [{"ledger": self.ledger, "name": "bank", "rule": "none"}, {"ledger": self.ledger, "name": name}]
        transfers = [{"ledger": self.ledger, "from": "bank", "to": name, "amount": "1.50"}]
        body = {"create": accounts, "transfers": transfers, "metadata": metadata | {"note": "Grüße \u2028"}}
        assert self.cluster.request("POST", "/transactions", body, key=f"{self.ledger}:{name}")[0] == 201

    def received(self) -> list[Json]:
        """The events in the order of their first deliveries."""
        lines = (self.directory / "received").read_text().split("\n")[:-1]
        events = [json.loads(line) for line in lines]
        assert {event.pop("path") for event in events} <= {"/hook"}
        return list({event["id"]: event | {"cursor": ""} for event in events}.values())

    def has(self, name: str) -> bool:
        return any(event["data"].get("id") == f"{self.ledger}:{name}" for event in self.received())

    def events(self, cursor: str = "start") -> list[Json]:
        events, page = [], {"cursor": cursor, "has_more": True}
        while page["has_more"]:
            path = f"/events?ledger={self.ledger}&from={page['cursor']}"
            status, page = self.cluster.request("GET", path, wait=False)
            assert status == 200, page
            events += [event | {"cursor": ""} for event in page["data"]]
        return events


@pytest.fixture
def hook(cluster: Cluster, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Hook]:
    hook = Hook(cluster, tmp_path, f"HOOK{request.param}")
    assert cluster.request("PUT", f"/ledgers/{hook.ledger}", {"number": request.param, "scale": 2})[0] == 201
    yield hook
    for name in list(hook.processes):
        hook.kill(name)


@pytest.mark.parametrize("hook", [4201], indirect=True)
def test_every_event_arrives_in_order_while_receiver_command_and_nodes_are_killed(hook: Hook) -> None:
    seed = int(os.environ.get("SEED", random.randrange(2**32)))
    print(f"SEED={seed}")
    chance = random.Random(seed)
    # A backlog, so that kills hit deliveries.
    for index in range(40):
        hook.pay(f"early-{index}")
    hook.receive()
    hook.send()
    faults = [hook.receive, hook.send] * 4 + [lambda: hook.cluster.crash(chance.choice(NODES))] * 2
    for index, fault in enumerate(chance.sample(faults, len(faults))):
        count = len(hook.received())
        hook.pay(f"late-{index}")
        until("an event arrives", lambda count=count: len(hook.received()) > count)
        fault()
    hook.pay("settled")
    until("it has caught up", lambda: hook.has("settled") and hook.metric("lag_seconds") < 2)
    with hook.cluster.down():
        until("the lag grows", lambda: hook.metric("lag_seconds") > 3)
    hook.pay("last")
    until("the last event arrives", lambda: hook.has("last"))
    assert by_account(hook.received()) == by_account(hook.events())
    assert len(hook.received()) == 1 + 2 * 52
    until("the cursor is at the end", lambda: not hook.events((hook.directory / "cursor").read_text().strip()))

    # After a graceful stop, nothing is repeated.
    hook.processes["sender"].terminate()
    assert hook.processes["sender"].wait(TIMEOUT) == 0
    (hook.directory / "received").write_text("")
    hook.pay("after")
    hook.send("--from", "now")
    until("the next event arrives", lambda: hook.has("after"))
    assert hook.received() == hook.events()[-2:]


@pytest.mark.parametrize("hook", [4202], indirect=True)
def test_a_receiver_that_hangs_redirects_or_fails_gets_retries_and_shows_a_lag(hook: Hook) -> None:
    tls = [hook.directory / "receiver.pem", hook.directory / "receiver.key"]
    subject = [
        "-subj",
        "/CN=receiver",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-addext",
        "basicConstraints=CA:FALSE",
    ]
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        *subject,
        "-out",
        tls[0],
        "-keyout",
        tls[1],
        cwd=hook.directory,
    )
    for fault in ["hang", "302", "307", "410", "429", "500", "endless"]:
        hook.pay(fault, fault=fault)
    hook.pay("poison", fault="422", always="yes")
    hook.pay("last")
    expected = [event for event in hook.events() if event["type"] == "transaction.committed"]
    poison = expected.pop(-2)["id"]
    hook.receive(*tls)

    hook.send("--receiver-ca", hook.cluster.tls / "ca.pem", scheme="https")
    until("the certificate is refused", lambda: "certificate" in hook.said())
    options = ["--receiver-ca", tls[0], "--request-timeout", "2s", "--type", "transaction.committed"]
    hook.send(*options, scheme="https")
    until("it is stuck", lambda: f"Attempt 3 to deliver {poison}" in hook.said())
    for cause in [
        "no response within",
        "302 Found, and redirects are not followed",
        "307",
        "410 Gone",
        "429 Too Many Requests. Trying again in 1s",
        f"--skip {poison}",
    ]:
        assert cause in hook.said()
    assert hook.received() == expected[:-1]
    assert hook.metric("deliveries_total") == 7
    assert hook.metric("failures_total") >= 9
    assert hook.metric("lag_seconds") > 2

    hook.fails(2, "has locked it")

    hook.send(*options, "--skip", poison, scheme="https")
    until("the last event arrives", lambda: hook.has("last"))
    assert hook.received() == expected
    assert f"Skipped {poison}" in hook.said(), "the cursor had passed it"
    assert (hook.directory / f"cursor.set-aside/{poison}.json").exists()


@pytest.mark.parametrize("hook", [4206], indirect=True)
def test_a_refused_event_is_set_aside_survives_a_kill_and_is_sent_again(hook: Hook) -> None:
    hook.pay("poison", fault="500", always="yes")
    poison = hook.events()[-1]
    body = {"transfers": [{"ledger": hook.ledger, "from": "poison", "to": "bank", "amount": "1.00"}]}
    assert hook.cluster.request("POST", "/transactions", body, key=f"{hook.ledger}:behind")[0] == 201
    hook.pay("unrelated")
    hook.fails(2, "does not exist", "--resend")
    hook.receive()
    hook.send("--unordered", "bank")
    until("the unrelated event arrives", lambda: hook.has("unrelated"))
    assert not hook.has("behind")

    # The cursor has not passed the refused event, although later ones were delivered.
    hook.send("--unordered", "bank")
    until("its account continues", lambda: hook.has("behind"))
    assert f"Set aside {poison['id']}" in hook.said()
    [file] = (hook.directory / "cursor.set-aside").iterdir()
    assert json.loads(file.read_text()) | {"cursor": ""} == poison

    hook.send("--unordered", "bank")
    until("it has caught up", lambda: hook.metric("set_aside_events") == 1 and hook.metric("lag_seconds") < 2)
    hook.fails(1, "still set aside", "--resend")
    (hook.directory / "received.fixed").touch()
    hook.fails(0, f"Delivered {poison['id']}", "--resend")
    until("the sender notices", lambda: hook.metric("set_aside_events") == 0)
    assert hook.received()[-1] == poison
    assert len(hook.received()) == len(hook.events())


@pytest.mark.parametrize("hook", [4203], indirect=True)
def test_a_foreign_lost_or_future_cursor_ends_it_and_is_not_stored(hook: Hook) -> None:
    hook.pay("first")
    good = hook.cluster.request("GET", "/events?from=now", wait=False)[1]["cursor"]
    (cluster, timestamp, *_), file = good.split("-"), hook.directory / "cursor"
    hook.receive()
    for cursor, cause in [
        (f"{7:032x}-{timestamp}", "belongs to another cluster"),
        (f"{cluster}-{7:016x}-1-1", "is not in the history"),
        (f"{cluster}-{2**63:016x}", "not a cursor"),
    ]:
        file.write_text(cursor)
        hook.fails(2, cause, "--from", "now")
        assert file.read_text() == cursor
        file.unlink()
        hook.fails(2, cause, "--from", cursor)
        assert file.read_text() == ""
    hook.pay("second")
    hook.send("--from", good)
    until("the next event arrives", lambda: hook.has("second"))
    assert hook.received() == hook.events()[-2:]


@pytest.mark.parametrize("hook", [4204], indirect=True)
def test_it_ends_instead_of_passing_the_events_that_its_user_may_not_read(hook: Hook) -> None:
    cluster, identity = hook.cluster, ["--identity", str(hook.cluster.tls / "hook.pem")]

    def allow(ledger: int) -> None:
        cluster.edit_users(r"(?m)^ledgers = \[420[45]\]$", f"ledgers = [{ledger}]")
        for node in NODES:
            whoami = partial(cluster.request, "GET", "/whoami", user="hook", node=node)
            until("the node has the rights", lambda whoami=whoami: whoami()[1].get("ledgers") == [ledger])

    cluster.command("access", "cert", "user", "hook", "--role", "reader", "--ledgers", "4204", "--names", "all")
    cluster.tokens["hook"] = cluster.command("access", "token", "create", "hook").strip()
    allow(4204)
    hook.pay("first")
    hook.receive()
    hook.send(*identity)
    until("an event arrives", lambda: hook.has("first"))

    allow(4205)
    hook.pay("hidden")
    assert hook.processes["sender"].wait(TIMEOUT) == 1
    assert "may not read ledger 4204" in hook.said()
    allow(4204)
    hook.send(*identity)
    until("the hidden event arrives", lambda: hook.has("hidden"))
    assert by_account(hook.received()) == by_account(hook.events())
