"""The examples run."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from conftest import ROOT, RealCluster


def run(example: str, *words: str) -> str:
    path = ROOT / "clients" / "python" / "examples" / example
    done = subprocess.run([sys.executable, str(path), *words], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_tour(nine: RealCluster) -> None:
    said = run("tour.py", ",".join(nine.endpoints[:2]))
    assert "its outcome: committed" in said
    assert "too much: exceeds_credits" in said


def test_the_wallet(single: RealCluster) -> None:
    for when in ("now", "before"):
        said = run("wallet.py", single.endpoints[0])
        assert f"top-up: committed {when}" in said
        assert "wallet:order-2 was rejected: exceeds_credits, wallet:alice" in said
        rows = [line.split()[-1] for line in said.splitlines() if line.startswith("  ")]
        assert rows == ["+50.00", "-20.00", "-0.35", "-8.50", "+5.00"]
        assert "paid out: 23.50" in said
        assert "balance: 26.15" in said


def test_the_code_in_the_main_readme(single: RealCluster, tmp_path: Path) -> None:
    code = (ROOT / "README.md").read_text(encoding="utf-8").split("```python\n")[1].split("```")[0]
    program = tmp_path / "readme.py"
    program.write_text(code.replace("127.0.0.1:7101", single.endpoints[0]))
    single.run("ledger", "define", "EUR", "--number", "978", "--scale", "2")
    single.run("account", "create", "alice", "bob", "--ledger", "EUR", "--rule", "none")
    for _ in range(2):
        assert run(str(program)) == "2.50\n"
