"""Runs the code of the recipes, guides and READMEs. A page's `text` blocks are what its program must print."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from conftest import BINARY, go_module, typescript
from rig import PAGES, ROOT, Cluster, Programs, blocks, run


def totals(cluster: Cluster) -> list[object]:
    ledgers = sorted(ledger["name"] for ledger in cluster.request("GET", "/ledgers")[1]["data"])
    answers = [cluster.request("GET", f"/ledgers/{ledger}/trial-balance") for ledger in ledgers]
    assert {status for status, _ in answers} == {200}
    return [body for _, body in answers]


def test_every_recipe_is_listed() -> None:
    listed = {ROOT / page.partition("#")[0] for page in PAGES}
    assert set(ROOT.glob("docs/recipes/*.md")) <= listed


@pytest.mark.parametrize("page", PAGES)
def test_a_page_prints_what_it_shows_and_a_second_run_moves_nothing(
    page: str, cluster: Cluster, programs: Programs
) -> None:
    if page not in programs:
        pytest.skip(f"the tools for {PAGES[page]} are missing")

    def printed() -> str:
        return run(*programs[page], cwd=cluster.directory, DRACHMA_TOKEN=cluster.tokens["owner"])

    before = totals(cluster)
    assert printed() == blocks(page, "text")
    after = totals(cluster)
    printed()
    assert before != after == totals(cluster)


@pytest.mark.parametrize(("language", "passed"), [("python", "1 passed"), ("ts", "pass 1"), ("go", "--- PASS")])
def test_an_application_starts_and_stops_its_own_node(language: str, passed: str, tmp_path: Path) -> None:
    """`tests/cluster/application.rs` has the page's Rust code."""
    source = blocks("docs/guides/http.md#test-an-application", language)
    project, temporary = tmp_path / "project", tmp_path / "temporary"
    project.mkdir()
    temporary.mkdir()
    commands: list[list[str | Path]] = []
    if language == "python":
        (project / "test_wallet.py").write_text(source)
        commands = [[sys.executable, "-m", "pytest"]]
    elif language == "ts":
        commands = typescript(project, [source])
    elif shutil.which("go"):
        (project / "wallet_test.go").write_text(source)
        go_module(project)
        commands = [["go", "test", "-v"]]
    if not commands:
        pytest.skip(f"the tools for {language} are missing")
    path = f"{BINARY.parent}{os.pathsep}{os.environ['PATH']}"
    assert passed in run(*commands[0], cwd=project, PATH=path, TMPDIR=str(temporary), CGO_ENABLED="0")
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            assert bytes(temporary) not in process.read_bytes(), "the node still runs"
