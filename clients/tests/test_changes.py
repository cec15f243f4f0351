"""The TypeScript, Go and Python clients read the same change stream, and continue at each other's cursors."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest
from rig import PROXY, TIMEOUT, Cluster, Programs

CLIENTS = ["ts", "go", "python", "python-blocking"]

Json = dict[str, Any]


def leg(debit: str, credit: str, amount: str) -> list[Json]:
    return [{"ledger": "STREAM", "from": debit, "to": credit, "amount": amount}]


CREATE = [{"ledger": "STREAM", "name": "bank", "rule": "none"}, {"ledger": "STREAM", "name": "alice"}]
# Each request, and the types and amounts of its changes.
STEPS = [
    ("", {"create": CREATE}, ["account_created ", "account_created "]),
    ("", {"transfers": leg("bank", "alice", "1" + "0" * 20 + ".00")}, ["transfer_posted 1" + "0" * 22]),
    ("", {"transfers": leg("alice", "bank", "3.00"), "hold": {"expires": False}}, ["hold_begun 300"]),
    ("/stream-2/capture", {"amounts": ["2.00"]}, ["hold_posted 300", "transfer_posted 200"]),
    ("", {"writes": [{"key": "stream/a", "put": ""}]}, ["key_set "]),
    ("", {"transfers": leg("alice", "bank", "9" * 22 + ".00")}, ["rejected "]),
    ("", {"update": [{"ledger": "STREAM", "name": "alice", "overdraft_limit": "1.00"}]}, ["account_updated "]),
    ("", {"transfers": leg("alice", "bank", "0.01")}, ["transfer_posted 1"]),
]
NAMES = [f"stream-{index}" for index in range(len(STEPS))]


@pytest.fixture(scope="module")
def start(cluster: Cluster) -> str:
    """Makes the steps, and returns a cursor before them."""
    assert cluster.request("PUT", "/ledgers/STREAM", {"number": 4100, "scale": 2})[0] == 201
    status, page = cluster.request("GET", "/changes?ledger=STREAM")
    assert status == 200, page
    [defined] = page["transactions"]
    for name, (path, body, _) in zip(NAMES, STEPS, strict=True):
        assert cluster.request("POST", f"/transactions{path}", body, key=name)[0] in (201, 402)
    return defined["cursor"]


def read(cluster: Cluster, programs: Programs, client: str, cursor: str) -> Json:
    """What a client reads after a cursor, up to the last step, in pages of two."""
    # Nothing listens on the first endpoint.
    urls = [f"http://{PROXY}:{port}" for port in [2, *cluster.http_ports]]
    line = {"call": "changes", "of": cursor, "key": NAMES[-1], "urls": urls, "token": cluster.tokens["owner"]}
    text = json.dumps(line | {"timeout_ms": 60_000}) + "\n"
    done = subprocess.run(programs[client], input=text, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, check=True)
    return json.loads(done.stdout)


def test_all_clients_see_one_sequence_and_resume_from_a_cursor(
    cluster: Cluster, programs: Programs, start: str
) -> None:
    clients = list(filter(programs.__contains__, CLIENTS))
    whole = read(cluster, programs, "python", start)["transactions"]
    assert [(it["name"], it["changes"]) for it in whole] == [
        (name, changes) for name, (_, _, changes) in zip(NAMES, STEPS, strict=True)
    ]
    for index, client in enumerate(clients):
        assert read(cluster, programs, client, start)["transactions"] == whole, client
        assert read(cluster, programs, client, whole[index]["cursor"])["transactions"] == whole[index + 1 :], client


@pytest.mark.parametrize("client", CLIENTS)
def test_a_foreign_cursor_is_refused(client: str, cluster: Cluster, programs: Programs) -> None:
    if client not in programs:
        pytest.skip(f"the tools for {client} are missing")
    result = read(cluster, programs, client, f"{1:032x}-{1:016x}")
    assert (result["outcome"], result["code"]) == ("refused", "invalid_request")
