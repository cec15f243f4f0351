#!/usr/bin/env python3
"""Moves a cluster under load from the previous release to this one, and prints how long payments stop.

    bench/move.py PATH-OF-THE-OLD-DRACHMA target/release/drachma

It follows docs/operations/upgrade.md#move-through-a-backup with three groups on three nodes. The clients keep their own
books. They lose the responses that are under way when they stop, and repeat those payments on the new cluster. In the
end, every balance must match their books, and every payment must get its first answer again. Otherwise the exit status
is 1.
"""

import argparse
import json
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path

NODES = ["n1", "n2", "n3"]
CLIENTS = 16
ACCOUNTS = [f"customer:{number}" for number in range(1_000)]
# Small enough that some payments are rejected.
DEPOSIT = 500
# The statuses of a commit and of a rejection.
FINAL = (201, 402)
# The most time for a request to get a final answer, apart from the pause.
PATIENCE_SECONDS = 60
RESTORE = "backup restore old-backup --key backup.key"


@dataclass
class Payment:
    name: str
    payer: str
    payee: str
    amount: int
    # The status and the body of the first response that its client has seen.
    status: int = 0
    answer: dict | None = None


def drachma(program: Path, line: str) -> float:
    """Runs a command, and returns its seconds."""
    began = time.monotonic()
    done = subprocess.run([program, *line.split()], cwd=WORK, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{program} {line}: {done.stdout}{done.stderr}")
    return time.monotonic() - began


class Client:
    """A connection to one node. The new cluster has the same ports, and accepts the old token."""

    def __init__(self, number: int = 0) -> None:
        self.connection = HTTPConnection("127.0.0.1", options.port - 1 - number % len(NODES), timeout=PATIENCE_SECONDS)
        self.token = (WORK / "data/tls/owner.token").read_text().strip()
        self.status = 0

    def call(self, method: str, path: str, body: dict | None = None, name: str | None = None) -> dict:
        """Returns the body of the response, and sets `status`, which is 0 if there was none."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        if name:
            headers["Idempotency-Key"] = name
        try:
            self.connection.request(method, f"/v1/{path}", body and json.dumps(body), headers)
            response = self.connection.getresponse()
            self.status = response.status
            return json.loads(response.read())
        except (OSError, HTTPException) as error:
            self.close()
            self.status = 0
            return {"error": str(error)}

    def pay(self, payment: Payment) -> dict:
        transfer = {"ledger": "PTS", "from": payment.payer, "to": payment.payee, "amount": str(payment.amount)}
        return self.call("POST", "transactions", {"transfers": [transfer]}, payment.name)

    def close(self) -> None:
        self.connection.close()


class Load:
    def __init__(self) -> None:
        self.running = threading.Event()
        self.has_ended = False
        self.answered: list[Payment] = []
        self.answered_at = time.monotonic()
        self.interrupted: set[str] = set()

    def work(self, number: int) -> None:
        with closing(Client(number)) as client:
            while not self.has_ended:
                payer, payee = random.sample(ACCOUNTS, 2)
                self.settle(client, Payment(str(uuid.uuid4()), payer, payee, random.randint(1, 99)))

    def settle(self, client: Client, payment: Payment) -> None:
        """Repeats a payment until it has a final answer."""
        for _ in range(PATIENCE_SECONDS * 10):
            self.running.wait()
            answer = client.pay(payment)
            if not self.running.is_set():
                self.interrupted.add(payment.name)
                client.close()
            elif client.status in FINAL:
                payment.status = client.status
                payment.answer = answer
                self.answered.append(payment)
                self.answered_at = time.monotonic()
                return
            else:
                time.sleep(0.1)
        raise RuntimeError(f"{payment} has no final answer: {client.status} {answer}")

    def wait_for(self, count: int) -> None:
        """Waits until `count` more payments have their answers."""
        goal = len(self.answered) + count
        since = time.monotonic()
        while len(self.answered) < goal:
            if time.monotonic() - max(since, self.answered_at) > PATIENCE_SECONDS:
                raise RuntimeError("no payment gets an answer")
            time.sleep(0.005)


def start_old_cluster() -> None:
    settings = [
        f'cluster = {{ name = "move", base_port = {options.port} }}',
        'placement.mode = "hash"',
        'tls.dir = "data/tls"',
        *(f'[[node]]\nid = "{node}"' for node in NODES),
        *(f'[[group]]\nid = "{group}"\nnodes = {json.dumps(NODES)}' for group in ["g1", "g2", "g3"]),
    ]
    for file in ["cluster.toml", "shape.toml"]:
        (WORK / file).write_text("\n".join(settings))
    (WORK / "backup.key").write_text(random.randbytes(32).hex())
    drachma(options.old, "up --detach")
    with closing(Client()) as client:
        client.call("PUT", "ledgers/PTS", {"number": 2, "scale": 0})
        client.call("PUT", "ledgers/PTS/accounts/bank", {"rule": "none"})
        for name in ACCOUNTS:
            deposit = {"ledger": "PTS", "from": "bank", "to": name, "amount": str(DEPOSIT)}
            opening = {"create": [{"ledger": "PTS", "name": name}], "transfers": [deposit]}
            answer = client.call("POST", "transactions", opening, f"open-{name}")
            if client.status != 201:
                raise RuntimeError(f"cannot open {name}: {answer}")


def move(load: Load) -> None:
    load.running.set()
    load.wait_for(options.payments)
    for _ in range(3):
        drachma(options.old, "backup old-backup --key backup.key")
        seconds = drachma(options.new, f"--config shape.toml {RESTORE} --into moved --standby")
        print(f"{seconds:6.2f} s  standby, with {len(load.answered):,} payments answered")

    load.running.clear()
    stopped_at = load.answered_at
    steps = [
        (options.old, "backup old-backup --key backup.key"),
        (options.old, "down"),
        (options.new, f"--config shape.toml {RESTORE} --prepare new.toml --into moved"),
        (options.new, f"--config new.toml {RESTORE}"),
        (options.new, "--config new.toml up --detach"),
        (options.new, "--config new.toml cluster audit"),
        (options.new, "--config new.toml backup new-backup --create --key backup.key"),
    ]
    for program, line in steps:
        print(f"{drachma(program, line):6.2f} s  {line}")
    load.running.set()
    load.wait_for(1)
    print(f"{time.monotonic() - stopped_at:6.2f} s  without payments; {len(load.interrupted)} were interrupted")
    load.wait_for(options.payments // 10)


def check_retries(number: int, payments: list[Payment]) -> None:
    with closing(Client(number)) as client:
        for payment in payments:
            answer = client.pay(payment)
            if client.status != payment.status or answer != payment.answer:
                raise RuntimeError(f"the retry of {payment} gets {client.status} {answer}")


def check_books(payments: list[Payment]) -> None:
    """Repeats all payments, and only then reads the balances, which show a retry that has paid."""
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(check_retries, range(CLIENTS), [payments[first::CLIENTS] for first in range(CLIENTS)]))
    books = Counter(dict.fromkeys(ACCOUNTS, DEPOSIT))
    committed = [payment for payment in payments if payment.status == 201]
    for payment in committed:
        books[payment.payer] -= payment.amount
        books[payment.payee] += payment.amount
    with closing(Client()) as client:
        for name, balance in books.items():
            account = client.call("GET", f"ledgers/PTS/accounts/{name}")
            if account.get("balance") != str(balance):
                raise RuntimeError(f"{name} should have {balance}: {account}")
    drachma(options.new, "--config new.toml cluster audit")
    print(f"{len(committed):,} commits and {len(payments) - len(committed):,} rejections have their first answers")
    print(f"all {len(books):,} balances match the clients' books, and the audit is clean")


def main() -> None:
    start_old_cluster()
    load = Load()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(load.work, number) for number in range(CLIENTS)]
        try:
            move(load)
        finally:
            load.has_ended = True
            load.running.set()
        for client in clients:
            client.result()
    check_books(load.answered)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=lambda path: Path(path).resolve(strict=True), help="the previous release's program")
    parser.add_argument("new", type=lambda path: Path(path).resolve(strict=True), help="this version's program")
    parser.add_argument("--payments", type=int, default=50_000, help="payments before the first backup")
    parser.add_argument("--port", type=int, default=18_500, help="the first node's port; HTTP uses the three below it")
    options = parser.parse_args()
    WORK = Path(tempfile.mkdtemp(prefix="drachma-move-"))
    try:
        main()
    except RuntimeError as error:
        sys.exit(f"error: {error}\nThe clusters' files are in {WORK}")
    finally:
        for program, line in [(options.new, "--config new.toml down"), (options.old, "down")]:
            with suppress(RuntimeError):
                drachma(program, line)
    shutil.rmtree(WORK)
