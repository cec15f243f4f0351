"""Keys, watches and locks with every client. Keys and values pass the drivers as hexadecimal digits."""

from __future__ import annotations

import json
import select
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

import pytest
from proxy import Loss
from rig import PROXY, TIMEOUT, Cluster, Programs

CLIENTS = ["ts", "go", "rs", "python", "python-blocking"]
# A lock is renewed after a third of this, and has the rest to get through on a busy machine.
TTL_MS = 12_000
DONE, FAILED = {"outcome": "done"}, {"outcome": "condition_failed"}

Json = dict[str, Any]


class Driver:
    """One client. The tests check its work through plain HTTP."""

    def __init__(self, cluster: Cluster, process: subprocess.Popen[str], name: str) -> None:
        self.cluster, self.process, self.name = cluster, process, name

    def send(self, action: str, key: str | bytes, value: str | bytes = "", **more: object) -> None:
        # Nothing listens on the first endpoint.
        line = {
            "endpoints": [f"{PROXY}:{port}" for port in [2, *self.cluster.ports]],
            "urls": [f"http://{PROXY}:{port}" for port in [2, *self.cluster.http_ports]],
            "identity": str(self.cluster.tls / "owner.pem"),
            "token": self.cluster.tokens["owner"],
            "timeout_ms": 60_000,
        }
        line |= {"call": "keys", "action": action, "key": hexed(key), "value": hexed(value)}
        print(json.dumps(line | more), file=self.process.stdin, flush=True)

    def receive(self) -> Json:
        assert select.select([self.process.stdout], [], [], TIMEOUT)[0], f"the {self.name} driver does not respond"
        return json.loads(self.process.stdout.readline())

    def ask(self, action: str, key: str | bytes, value: str | bytes = "", **more: object) -> Json:
        self.send(action, key, value, **more)
        return self.receive()

    def stored(self, key: str | bytes) -> Json:
        body = {"keys": [{"key": hexed(key), "hex": True}]}
        return self.cluster.request("POST", "/reads", body)[1]["keys"][0]

    def write(self, *writes: Json) -> str:
        status, body = self.cluster.request("POST", "/keys", {"writes": writes})
        assert status == 200, body
        return body["revision"]

    @contextmanager
    def losing(self, is_due: Callable[[], bool], then: Callable[[], object] = lambda: None) -> Iterator[Loss]:
        """Loses the first response after `is_due` has become true."""
        loss = self.cluster.proxy.loss = Loss(self.process.pid, True, is_due, once=True, then=then)
        try:
            yield loss
        finally:
            self.cluster.proxy.end_loss()
        assert loss.drops == 1


def hexed(data: str | bytes) -> str:
    return (data.encode() if isinstance(data, str) else data).hex()


def eventually(is_true: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_true():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.fixture(scope="module", params=CLIENTS)
def driver(request: pytest.FixtureRequest, cluster: Cluster, programs: Programs) -> Iterator[Driver]:
    if request.param not in programs:
        pytest.skip(f"the tools for {request.param} are missing")
    with subprocess.Popen(programs[request.param], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        cluster.proxy.watch(process.pid)
        driver = Driver(cluster, process, request.param)
        # So that the client is connected, and a loss hits the call under test.
        assert driver.ask("get", "never-written") == DONE
        yield driver
        process.kill()


def test_any_bytes_are_a_key_and_a_value(driver: Driver) -> None:
    keys = [
        b".",
        b"..",
        b"a/../b",
        b"/",
        b"a//b/",
        b"%2F",
        b"100%",
        b"a+b c?d#e&f",
        "\ufeffü".encode(),
        b"\0\xfe",
        b"a:b/c",
    ]
    for key, value in zip(
        [*keys, b"\xfe" * 1024], [b"", bytes(range(256)), b"\xef\xbb\xbf{", b"null"] * 3, strict=True
    ):
        revision = driver.ask("put", key, value, if_absent=True)["revision"]
        assert driver.stored(key) == {"key": key.hex(), "value": value.hex(), "revision": revision, "hex": True}
        assert driver.ask("get", key) == DONE | {"value": value.hex(), "revision": revision, "expires": False}
        assert driver.ask("delete", key) == DONE
        assert driver.ask("get", key) == DONE
    for key in [b"", b"k" * 1025]:
        assert driver.ask("put", key, "v") == {"outcome": "refused"}


def test_a_write_obeys_its_condition_and_its_ttl(driver: Driver) -> None:
    key = f"{driver.name}/conditional"
    first = driver.ask("put", key, "1", ttl_ms=3_600_500)["revision"]
    assert driver.ask("get", key)["expires"]
    assert driver.ask("put", key, "2", if_absent=True) == FAILED
    second = driver.ask("put", key, "2", if_revision=first)["revision"]
    assert int(second) > int(first)
    assert driver.ask("put", key, "3", if_revision=first) == FAILED
    assert driver.ask("delete", key, if_revision=first) == FAILED
    assert driver.ask("get", key) == DONE | {"value": hexed("2"), "revision": second, "expires": False}
    assert driver.ask("delete", key, if_revision=second) == DONE
    driver.ask("put", key, "4", ttl_ms=1)
    eventually(lambda: driver.ask("get", key) == DONE)


def test_a_counter_has_64_bits(driver: Driver) -> None:
    key = f"{driver.name}/counter"
    assert [driver.ask("add", key, delta=delta)["number"] for delta in (0, 5, -7)] == ["0", "5", "-2"]
    driver.write({"key": key, "put": str(2**63 - 2)})
    assert driver.ask("add", key, delta=1)["number"] == str(2**63 - 1)
    assert driver.ask("add", key, delta=1) == {"outcome": "rejected", "code": "overflow"}


def test_a_transaction_returns_its_results_and_reads(driver: Driver) -> None:
    """If the key has the revision, the driver reads it and `other`, appends the value to it, and adds 2 to `other`."""
    key, other = f"{driver.name}/log", f"{driver.name}-total"
    revision = driver.write({"key": key, "put": "ab"})
    done = driver.ask("transact", key, b"\xff", if_revision=revision, other=hexed(other))
    assert done == DONE | {
        "revision": driver.stored(other)["revision"],
        "results": [3, 2],
        "reads": [hexed("ab"), None],
    }
    assert driver.ask("transact", key, "c", if_revision=revision, other=hexed(other)) == FAILED
    assert [driver.stored(it)["value"] for it in (key, other)] == [hexed(b"ab\xff"), hexed("2")]


def test_a_retry_never_adds_twice_or_undoes_a_later_write(driver: Driver) -> None:
    key = f"{driver.name}/retried"
    with driver.losing(lambda: "value" in driver.stored(key)):
        added = driver.ask("add", key, delta=7)
    assert added == DONE | {"number": "7"}
    assert driver.stored(key)["value"] == hexed("7")
    for action, effect in [("put", hexed("early")), ("delete", None)]:

        def has_effect(effect: str | None = effect) -> bool:
            return driver.stored(key).get("value") == effect

        with driver.losing(has_effect, then=lambda: driver.write({"key": key, "put": "later"})):
            assert driver.ask(action, key, "early")["outcome"] == "done"
        assert driver.stored(key)["value"] == hexed("later")


@pytest.fixture(scope="module")
def many(cluster: Cluster) -> list[str]:
    """More keys than fit a page, in both groups."""
    keys = [f"many:{index % 3}/{index:04}" for index in range(1100)]
    for start in range(0, len(keys), 100):
        writes = [{"key": key, "put": ""} for key in keys[start : start + 100]]
        assert cluster.request("POST", "/keys", {"writes": writes})[0] == 200
    return sorted(keys)


def test_a_list_has_all_pages(driver: Driver, many: list[str]) -> None:
    assert driver.ask("list", "many:")["rows"] == [f"{hexed(key)}=" for key in many]
    assert driver.ask("list", "many:2/109")["rows"] == [f"{hexed(key)}=" for key in many[-3:]]
    assert driver.ask("list", "many;")["rows"] == []


def test_a_watch_has_the_list_and_then_each_change_once(driver: Driver) -> None:
    prefix = f"{driver.name}/watched+%/"

    def rows(*texts: str) -> list[str]:
        return ["=".join(map(hexed, (prefix + text).split("="))) for text in texts]

    driver.write({"key": prefix + "b", "put": "1"}, {"key": prefix + "a", "put": "1"})
    assert driver.ask("watch", prefix)["rows"] == rows("a=1", "b=1")
    driver.write({"key": prefix + "a", "put": "2"}, {"key": f"{driver.name}/watched", "put": "elsewhere"})
    driver.write({"key": prefix + "b", "delete": True})
    driver.write({"key": prefix + "c", "put": "", "ttl": 0.1})
    assert driver.ask("changes", prefix, count=4)["rows"] == rows("a=2", "b", "c=", "c")


def test_a_lock_outlives_a_lost_renewal_and_guards_a_payment(driver: Driver) -> None:
    key, bank, shop = (f"{driver.name}-{it}" for it in ("locks/payer", "lock-bank", "lock-shop"))
    for name in (bank, shop):
        assert driver.cluster.request("PUT", f"/ledgers/EUR/accounts/{name}", {"rule": "none"})[0] == 201

    def pay(name: str) -> Json:
        return driver.ask("pay", key, name=f"{driver.name}-{name}", debit=bank, credit=shop)

    token = driver.ask("lock", key, "worker-1", ttl_ms=TTL_MS)["token"]
    assert bytes.fromhex(driver.stored(key)["value"]).startswith(b"worker-1 ")
    seen: list[str] = []
    with driver.losing(
        lambda: driver.stored(key)["revision"] != token, then=lambda: seen.append(driver.stored(key)["revision"])
    ) as loss:
        eventually(lambda: loss.drops)
    eventually(lambda: int(driver.stored(key)["revision"]) > int(seen[0]))
    assert driver.ask("try_lock", key, "worker-2", ttl_ms=TTL_MS) == FAILED
    assert pay("while-held") == DONE

    driver.write({"key": key, "put": "usurper"})
    assert pay("deposed") == {"outcome": "rejected", "code": "condition"}
    assert driver.ask("wait_lost", key) == DONE
    assert driver.ask("release", key) == DONE
    assert driver.stored(key)["value"] == hexed("usurper")


def test_a_contender_gets_a_lock_that_expires_or_is_released(driver: Driver) -> None:
    key = f"{driver.name}-locks/contended"
    for dies in (True, False):
        before = driver.write({"key": key, "put": "other"} | ({"ttl": 1} if dies else {}))
        driver.send("lock", key, "worker-1", ttl_ms=3_600_000)
        if not dies:
            assert not select.select([driver.process.stdout], [], [], 0.5)[0], "it did not wait"
            assert driver.cluster.request("DELETE", f"/keys/{quote(key)}")[1]["deleted"]
        token = driver.receive()["token"]
        assert int(token) > int(before)
        assert driver.stored(key)["revision"] == token
        assert driver.ask("release", key) == DONE
        assert "value" not in driver.stored(key)
