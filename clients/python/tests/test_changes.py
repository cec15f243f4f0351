"""The change stream against a fake node. The tests on a real cluster are in clients/tests."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import islice
from typing import Any

import pytest

import drachma
from drachma.changes import Change, ChangeStream, CursorDiverged, KeysTrimmed, StreamRefused

# The status, the cluster that responds, and the body.
Response = tuple[int, str, object]


@contextmanager
def fake(*responses: Response, **options: Any) -> Iterator[tuple[ChangeStream, list[str]]]:
    """A stream from a node that gives these responses in turn and repeats the last, and the paths that it was asked."""
    seen: list[str] = []

    class Node(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            seen.append(self.path)
            status, cluster, body = responses[min(len(seen), len(responses)) - 1]
            self.send_response(status)
            self.send_header("Drachma-Cluster", cluster)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with HTTPServer(("127.0.0.1", 0), Node) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        try:
            yield ChangeStream([f"{url}/a", f"{url}/b/v1/"], "drm_secret\n", **options), seen
        finally:
            server.shutdown()


def page(cursor: str, *changes: object, cluster: str = "c1") -> Response:
    head = {"cursor": "t", "timestamp": "7", "date": "2026-01-01T00:00:00.000000Z", "id": "1@1", "name": None}
    return (
        200,
        cluster,
        {"transactions": [head | {"changes": [it]} for it in changes], "cursor": cursor, "has_more": False},
    )


def problem(status: int, code: str, outcome: str = "refused", cluster: str = "c1") -> Response:
    return status, cluster, {"code": code, "outcome": outcome}


def test_it_follows_the_cursor_over_empty_pages_and_failures() -> None:
    posted = {"type": "transfer_posted", "amount": str(2**128 - 1), "of_a_later_version": 1}
    failures = [problem(503, "unavailable", "unknown"), problem(403, "denied", cluster=""), page("z", cluster="c2")]
    key = {"type": "key_set", "key": "/w==", "value": ""}
    with fake(page("x", posted), page("y"), *failures, page("z", key), keys="") as (stream, seen):
        changes = [it.changes[0] for it in islice(stream.transactions(), 2)]
    assert changes == [Change("transfer_posted", amount=2**128 - 1), Change("key_set", key=b"\xff", value=b"")]
    assert seen == [
        f"/{node}/v1/changes?keys=&from={at}" for node, at in zip("aaabab", ["start", *"xyyyy"], strict=True)
    ]


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (problem(410, "keys_trimmed"), KeysTrimmed),
        (problem(409, "cursor_diverged"), CursorDiverged),
        (problem(400, "invalid_request"), StreamRefused),
        (problem(421, "wrong_cluster"), StreamRefused),
        (problem(403, "denied"), drachma.Denied),
    ],
)
def test_refusals_have_types(response: Response, error: type[Exception]) -> None:
    with fake(response) as (stream, _), pytest.raises(error):
        stream.page()


def test_the_time_limit_ends_the_attempts() -> None:
    with fake(problem(503, "unavailable", "unknown"), timeout=0.2) as (stream, _), pytest.raises(drachma.Unavailable):
        stream.page()
