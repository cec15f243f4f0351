#!/usr/bin/env python3
"""Measures what a long history costs on one node, and prints a table with a column for each size.

    bench/large.py target/release/drachma --sizes 2e6 20e6
    bench/large.py target/release/drachma --sizes 100e6 --raw --steps restart audit backup restore
    bench/large.py target/release/drachma --sizes 500e3 --small --steps reads

The node gets named payments with random keys, or raw transfers with scattered ids. Each figure has the processor time
of the command and all nodes together, the elapsed time, and the peak memory of the largest of these processes. Plan
1.5 KB of disk for a payment, and 450 bytes for a raw transfer. It needs Linux.
The exit status is 1 if a step has failed.
"""

import argparse
import hashlib
import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

BATCH = 1_000
PAYMENTS_PER_MONTH = 500
SAMPLE = 10_000
CHART = {
    "lines": [
        {"label": "Cash", "type": "asset", "match": "bank"},
        {"label": "Deposits", "type": "liability", "match": "customer:*"},
    ]
}
FAILURES = (OSError, HTTPException, RuntimeError)

# The resources used by the commands of the current measurement.
commands = []


# Processes


def nodes() -> set[int]:
    found = set()
    for file in WORK.glob("*/data/n*.pid"):
        with suppress(OSError, TypeError):
            pid = int(re.search(r"\d+", file.read_text())[0])
            if f"{WORK}/" in Path(f"/proc/{pid}/cmdline").read_text():
                found.add(pid)
    return found


def processor_seconds(pid: int) -> float:
    return time.clock_gettime((~pid << 3) | 2)  # Linux's id for the processor clock of another process.


def megabytes(pid: int, field: str) -> float:
    return int(re.search(field + r":\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) * 1024 / 1e6


def disk_bytes(path: Path) -> int:
    return int(subprocess.run(["du", "-sb", path], capture_output=True, check=False).stdout.split()[0])


def run(folder: Path, *words: object) -> None:
    """Runs a command that counts for the measurement. Its output, with its progress, goes to commands.log."""
    line = [str(word) for word in words]
    with (WORK / "commands.log").open("ab+", buffering=0) as log:
        log.write(f"$ {' '.join(line)}\n".encode())
        offset = log.tell()
        child = subprocess.Popen(line, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        timer = threading.Timer(options.limit, child.kill)
        timer.start()
        try:
            _, child.returncode, usage = os.wait4(child.pid, 0)
        finally:
            timer.cancel()
            child.kill()
        commands.append(usage)
        if child.returncode:
            log.seek(offset)
            raise RuntimeError(f"{' '.join(line[1:])}: {log.read()[-600:].decode(errors='replace')}")


def drachma(folder: Path, *words: object) -> None:
    run(folder, options.drachma, *words)


def api(folder: Path, method: str, path: str, body: str | None = None) -> bytes:
    token = (folder / "data/tls/owner.token").read_text().strip()
    wait = 900 if "/report" in path else 30
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json", "Prefer": f"wait={wait}"}
    with closing(HTTPConnection("127.0.0.1", state["port"], timeout=options.limit)) as connection:
        connection.request(method, f"/v1/{path}", body, headers)
        response = connection.getresponse()
        text = response.read()
    if response.status >= 300:
        raise RuntimeError(f"{path}: {response.status} {text[:300]}")
    return text


def patiently(action: Callable, stop: threading.Event):
    """Repeats a request that an overloaded or starting node may refuse."""
    for _ in range(30):
        try:
            return action()
        except FAILURES:
            if stop.wait(1):
                raise
    return action()


def start(folder: Path) -> None:
    if not nodes():
        drachma(folder, "up", "--detach", "--timeout", "10m")
        patiently(lambda: api(folder, "GET", "ledgers"), ending)


def stop_main() -> None:
    if nodes():
        drachma(MAIN, "down")


def kill_nodes() -> None:
    for pid in nodes():
        with suppress(ProcessLookupError):
            descriptor = os.pidfd_open(pid)
            os.kill(pid, signal.SIGKILL)
            select.select([descriptor], [], [])
            os.close(descriptor)


def settle() -> None:
    """Waits until the nodes have finished their merges and snapshots."""
    quiet = 0
    end = time.monotonic() + 300
    while quiet < 3 and nodes() and time.monotonic() < end:
        before = sum(map(processor_seconds, nodes()))
        time.sleep(0.5)
        is_busy = sum(map(processor_seconds, nodes())) - before > 0.04
        with suppress(OSError):
            threads = [file.read_text() for pid in nodes() for file in Path(f"/proc/{pid}/task").glob("*/stat")]
            is_busy |= any(re.search(r"\((history|snapshot).*\) [RD]", thread) for thread in threads)
        quiet = 0 if is_busy else quiet + 1


@contextmanager
def other_cluster() -> Iterator[None]:
    """Stops the main cluster, whose ports the other one uses, and deletes the other one afterwards."""
    stop_main()
    shutil.rmtree(OTHER, ignore_errors=True)
    OTHER.mkdir()
    try:
        yield
    finally:
        kill_nodes()
        for log in OTHER.glob("data/*.log"):
            shutil.copy(log, WORK / f"other-{log.name}")
        shutil.rmtree(OTHER)


# Figures


def save() -> None:
    unfinished = STATE.with_suffix(".next")
    unfinished.write_text(json.dumps(state))
    unfinished.replace(STATE)


def note(row: str, value: object) -> None:
    print(f"{state['size']:,}: {row}: {value}", flush=True)
    state["table"].setdefault(row, {})[str(state["size"])] = str(value)
    save()


@contextmanager
def measure(row: str, unit: str = "s", count: int = 1, settles: bool = False) -> Iterator[None]:
    """Divides the times by `count`. If it `settles`, the processor time includes the work left to the background."""
    commands.clear()
    before = {pid: processor_seconds(pid) for pid in nodes()}
    for pid in before:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # Resets the peak memory.
    began = time.monotonic()
    yield
    elapsed = time.monotonic() - began
    if settles:
        settle()
    spent = sum(processor_seconds(pid) - before.get(pid, 0) for pid in nodes())
    spent += sum(usage.ru_utime + usage.ru_stime for usage in commands)
    peaks = [megabytes(pid, "VmHWM") for pid in nodes()] + [usage.ru_maxrss * 1024 / 1e6 for usage in commands]
    scale = {"s": 1, "ms": 1e3, "µs each": 1e6}[unit] / count
    note(f"{row}, {unit}", f"{spent * scale:.2f}; {elapsed * scale:.2f} elapsed; {max(peaks, default=0):.0f} MB")


def measure_read(row: str, *paths: str) -> None:
    api(MAIN, "GET", paths[0])  # The first report loads the names.
    with measure(row, "ms", len(paths)):
        for path in paths:
            api(MAIN, "GET", path)


def history_length() -> int:
    return state["paid"] + state["prepared"]


# The load. A payment depends only on its number, so any can be repeated.


def opening(number: int) -> str:
    # customer:0 stores no balances, so its statements are computed back from the present.
    account = {"ledger": "EUR", "name": f"customer:{number}", "history": number > 0}
    deposit = {"ledger": "EUR", "from": "bank", "to": account["name"], "amount": "1000000.00"}
    return json.dumps({"id": f"open-{number}", "create": [account], "transfers": [deposit]})


def payment(number: int, more: str = "") -> str:
    name = hashlib.blake2s(b"%d" % number, digest_size=16).hexdigest()
    key = int(name, 16)
    accounts = state["accounts"]
    payer = key % accounts
    payee = (payer + 1 + (key >> 64) % (accounts - 1)) % accounts
    return (
        f'{{"id":"{name}",{more}"transfers":[{{"ledger":"EUR","from":"customer:{payer}","to":"customer:{payee}",'
        f'"amount":"{1 + (key >> 40) % 99}.{10 + (key >> 100) % 90}"}}]}}'
    )


def month(index: int) -> str:
    return f"{2015 + index // 12}-{1 + index % 12:02}-01T00:00:00Z"


def backdated(number: int) -> str:
    return payment(-1 - number, f'"effective_at":"{month(number // PAYMENTS_PER_MONTH)}",')


def send_named(folder: Path, make: Callable[[int], str], numbers: range, stop: threading.Event) -> int:
    def commit(batch: range) -> int:
        text = api(folder, "POST", "batch", '{"transactions":[' + ",".join(map(make, batch)) + "]}")
        if int(re.search(rb'"committed":(\d+)', text)[1]) != len(batch):
            raise RuntimeError(f"not all have committed: {text[:300]}")
        return text.count(b'"replayed":true')

    batches = [numbers[first : first + BATCH] for first in range(0, len(numbers), BATCH)]
    with ThreadPoolExecutor(3) as pool:
        return sum(pool.map(lambda batch: patiently(lambda: commit(batch), stop), batches))


def send(folder: Path, numbers: range, stop: threading.Event) -> int:
    """Commits these payments, and returns how many of them had committed before."""
    if not state["raw"]:
        return send_named(folder, payment, numbers, stop)
    line = f"fill {numbers.start} {numbers.stop} --step {numbers.step} --accounts {state['accounts']}".split()
    program = options.drachma.with_name("drachma-bench")
    with subprocess.Popen([program, *line], cwd=folder, stdout=subprocess.PIPE, text=True) as child:
        while child.poll() is None:
            if stop.wait(0.02):
                child.kill()
        if child.returncode:
            raise RuntimeError("drachma-bench fill has failed")
        return int(re.search(r"(\d+) replayed", child.stdout.read())[1])


def pay_until(end: int, stop: threading.Event) -> None:
    while state["paid"] < end:
        numbers = range(state["paid"], end)[: 1_000_000 if state["raw"] else 50_000]
        state["sent"] = numbers.stop
        send(MAIN, numbers, stop)
        state["paid"] = numbers.stop
        save()


@contextmanager
def in_background(load: Callable[[threading.Event], None]) -> Iterator[Future]:
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        try:
            yield pool.submit(load, stop)
        finally:
            stop.set()


def check_replays(folder: Path, row: str, paid: int) -> None:
    sample = range(0, paid, max(1, paid // SAMPLE))
    replayed = send(folder, sample, ending)
    note(f"old ids that replay {row}", f"{replayed} of {len(sample)}")
    if replayed != len(sample):
        raise RuntimeError("old ids have paid twice")


def now() -> str:
    """A whole second that is after all earlier payments, and before all later ones."""
    time.sleep(1.2)
    date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    time.sleep(0.2)
    return date


def free_port() -> int:
    """The HTTP port, below those of outgoing connections. The nodes get the next ones."""
    for port in range(18_000 + os.getpid() % 100 * 10, 20_000, 10):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise RuntimeError("there is no free port")


def create() -> None:
    lines = [
        f'cluster = {{ name = "large", base_port = {state["port"] + 1} }}',
        'placement.mode = "hash"',
        "tls = {}",
        'timers = { heartbeat = "1s", leader_timeout = "4s", deadline = "30s" }',
        f"limits.memory = {options.memory << 20}",
        'node = [{ id = "n1" }]',
        'group = [{ id = "g1", nodes = ["n1"] }]',
    ]
    if options.small:
        lines += ["chaos = { allowed = true, small_tables = true }", "storage.snapshot_every_bytes = 16777216"]
    if state["raw"]:
        lines += [f"data_set = {{ accounts = {state['accounts']}, initial_balance = 1000000000 }}"]
    MAIN.mkdir(exist_ok=True)
    (MAIN / "cluster.toml").write_text("\n".join(lines) + "\n")
    start(MAIN)
    if state["raw"]:
        state["prepared"] = 0
        return

    api(MAIN, "PUT", "ledgers/EUR", '{"number":978,"scale":2}')
    api(MAIN, "PUT", "ledgers/EUR/accounts/bank", '{"rule":"none"}')
    api(MAIN, "PUT", "ledgers/EUR/chart", json.dumps(CHART))
    send_named(MAIN, opening, range(state["accounts"]), ending)
    send_named(MAIN, backdated, range(state["months"] * PAYMENTS_PER_MONTH), ending)
    # One more closing keeps the totals at the start of the first month.
    for index in range(state["months"] + 1 if state["months"] else 0):
        api(MAIN, "POST", "ledgers/EUR/close-period", json.dumps({"before": month(index)}))
    since = now()
    pay_until(min(50_000, state["size"] // 2), ending)
    state["period"] = f"since={since}&until={now()}"
    state["prepared"] = state["accounts"] + state["months"] * PAYMENTS_PER_MONTH
    settle()
    measure_statement("that statement while the ledger was young", "customer:1")


# The steps


def grow() -> None:
    if "prepared" not in state:
        create()
    if state["paid"] >= state["size"]:
        return
    start(MAIN)
    settle()
    with measure("paying", "µs each", state["size"] - state["paid"], settles=True):
        pay_until(state["size"], ending)
    history = MAIN / "data/n1/history"
    note("history, bytes each", disk_bytes(history) // history_length())
    note("history files", len(list(history.iterdir())))
    note("data directory, MB", disk_bytes(history.parent) // 10**6)


def is_snapshot_half_written() -> bool:
    with suppress(OSError):
        sizes = {file.suffix: file.stat().st_size for file in (MAIN / "data/n1/snapshots").glob("g1*")}
        return sizes.get(".unfinished", 0) > sizes.get(".snapshot", 0) / 2
    return False


def restart() -> None:
    """Kills the node under full load while it writes a snapshot, because its log is then the longest."""
    start(MAIN)
    end = state["paid"] + state["size"]
    with in_background(lambda stop: pay_until(end, stop)) as load:
        while not load.done() and not is_snapshot_half_written():
            time.sleep(0.01)
        kill_nodes()
    with measure("restart after a kill"):
        start(MAIN)
    settle()
    time.sleep(6)  # An idle node gives freed memory back.
    note("idle memory, MB", round(sum(megabytes(pid, "VmRSS") for pid in nodes())))
    check_replays(MAIN, "after the restart", state["paid"])
    pay_until(state["sent"], ending)  # The payments that the kill has interrupted.


def measure_statement(row: str, account: str) -> None:
    measure_read(row, *[f"ledgers/EUR/accounts/{account}/entries?{state['period']}"] * 50)


def reads() -> None:
    start(MAIN)
    settle()
    measure_statement("statement of the first period", "customer:1")
    measure_statement("the same without `history`", "customer:0")
    measure_read("the ten newest payments", *["transactions?limit=10"] * 10)
    measure_read("search without a hit", *["transactions?text=nothing"] * 10)


def reports() -> None:
    start(MAIN)
    settle()
    for grouping in "chart", "code":
        report = f"ledgers/EUR/report?by={grouping}"
        measure_read(f"present balances by {grouping}", *[report] * 5)
        slowest = (0.0, "")
        for index in range(state["months"]):
            path = f"{report}&since={month(index)}&until={month(index + 1)}"
            began = time.monotonic()
            api(MAIN, "GET", path)
            slowest = max(slowest, (time.monotonic() - began, path))
        if state["months"]:
            measure_read(f"the slowest of {state['months']} closed months by {grouping}", *[slowest[1]] * 5)
    for row, more in ("report of the first period", ""), ("the same without balances", "&balances=false"):
        with measure(row):
            api(MAIN, "GET", f"ledgers/EUR/report?by=code&{state['period']}{more}")


def audit() -> None:
    start(MAIN)
    with measure("audit", "µs each", history_length()):
        drachma(MAIN, "cluster", "audit")


def run_backup(*more: str) -> None:
    drachma(MAIN, "backup", BACKUP, *more)
    state["backed_up"] = state["paid"]
    save()


def backup_length() -> int:
    if "backed_up" not in state:
        raise RuntimeError("this step needs the step `backup`")
    return state["backed_up"] + state["prepared"]


def backup() -> None:
    state.pop("backed_up", None)
    shutil.rmtree(BACKUP, ignore_errors=True)
    start(MAIN)
    with measure("full backup", "µs each", history_length()):
        run_backup("--create")
    note("backup, bytes each", disk_bytes(BACKUP) // history_length())


def verify() -> None:
    stop_main()
    with measure("verify", "µs each", backup_length()):
        drachma(MAIN, "backup", "verify", BACKUP, "--max-age", "off")


def export() -> None:
    with other_cluster(), measure("export of the backup", "µs each", backup_length()):
        drachma(MAIN, "ledger", "export", OTHER / "export", "--backup", BACKUP)


def restore_and_serve() -> None:
    drachma(MAIN, "backup", "restore", BACKUP, "--prepare", OTHER / "cluster.toml", "--into", OTHER / "data")
    drachma(OTHER, "backup", "restore", BACKUP)
    start(OTHER)


def restore() -> None:
    with other_cluster():
        with measure("cold restore until it serves", "µs each", backup_length(), settles=True):
            restore_and_serve()
        note("restored history, bytes each", disk_bytes(OTHER / "data/n1/history") // backup_length())
        check_replays(OTHER, "after the restore", state["backed_up"])
        drachma(OTHER, "cluster", "audit")


def standby() -> None:
    with other_cluster():
        with measure("building a standby", "µs each", backup_length()):
            drachma(MAIN, "backup", "restore", BACKUP, "--into", OTHER / "data", "--standby", "--max-age", "off")
        built = state["backed_up"]
        start(MAIN)
        pay_until(built + options.behind, ending)
        run_backup()
        stop_main()
        note("payments that the standby lacks", state["backed_up"] - built)
        with measure("from the standby until it serves", settles=True):
            restore_and_serve()
        check_replays(OTHER, "on the standby", state["backed_up"])


@contextmanager
def clone_with_spare_node() -> Iterator[None]:
    """For steps that change the cluster. History files never change, so the clone shares them."""

    def copy(old: str, new: str) -> None:
        (os.link if old.endswith(".rows") else shutil.copy2)(old, new)

    with other_cluster():
        shutil.copytree(MAIN, OTHER, copy_function=copy, dirs_exist_ok=True)
        start(OTHER)
        drachma(OTHER, "up", "--join", "n2")
        settle()
        yield


def evict_history() -> None:
    """Drops the history from the page cache, so that both ways of copying read the disk."""
    os.sync()
    for path in (OTHER / "data/n1/history").iterdir():
        with suppress(OSError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def replica() -> None:
    def steady_load(stop: threading.Event) -> None:
        first = state["paid"]
        due = time.monotonic()
        while not stop.wait(due - time.monotonic()):
            send(OTHER, range(first, first + BATCH), ending)
            first += BATCH
            due += BATCH / options.rate

    with clone_with_spare_node():
        evict_history()
        with measure("synced `cp` of the history", "µs each", history_length()):
            run(OTHER, "cp", "-r", "--reflink=never", "data/n1/history", "copy")
            run(OTHER, "sync", "--file-system", "copy")
        shutil.rmtree(OTHER / "copy")
        evict_history()
        with in_background(steady_load) as load, measure("new replica under load", "µs each", history_length()):
            drachma(OTHER, "group", "member", "add", "g1", "n2", "--even")
        load.result()
        drachma(OTHER, "cluster", "audit")


def move() -> None:
    with clone_with_spare_node():
        drachma(OTHER, "group", "add", "g2", "n2", "--empty")
        with measure("moving one shard of 64", "µs each", history_length(), settles=True):
            drachma(OTHER, "shard", "move", "s5", "g2", "--rate", "1GiB")


STEPS = {
    step.__name__: step
    for step in (restart, reads, reports, audit, backup, verify, export, restore, standby, replica, move)
}


def attempt(step: Callable[[], None]) -> bool:
    try:
        step()
    except FAILURES as error:
        print(f"{state['size']:,}: the step `{step.__name__}` has failed: {error}", flush=True)
        return False
    return True


def measure_all() -> bool:
    steps = [STEPS[name] for name in options.steps if not (state["raw"] and name in ("reads", "reports"))]
    has_passed = True
    for size in sorted(options.sizes):
        if size < state["size"]:
            continue  # An earlier run has grown beyond it.
        state["size"] = size
        if not attempt(grow):
            return False
        for step in steps:
            has_passed &= attempt(step)
    return has_passed


def print_table() -> None:
    sizes = sorted({size for values in state["table"].values() for size in values}, key=int)
    print("\n| payments | " + " | ".join(f"{int(size):,}" for size in sizes) + " |\n|---|" + "---|" * len(sizes))
    for row, values in state["table"].items():
        print(f"| {row} | " + " | ".join(values.get(size, "") for size in sizes) + " |")


def parse_options() -> argparse.Namespace:
    def count(text: str) -> int:
        return int(float(text))

    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("drachma", type=path, help="the program; --raw needs drachma-bench beside it")
    add("--sizes", type=count, nargs="+", default=[500_000, 2_000_000], help="numbers of payments")
    add("--steps", nargs="*", choices=STEPS, default=list(STEPS), metavar="STEP", help=" ".join(STEPS))
    add("--data", type=path, help="keep the data and figures in this folder, and continue from those that it has")
    add("--behind", type=count, default=500_000, help="payments that the standby lacks (%(default)s)")
    add("--rate", type=count, default=2_000, help="payments a second while a replica is added (%(default)s)")
    add("--limit", type=count, default=7_200, help="seconds that a command may take (%(default)s)")
    add = parser.add_argument_group("for new data").add_argument
    add("--raw", action="store_true", help="send raw transfers")
    add("--small", action="store_true", help="have the files and index ranges of 1,024 times as many payments")
    add("--accounts", type=count, help="(100000, or 100 with --small)")
    add("--months", type=count, default=60, help="closed months at the start of the history (%(default)s)")
    add("--memory", type=count, default=4_096, help="a node's budget in MiB (%(default)s)")
    parsed = parser.parse_args()
    if parsed.accounts is None:
        # The accounts shrink with the tables, so that each has as many rows in a file, and a closing as many steps.
        parsed.accounts = 100 if parsed.small else 100_000
    return parsed


options = parse_options()
WORK = options.data or Path(tempfile.mkdtemp(prefix="drachma-large-")).resolve()
MAIN = WORK / "main"
OTHER = WORK / "other"
BACKUP = WORK / "backup"
STATE = WORK / "state.json"
WORK.mkdir(parents=True, exist_ok=True)
if STATE.exists():
    state = json.loads(STATE.read_text())
elif any(WORK.iterdir()):
    sys.exit(f"{WORK} has other files, which this script might delete; name an empty folder")
else:
    state = {name: getattr(options, name) for name in ("raw", "accounts", "months")}
    state |= {"port": free_port(), "size": 0, "paid": 0, "table": {}}
    save()
ending = threading.Event()


def on_signal(number: int, _frame: object) -> None:
    ending.set()
    sys.exit(128 + number)


signal.signal(signal.SIGINT, on_signal)
signal.signal(signal.SIGTERM, on_signal)
try:
    kill_nodes()
    sys.exit(0 if measure_all() else 1)
finally:
    kill_nodes()
    print_table()
    if not options.data:
        shutil.rmtree(WORK)
