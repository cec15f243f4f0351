"""A TCP proxy that loses the traffic of one process. It parses nothing, so it serves HTTP, TLS and tunnels alike."""

from __future__ import annotations

import os
import socket
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

Address = tuple[str, int]


@dataclass
class Loss:
    """What to drop of a process's traffic. Each drop cuts all its connections."""

    pid: int
    of_responses: bool
    # Asked after bytes have arrived, and before they are passed on.
    is_due: Callable[[], bool]
    once: bool
    # Runs after the cut, before any other byte of the process passes.
    then: Callable[[], None]
    drops: int = 0


class Proxy:
    """Nodes reach each other through it too, because native clients use the addresses that nodes publish."""

    def __init__(self) -> None:
        self.loss: Loss | None = None
        self._lock = threading.Lock()
        self._listeners: list[socket.socket] = []
        # The open sockets of each process whose traffic can be lost.
        self._watched: dict[int, set[socket.socket]] = {}
        # For each of them: how many connections it has opened, and the most that were open at once.
        self.opened: Counter[int] = Counter()
        self.peak: Counter[int] = Counter()

    def watch(self, pid: int) -> None:
        """Tracks the connections that a process opens from now on."""
        self._watched = {**self._watched, pid: set()}

    def forward(self, address: Address, target: Address) -> None:
        """Passes the connections to one address on to another."""
        self._listeners.append(socket.create_server(address))
        threading.Thread(target=self._accept, args=(self._listeners[-1], target), daemon=True).start()

    def end_loss(self) -> None:
        """Lets traffic pass again. If the loss was a lasting one, what is still on its way is lost, too."""
        with self._lock:
            if self.loss and not self.loss.once:
                self._cut_all(self.loss.pid)
            self.loss = None

    def close(self) -> None:
        """Stops listening."""
        for listener in self._listeners:
            _cut(listener)
            listener.close()

    def _accept(self, listener: socket.socket, target: Address) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(*listener.accept(), target), daemon=True).start()

    def _serve(self, client: socket.socket, source: Address, target: Address) -> None:
        with suppress(OSError), client, socket.create_connection(target) as node:
            pid = self._register(client, source)
            if pid is None:
                return
            sockets = self._watched.get(pid, set())
            responses = threading.Thread(target=self._pump, args=(node, client, pid, True), daemon=True)
            responses.start()
            self._pump(client, node, pid, False)
            responses.join()
            sockets.discard(client)

    def _register(self, client: socket.socket, source: Address) -> int | None:
        """Adds a connection to those of its process, and returns that as `_owner` does."""
        ports = source[1], client.getsockname()[1]
        # Other processes must not wait for the lock: `Loss.then` holds it, and may run a command.
        if _owner(*ports, list(self._watched)) == 0:
            return 0
        with self._lock:
            # The connection may have been closed meanwhile.
            pid = _owner(*ports, list(self._watched))
            if pid:
                self._watched[pid].add(client)
                self.opened[pid] += 1
                self.peak[pid] = max(self.peak[pid], len(self._watched[pid]))
            return pid

    def _pump(self, source: socket.socket, sink: socket.socket, pid: int, is_response: bool) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client = sink if is_response else source
            while (data := source.recv(1 << 16)) and not (pid and self._drops(client, pid, is_response)):
                sink.sendall(data)
        _cut(source)
        _cut(sink)

    def _drops(self, client: socket.socket, pid: int, is_response: bool) -> bool:
        with self._lock:
            # A socket that was cut still returns the bytes that it had.
            if client not in self._watched[pid]:
                return True
            loss = self.loss
            if not loss or (loss.pid, loss.of_responses) != (pid, is_response) or (loss.once and loss.drops):
                return False
            if not loss.is_due():
                return False
            # These bytes may be of some background request, while the wanted ones wait on another connection.
            self._cut_all(pid)
            loss.then()
            loss.drops += 1
            return True

    def _cut_all(self, pid: int) -> None:
        for one in list(self._watched[pid]):
            _cut(one)
        self._watched[pid].clear()


def _cut(one: socket.socket) -> None:
    with suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)


def _owner(source_port: int, port: int, pids: list[int]) -> int | None:
    """The process among these that has opened a connection, or 0. `None` if it is closed, and has no owner."""
    if not pids:
        return 0
    inodes = _inodes(source_port, port)
    for pid in pids:
        for file in Path(f"/proc/{pid}/fd").glob("*"):
            with suppress(OSError):
                if os.readlink(file) in inodes:
                    return pid
    return 0 if inodes & _inodes(source_port, port) else None


def _inodes(source_port: int, port: int) -> set[str]:
    """The open sockets between two ports, named as in a process's list of files."""
    rows = [row.split() for row in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    ends = (f"{source_port:04X}", f"{port:04X}")
    return {f"socket:[{row[9]}]" for row in rows if (row[1][-4:], row[2][-4:]) == ends and row[9] != "0"}
