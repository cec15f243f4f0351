"""A real node, which runs the binary `DRACHMA_BIN`, and a fake one."""

from __future__ import annotations

import asyncio
import json
import os
import random
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

import drachma
from drachma.books import Leg, Receipt

ROOT = Path(__file__).resolve().parents[3]
BINARY = Path(os.environ.get("DRACHMA_BIN", ROOT / "target/debug/drachma")).absolute()
for variable in [name for name in os.environ if name.startswith("DRACHMA_")]:
    del os.environ[variable]

LEGS = [Leg("EUR", "a", "b", "1.00")]

Json = dict[str, Any]


def free_ports(count: int) -> int:
    """The first of several free ports in a row, below those that the Rust tests reserve meanwhile."""
    while True:
        base = random.randrange(9500, 10200)
        with suppress(OSError), ExitStack() as sockets:
            for port in range(base, base + count):
                sockets.enter_context(socket.socket()).bind(("", port))
            return base


class Node:
    """A cluster of one node that serves HTTPS."""

    def __init__(self, directory: Path) -> None:
        port = free_ports(2)
        self.directory, self.url, self.ca = directory, f"https://127.0.0.1:{port}", directory / "ca.pem"
        openssl = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -days 90"
            " -addext subjectAltName=IP:127.0.0.1 -keyout https.pem -out ca.pem"
        )
        subprocess.run(f"umask 077 && {openssl} && cat ca.pem >>https.pem", shell=True, cwd=directory, check=True)
        (directory / "cluster.toml").write_text(
            f'[cluster]\nbase_port = {port + 1}\n[[node]]\nid = "n1"\n[[group]]\nid = "g1"\nnodes = ["n1"]\n[tls]\n'
            f'[http]\naddress = "127.0.0.1:{port}"\ncertificate = "{directory}/https.pem"\n'
        )

    @property
    def token(self) -> str:
        return (self.directory / "data/tls/owner.token").read_text()

    def run(self, *words: str) -> None:
        subprocess.run([BINARY, *words], cwd=self.directory, timeout=120, check=True)


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    assert BINARY.is_file(), f"there is no {BINARY}: run cargo build, or set DRACHMA_BIN"
    node = Node(tmp_path_factory.mktemp("node"))
    node.run("access", "cert", "create")
    access = node.directory / "data/tls/access.toml"
    access.write_text(re.sub('max_amount = ".*"', 'max_amount = "unlimited"', access.read_text()))
    try:
        node.run("up", "--detach")
        yield node
    finally:
        node.run("down")


@dataclass
class Seen:
    """A request that the fake node has received."""

    method: str
    path: str
    headers: dict[str, str]
    body: Any
    port: int


class Fake(ThreadingHTTPServer):
    """A node with the endpoints a and b. Responses have the form of those in clients/tests/retries.json."""

    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        url = f"http://127.0.0.1:{self.server_port}"
        self.urls = [f"{url}/a", f"{url}/b/v1/"]
        self.seen: list[Seen] = []
        self.respond: Callable[[Seen], Json] = lambda _: {"fault": "cut"}

    def give(self, *responses: Json) -> None:
        """Gives these responses in turn, and repeats the last."""
        self.respond = lambda _: responses[min(len(self.seen), len(responses)) - 1]

    def handle_error(self, *_: object) -> None:
        """Clients hang up at any time."""


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Fake

    def do_GET(self) -> None:
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        given: Json = {"status": 200, "body": {}}
        if self.path.startswith("/hung"):
            given = {"fault": "silence"}
        elif not self.path.endswith("/health"):
            sent = json.loads(content) if self.headers["Content-Type"] == "application/json" else content
            seen = Seen(self.command, self.path, dict(self.headers), sent, self.client_address[1])
            self.server.seen.append(seen)
            given = self.server.respond(seen)
        if fault := given.get("fault"):
            if fault == "half":
                self.wfile.write(b"HTTP/1.1 201 Created\r\nDrachma-Cluster: c1\r\nContent-Length: 9\r\n\r\n{")
            if fault == "silence":
                self.rfile.read()
            self.close_connection = True
            return
        body = given["body"]
        # The scenarios leave out the members that they do not depend on.
        rest = {"at": "2026-01-01T00:00:00.000000Z", "transfers": [], "detail": ""}
        content = (body if isinstance(body, str) else json.dumps(rest | body)).encode()
        self.send_response_only(given["status"])
        for name, value in given.get("headers", {"Drachma-Cluster": "c1"}).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_POST(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        self.do_GET()

    def do_DELETE(self) -> None:
        self.do_GET()


@pytest.fixture
def fake() -> Iterator[Fake]:
    with Fake() as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


class Either:
    """One of the two clients. Each blocking call gets a thread."""

    def __init__(self, is_blocking: bool, threads: ThreadPoolExecutor, urls: list[str], **options: Any) -> None:
        kind = drachma.Client if is_blocking else drachma.AsyncClient
        options.setdefault("attempt_timeout", 30)
        self.client: Any = kind(urls, "drm_secret\n", **options)
        self.is_blocking, self.threads = is_blocking, threads

    def start(self, method: Any, *arguments: object, **keywords: object) -> asyncio.Future[Any]:
        call = partial(method, *arguments, **keywords)
        return asyncio.wrap_future(self.threads.submit(call)) if self.is_blocking else asyncio.create_task(call())

    def pay(self, name: str = "k", timeout: float | None = None) -> asyncio.Future[Receipt]:
        return self.start(self.client.books.pay, name, LEGS, timeout=timeout)

    async def __aenter__(self) -> Either:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.start(self.client.close)


Connect = Callable[..., Either]


@pytest.fixture(params=["asyncio", "blocking"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    with ThreadPoolExecutor(500) as threads:
        yield partial(Either, request.param == "blocking", threads)


async def arrival(fake: Fake, count: int) -> None:
    deadline = time.monotonic() + 60
    while len(fake.seen) < count:
        assert time.monotonic() < deadline
        await asyncio.sleep(0.005)
