"""Identities, on a cluster that requires TLS."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import drachma
from conftest import PATIENCE, RealCluster, started
from drachma import _connection
from drachma._connection import Connection


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    yield from started(tmp_path_factory.mktemp("tls"), 1, 3, "python-tls", more='[tls]\ndomain = "a.example.com"\n')


def file(cluster: RealCluster, name: str) -> Path:
    return cluster.directory / "data" / "tls" / name


async def test_the_identity_is_named_or_found(secure: RealCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async with await drachma.connect(secure.endpoints, identity=file(secure, "owner.pem")) as client:
        await client.transfer(1, 2, 5, ledger=1)
    monkeypatch.chdir(secure.directory)
    async with await drachma.connect(secure.endpoints) as client:
        assert await client.balance(2) == 1005
    monkeypatch.setenv("DRACHMA_IDENTITY", "missing.pem")
    with pytest.raises(drachma.IdentityError, match=r"missing\.pem: cannot read"):
        await drachma.connect(secure.endpoints)


async def test_a_wrong_identity_fails_at_once(secure: RealCluster, single: RealCluster, tmp_path: Path) -> None:
    async def refused(cluster: RealCluster, identity: Path | None, why: str) -> None:
        with pytest.raises(drachma.IdentityError, match=why):
            await drachma.connect([*cluster.endpoints, "127.0.0.1:1"], timeout=PATIENCE, identity=identity)

    await refused(secure, None, "requires TLS")
    await refused(single, file(secure, "owner.pem"), "does not use TLS")
    await refused(secure, file(secure, "ca.pem"), "expected an unencrypted key")
    secure.run("cert", "create", "--dir", str(tmp_path))
    foreign = tmp_path / "owner.pem"
    await refused(secure, foreign, "certificate is not trusted")
    foreign.write_text(foreign.read_text() + file(secure, "ca.pem").read_text())
    await refused(secure, foreign, "not from a CA that the node trusts")
    foreign.chmod(0o644)
    await refused(secure, foreign, "chmod 600")
    with pytest.raises(drachma.IdentityError, match=r"n2\.node\.a\.example\.com"):
        await Connection.open(secure.endpoints[0], identity=file(secure, "owner.pem"), node=2)


async def test_a_revoked_client_is_told_and_continues_with_a_renewed_file(secure: RealCluster) -> None:
    owner, access = file(secure, "owner.pem"), file(secure, "access.toml")
    serial = json.loads(secure.run("cert", "show", str(owner), "--output", "json").splitlines()[0])["serial"]
    end = time.monotonic() + PATIENCE

    async def until(client: drachma.Client, expected: str) -> None:
        while expected not in str(await asyncio.gather(client.balance(7), return_exceptions=True)):
            assert time.monotonic() < end
            await asyncio.sleep(0.01)

    async with await drachma.connect(secure.endpoints, timeout=PATIENCE, identity=owner) as client:
        await until(client, "[1000]")
        access.write_text(f'{access.read_text()}revoked = ["{serial}"]\n')
        await until(client, "is revoked")
        secure.run("cert", "user", "owner")
        await until(client, "[1000]")
    assert time.monotonic() < end


async def test_a_denied_transfer_leaves_its_id_unused(secure: RealCluster) -> None:
    secure.run("cert", "user", "mallory", "--role", "poster", "--ledgers", "2")
    end = time.monotonic() + PATIENCE
    # Nodes read the list of users once a second.
    for endpoint in secure.endpoints:
        while True:
            with contextlib.suppress(drachma.IdentityError):
                async with await drachma.connect([endpoint], identity=file(secure, "mallory.pem")):
                    break
            assert time.monotonic() < end
            await asyncio.sleep(0.05)

    async with await drachma.connect(
        secure.endpoints, timeout=PATIENCE, identity=file(secure, "mallory.pem")
    ) as client:
        for attempt in (
            client.transfer(11, 12, 5, ledger=1, id=77),
            client.transfer(11, 12, 5, ledger=2, id=77),
            client.cancel(77, 11),
            client.balance(11),
            client.put(b"prices/1", b"0"),
        ):
            with pytest.raises(drachma.Denied):
                await attempt
    async with await drachma.connect(secure.endpoints, timeout=PATIENCE, identity=file(secure, "owner.pem")) as client:
        assert not (await client.transfer(11, 12, 5, ledger=1, id=77)).replayed


async def test_one_address_of_a_name_is_enough(secure: RealCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The nodes' own addresses lead nowhere; a name has one silent address, and one of a follower."""
    follower = next(node for node in (1, 2, 3) if f"n{node}" != secure.leader("g1"))
    with socket.create_server(("127.0.0.1", 0)) as silent:

        async def resolve(address: str) -> list[tuple[int, tuple[str, int]]]:
            ports = [silent.getsockname()[1], secure.base + follower - 1] if address == "ledger:1" else [1]
            return [(socket.AF_INET, ("127.0.0.1", port)) for port in ports]

        monkeypatch.setattr(_connection, "_resolve", resolve)
        async with await drachma.connect(["ledger:1"], timeout=PATIENCE, identity=file(secure, "owner.pem")) as client:
            assert (await client.transfer(21, 22, 5, ledger=1)).committed
            assert await client.balance(22) == 1005
            assert _connection._pumps, "the leader is behind a tunnel"
