"""The examples run."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from conftest import ROOT, Node


def run(node: Node, program: Path) -> str:
    environment = os.environ | {"DRACHMA_TOKEN": node.token, "SSL_CERT_FILE": str(node.ca)}
    command = [sys.executable, str(program), node.url]
    return subprocess.check_output(command, cwd=node.directory, env=environment, text=True, timeout=60)


def test_the_wallet(node: Node) -> None:
    for when in ("now", "before"):
        said = run(node, ROOT / "clients/python/examples/wallet.py")
        assert f"top-up: committed {when}" in said
        assert "wallet:order-2 was rejected: exceeds_credits, wallet:alice" in said
        rows = [line.split()[-1] for line in said.splitlines() if line.startswith("  ")]
        assert rows == ["+50.00", "-20.00", "-0.35", "-8.50", "+5.00"]
        assert "paid out: 23.50" in said
        assert "balance: 26.15" in said


def test_the_code_in_the_installation_guide(node: Node, tmp_path: Path) -> None:
    code = (ROOT / "docs/operations/deploy.md").read_text(encoding="utf-8").split("```python\n")[1].split("```")[0]
    program = tmp_path / "guide.py"
    program.write_text(code.replace("http://127.0.0.1:7100", node.url))
    node.run("ledger", "define", "EUR", "--scale", "2")
    node.run("account", "create", "alice", "bob", "--ledger", "EUR", "--rule", "none")
    for _ in range(2):
        assert run(node, program) == "2.50\n"
