"""Short rounds of run.py: each kind of fault once, five members, and our servers among real ones."""
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest
from support.real_kudu import oracle

from soak.tablet_servers.faults import KINDS
from soak.tablet_servers.history import Operation, require_linearizable
from soak.tablet_servers.run import Plan, Shape, run_round

pytestmark = [pytest.mark.interop, pytest.mark.slow]

PLANS = {
    "three of ours": Plan(Shape(ours=4, real=0, replicas=3), KINDS, seed=1),
    "five members, two of them real": Plan(Shape(ours=3, real=2, replicas=5), seed=2, faults=(
        "kill_leader", "alter", "pause_leader", "copy_replica", "restart_everything")),
}


class Played(NamedTuple):
    plan: Plan
    counts: Counter[str]
    history: list[Operation]


@pytest.fixture(scope="module", params=PLANS)
def played(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Played:
    plan, counts = PLANS[request.param], Counter[str]()
    return Played(plan, counts, run_round(oracle.require_kudu(), tmp_path_factory.mktemp("cluster"), plan, counts))


def test_rows_responses_and_logs_stay_consistent_through_faults(played: Played) -> None:
    """run_round() has raised if they did not. The counts show that it had something to judge."""
    plan, counts, _ = played
    assert all(counts[f"faults: {kind}"] for kind in plan.faults)
    assert counts["tablets with equal checksums"] == 4
    assert counts["terms with commits"] > 4
    assert counts["snapshots of the list compared"] >= 2 * plan.shape.replicas
    assert counts["answers to repeated requests"] > len(plan.faults)


@pytest.mark.usefixtures("porcupine")
def test_the_history_is_linearizable(played: Played, tmp_path: Path) -> None:
    assert {operation.refused for operation in played.history} == {False, True}
    require_linearizable(played.history, tmp_path)
