"""A real cluster behind the proxy, and the pages whose code runs against it."""

from __future__ import annotations

import json
import os
import random
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path
from typing import Any

from proxy import Proxy

ROOT = Path(__file__).resolve().parents[2]
NODES = range(3)
# For everything that must happen eventually, in seconds.
TIMEOUT = 120
# Nodes listen on one loopback address, and the proxy on the same ports of another.
NODE, PROXY = "127.0.0.1", "127.0.0.2"

Programs = dict[str, list[str | Path]]


def run(*command: str | Path, cwd: Path, **environment: str) -> str:
    """Runs a program that must succeed, and returns its output."""
    done = subprocess.run(command, cwd=cwd, env=os.environ | environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def markdown(target: str) -> str:
    """The text of a page, or with `PAGE#ANCHOR` that of one second-level section."""
    page, _, anchor = target.partition("#")
    text = (ROOT / page).read_text()
    if not anchor:
        return text
    sections = {section.partition("\n")[0].lower().replace(" ", "-"): section for section in text.split("\n## ")}
    return sections[anchor]


def blocks(targets: str, language: str) -> str:
    """The code blocks of one language, joined. `targets` are pages or sections, separated by spaces."""
    text = "".join(markdown(target) for target in targets.split())
    found = re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return ("" if language == "text" else "\n").join(found)


JAVA_GUIDE = "docs/guides/http.md#generate-a-client"

# Each page or section with the language of its program.
PAGES = {
    "docs/recipes/card-holds.md": "go",
    "docs/guides/controls.md#grant-an-overdraft": "ts",
    "docs/recipes/currency-exchange.md": "python",
    "docs/recipes/marketplace.md#handle-orders": "ts",
    "docs/guides/http.md#migrate-from-an-old-ledger": "python",
    "docs/guides/keys.md": "python",
    "docs/recipes/month-end.md": "sh",
    "docs/recipes/marketplace.md#track-stock": "go",
    "docs/guides/reports.md#search-for-payments docs/guides/changes.md#notify-customers": "sh",
    "docs/recipes/prepaid-credits.md": "sh",
    "docs/recipes/wallet.md": "sh",
    JAVA_GUIDE: "java",
    "clients/typescript/README.md": "ts",
    "clients/go/README.md": "go",
    "clients/python/README.md": "python",
}


def free_ports(count: int) -> int:
    """The first of several free ports in a row, below those that the Rust tests reserve meanwhile."""
    while True:
        base = random.randrange(9500, 10200)
        with suppress(OSError), ExitStack() as sockets:
            for port in range(base, base + count):
                sockets.enter_context(socket.socket()).bind(("", port))
            return base


class Cluster:
    """Two groups on three nodes, with TLS and HTTP."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary, self.directory, self.tls = binary, directory, directory / "data/tls"
        base = free_ports(2 * len(NODES))
        self.http_ports = [base + len(NODES) - 1 - node for node in NODES]
        self.ports = [base + len(NODES) + node for node in NODES]
        self.tokens: dict[str, str] = {}
        self.nodes: list[subprocess.Popen[bytes]] = []
        self.proxy = Proxy()
        for port in self.ports + self.http_ports:
            self.proxy.forward((PROXY, port), (NODE, port))
        (directory / "cluster.toml").write_text(
            f'[cluster]\nname = "clients"\nlisten = "{NODE}"\n[tls]\n[http]\naddress = "{NODE}:{self.http_ports[0]}"\n'
            # Heartbeats pass the proxy, which is slow on a busy machine.
            + '[timers]\nheartbeat = "250ms"\nleader_timeout = "2s"\nstart_wait = "0s"\n'
            + "".join(f'[[node]]\nid = "n{node + 1}"\naddress = "{PROXY}:{self.ports[node]}"\n' for node in NODES)
            + "".join(f'[[group]]\nid = "{group}"\nnodes = ["n1", "n2", "n3"]\n' for group in ["g1", "g2"])
        )

    def with_own_ports(self, text: str) -> str:
        """Replaces the ports of `drachma up`."""
        ports = dict(zip(["7100", "7099", "7098", "7101"], self.http_ports + self.ports, strict=False))
        return re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(ports[port[0]]), text)

    def command(self, *words: str) -> str:
        """Runs the command line."""
        return run(self.binary, *words, cwd=self.directory)

    def start(self) -> None:
        """Starts the nodes, and defines the ledger EUR."""
        # `drachma up` would refuse to start, because the proxy occupies the published addresses.
        self.command("access", "cert", "create")
        access = self.tls / "access.toml"
        access.write_text(re.sub('max_amount = ".*"', 'max_amount = "unlimited"', access.read_text()))
        for node in NODES:
            self.nodes.append(self._spawn(node))
        self.command("cluster", "init")
        self.tokens["owner"] = self.command("access", "token", "create", "owner").strip()
        assert self.request("PUT", "/ledgers/EUR", {"number": 978, "scale": 2})[0] in (200, 201)

    def _spawn(self, node: int) -> subprocess.Popen[bytes]:
        name = f"n{node + 1}"
        with (self.directory / f"{name}.log").open("a") as log:
            return subprocess.Popen([self.binary, "node", "--id", name], cwd=self.directory, stdout=log, stderr=log)

    def crash(self, node: int) -> None:
        """Kills a node, and starts it again."""
        self.nodes[node].kill()
        self.nodes[node].wait()
        self.nodes[node] = self._spawn(node)

    def _kill(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()

    @contextmanager
    def down(self) -> Iterator[None]:
        """Kills all nodes, and starts them again after the block."""
        self._kill()
        yield
        self.nodes = [self._spawn(node) for node in NODES]

    def stop(self) -> None:
        """Kills the nodes. Their logs stay in the directory."""
        self._kill()
        self.proxy.close()

    def request(
        self,
        method: str,
        path: str,
        body: object = None,
        key: str = "",
        user: str = "owner",
        node: int = 0,
        wait: bool = True,
    ) -> tuple[int, Any]:
        """The status and body of an HTTP request that passes no proxy, and uses none of the clients under test."""
        headers = {"Authorization": f"Bearer {self.tokens[user]}", "Content-Type": "application/json"}
        headers |= ({"Prefer": "wait=30"} if wait else {}) | ({"Idempotency-Key": key} if key else {})
        deadline = time.monotonic() + TIMEOUT
        while True:
            connection = HTTPConnection(NODE, self.http_ports[node], TIMEOUT)
            with suppress(ConnectionError, IncompleteRead), closing(connection):
                connection.request(method, f"/v1{path}", None if body is None else json.dumps(body), headers)
                response = connection.getresponse()
                if response.status != 503:
                    return response.status, json.load(response)
            assert time.monotonic() < deadline, f"no answer to {method} {path}; see the logs in {self.directory}"
            time.sleep(0.1)

    def add_users(self, roles: dict[str, str]) -> None:
        """Creates users with a certificate and a token each."""
        self._await_nodes()
        for user, role in roles.items():
            self.command("access", "cert", "user", user, "--role", role, "--timeout", "30s")
            self.tokens[user] = self.command("access", "token", "create", user, "--timeout", "30s").strip()
        self._await_role(user, role)

    def edit_users(self, pattern: str, replacement: str) -> None:
        """Replaces a regular expression in the access list."""
        self._await_nodes()
        file = self.tls / "edited.toml"
        file.touch(0o600)
        file.write_text(re.sub(pattern, replacement, self.command("access", "export", "--timeout", "30s")))
        self.command("access", "apply", str(file), "--timeout", "30s")

    def _await_nodes(self) -> None:
        # A change of users ends with an error while a node is still starting.
        for node in NODES:
            self.request("GET", "/whoami", node=node)

    def demote(self, user: str) -> None:
        """Makes a poster a reader."""
        self.edit_users(rf'(name = "{user}"\n(?:.+\n)*?roles = )\["poster"\]', r'\1["reader"]')
        self._await_role(user, "reader")

    def _await_role(self, user: str, role: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while any(self.request("GET", "/whoami", user=user, node=node)[1].get("roles") != [role] for node in NODES):
            assert time.monotonic() < deadline, f"{user} never became a {role}"
            time.sleep(0.1)
