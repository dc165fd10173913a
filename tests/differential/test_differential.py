"""A few seeds of the comparison with real Kudu, and tests of the comparison itself."""
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.effort import tries
from support.real_kudu import oracle

from differential.comparison import Comparison, comparing
from differential.known import KNOWN
from differential.side import Request, Side

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def comparison(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Comparison]:
    with comparing(oracle.require_kudu(), tmp_path_factory.mktemp("differential")) as started:
        yield started


@pytest.mark.interop
def test_seeds_have_the_same_outcomes_as_with_kudu(comparison: Comparison) -> None:
    for seed in range(tries(3)):
        if difference := comparison.run_seed(seed, step_count=100, restart_count=1):
            pytest.fail(f"seed {seed}:\n{comparison.shrink(difference, budget_s=60)}", pytrace=False)
    for method in ("create", "write", "write_frame", "alter", "scan", "look_up", "read_tokens", "diff_scan", "restart"):
        assert comparison.counts[f"{method}: OK"], method


@pytest.mark.interop
def test_a_difference_is_found_and_shortened(comparison: Comparison, monkeypatch: pytest.MonkeyPatch) -> None:
    def perform(side: Side, request: Request) -> object:
        """Plants the difference: our cluster's scans miss one row."""
        outcome, is_ours = faithful(side, request), side.cluster is comparison._clusters[1]
        return [] if is_ours and outcome == ["(2, 1.0)"] else outcome

    def write(*rows: dict) -> Request:
        return Request("write", {"table": "t", "operations": [("upsert", row) for row in rows]})

    columns = [{"name": "k", "type_": "int8", "nullable": False}, {"name": "v", "type_": "double"}]
    opening = [Request("create", {"name": "a", "columns": columns, "key_count": 1}),
               Request("open", {"name": "a", "label": "t"})]
    faithful = Side.perform
    monkeypatch.setattr(Side, "perform", perform)
    match, scan = {"k": 2, "v": 1.0}, Request("scan", {"table": "t", "predicates": [("v", "eq", 1.0)]})
    difference = comparison.replay([*opening, write({"k": 0}), Request("contents", {}), write({"k": 1}, match), scan])
    assert (difference.real, difference.ours) == (["(2, 1.0)"], [])
    assert comparison.shrink(difference, budget_s=600).requests == [*opening, write(match), scan]


def test_every_difference_that_is_excused_or_avoided_is_documented() -> None:
    page = (HERE.parents[1] / "docs" / "differences.md").read_text()
    avoided = re.findall(r'differences\.md: "(.*)"', (HERE / "generator.py").read_text())
    assert avoided
    assert [case for case in (*KNOWN, *avoided) if f"\n| {case} |" not in page] == []
