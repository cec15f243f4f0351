"""Runs the code of the recipes and READMEs. A page's `text` blocks are what its program must print."""

from __future__ import annotations

import pytest
from rig import PAGES, Cluster, Programs, blocks, run


def totals(cluster: Cluster) -> list[object]:
    ledgers = sorted(ledger["name"] for ledger in cluster.request("GET", "/ledgers")[1]["data"])
    answers = [cluster.request("GET", f"/ledgers/{ledger}/trial-balance") for ledger in ledgers]
    assert {status for status, _ in answers} == {200}
    return [body for _, body in answers]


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
