"""DuckDB reads an export in both formats with the SQL of the guide, and its sums agree with the statements."""

from __future__ import annotations

import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pytest
from rig import Cluster, blocks

ACCOUNTS = ["bank", "alice", "shop"]
REFERENCE = 'invoice 7, "rush"'


def rows(cluster: Cluster, *words: str) -> list[Any]:
    return [json.loads(line) for line in cluster.command(*words, "--output", "json", "--timeout", "60s").splitlines()]


@pytest.fixture(scope="module")
def date(cluster: Cluster) -> str:
    """Fills the ledger XTS, and returns the date of its last payment."""
    rows(cluster, "ledger", "define", "XTS", "--number", "963", "--scale", "2")
    for line in [
        "account create bank --rule none --code 2",
        "account create alice shop",
        # A floating-point number would lose the cent.
        "pay bank alice 90071992547409931.01 --name export-top-up",
        "pay alice shop 15.00 --hold forever --name export-card",
    ]:
        rows(cluster, *line.split(), "--ledger", "XTS")
    for payer, name in [("alice", "export-order"), ("bank", "export-late")]:
        rows(cluster, "pay", payer, "shop", "7.25", "--ledger", "XTS", "--name", name, "--reference", REFERENCE)
    return rows(cluster, "account", "statement", "shop", "--ledger", "XTS")[0]["data"][-1]["at"]


@pytest.mark.parametrize("kind", ["csv", "jsonl"])
def test_the_sums_agree_with_the_statements(kind: str, cluster: Cluster, date: str, tmp_path: Path) -> None:
    rows(cluster, "ledger", "export", str(tmp_path / "books"), "--at", date, "--as", kind)
    sql = blocks("docs/guides/reports.md#export-the-books", "sql").replace("books/", f"{tmp_path}/books/")
    if kind == "jsonl":
        sql = sql.replace("read_csv", "read_json").replace(".csv', all_varchar = true", ".jsonl'")
    database = duckdb.connect()
    sums = {name: units for ledger, name, units in database.execute(sql).fetchall() if ledger == "XTS"}

    def query(text: str) -> list[Any]:
        return database.execute(f"{text} WHERE ledger::BIGINT = 963").fetchall()

    statements = {it: rows(cluster, "account", "statement", it, "--ledger", "XTS", "--until", date) for it in ACCOUNTS}
    assert sums == {name: Decimal(statement[0]["closing"]) * 100 for name, statement in statements.items()}
    assert sums == dict(query("SELECT name, balance::HUGEINT FROM accounts"))
    assert sums["bank"] == -9007199254740993101
    assert query("SELECT name, reference FROM transfers") == [("export-top-up", None), ("export-order", REFERENCE)]
    assert query("SELECT name, state, amount::HUGEINT FROM holds") == [("export-card", "pending", 1500)]
    total = rows(cluster, "ledger", "trial-balance", "--ledger", "XTS", "--at", date)[-1]
    assert query("SELECT sum(amount::HUGEINT) FROM transfers") == [(Decimal(total["debits"]) * 100,)]
