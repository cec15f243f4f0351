"""Stands between an HTTP client and the nodes, feigns outages, and counts what the client does."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress

from rig import NODE


class Front:
    """Endpoints for one client. They pass requests on to real nodes, except while there is a `fault`:

    cut          closes the connection, like a proxy before a node that is down
    hang         never responds
    overloaded   responds with 429 and `Retry-After`
    gateway      responds with 503 and `Retry-After`, but not as a node
    group        holds the requests whose key has the word "down" as long as they prefer, and then responds with 503;
                 at once if they prefer to fail fast
    idle         holds the requests for changes, as a node does while there are none, but forever
    """

    def __init__(self, cluster_id: str) -> None:
        self.cluster_id, self.fault, self.urls = cluster_id, "", []
        # The requests that a fault has hit, and the connections that are open now and were at most.
        self.attempts = self.open = self.peak = 0
        # The requests that it has held.
        self.held = 0
        self._servers: list[asyncio.Server] = []

    async def listen(self, node_port: int) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self.open += 1
            self.peak = max(self.peak, self.open)
            with suppress(OSError, EOFError, asyncio.CancelledError):
                await self._serve(reader, writer, node_port)
            self.open -= 1
            writer.close()

        self._servers.append(await asyncio.start_server(serve, NODE, 0, backlog=4096))
        self.urls.append(f"http://{NODE}:{self._servers[-1].sockets[0].getsockname()[1]}")

    def close(self) -> None:
        for server in self._servers:
            server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int) -> None:
        node = None
        try:
            while True:
                request = await _message(reader)
                fault = self.fault
                if fault == "group" and b"down" not in _header(request, b"idempotency-key"):
                    fault = ""
                if fault == "idle" and not request.startswith(b"GET /v1/changes"):
                    fault = ""
                self.attempts += bool(fault)
                if fault == "cut":
                    return
                fails_fast = fault == "group" and b"fail-fast" in _header(request, b"prefer")
                if fault in ("hang", "group", "idle") and not fails_fast:
                    self.held += 1
                    seconds = int(re.search(rb"wait=(\d+)", request)[1]) if fault == "group" else None
                    with suppress(asyncio.TimeoutError):
                        # It ends early if the client gives up.
                        await asyncio.wait_for(reader.read(), seconds)
                        return
                if fault:
                    writer.write(self._problem(fault, fails_fast))
                    continue
                node = node or await asyncio.open_connection(NODE, port)
                # A node on a busy machine is not to add a 503 of its own.
                node[1].write(re.sub(rb"wait=\d+(, fail-fast)?", b"wait=30", request, count=1))
                writer.write(await _message(node[0]))
        finally:
            if node:
                node[1].close()

    def _problem(self, fault: str, fails_fast: bool) -> bytes:
        status, code = (429, fault) if fault == "overloaded" else (503, "unavailable")
        problem = {"type": "", "title": "", "status": status, "code": code, "outcome": "unknown", "detail": "an outage"}
        body = json.dumps(problem)
        headers = "" if fault == "gateway" else f"Drachma-Cluster: {self.cluster_id}\r\n"
        headers += "Preference-Applied: fail-fast\r\n" if fails_fast else ""
        headers += f"Retry-After: 1\r\nContent-Length: {len(body)}"
        return f"HTTP/1.1 {status} Outage\r\n{headers}\r\n\r\n{body}".encode()


async def _message(reader: asyncio.StreamReader) -> bytes:
    head = await reader.readuntil(b"\r\n\r\n")
    return head + await reader.readexactly(int(_header(head, b"content-length") or 0))


def _header(message: bytes, name: bytes) -> bytes:
    found = re.search(rb"\r\n" + name + rb": *([^\r]*)", message, re.IGNORECASE)
    return found[1] if found else b""
