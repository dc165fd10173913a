"""Rebalancing makes a healed cluster even, and then leaves it alone."""
import random
import time
from collections import Counter
from collections.abc import Iterator

from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_storage.client.admin.rebalancing.layout import TabletLayout
from kudu_storage.client.admin.rebalancing.leaders import plan_transfers
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.client.admin.rebalancing.replicas import Goals, plan_moves
from sim.cluster.admin import command, flag_of, healing_time_s
from sim.cluster.registry import check
from sim.cluster.replication import CatalogTablet, Census
from sim.cluster.run import Run, Violation

_COMMAND_SHARE = 0.2
_STILL_ROUNDS = 3


@check(order=12)
def cluster_becomes_balanced_and_stays_still(run: Run) -> None:
    """By the masters' own rebalancing. In some of the other seeds, `cluster rebalance` must succeed at once."""
    kinds = [kind for kind in ("auto_rebalancing", "auto_leader_rebalancing")
             if flag_of(run, "master", f"{kind}_enabled")]
    uses_command = "auto_rebalancing" not in kinds and \
        random.Random(f"rebalance {run.plan.seed}").random() < _COMMAND_SHARE
    if uses_command and command(run, "cluster", "rebalance", "MASTERS"):
        raise Violation("cluster rebalance fails after the cluster has healed")
    balanced: dict[str, CatalogTablet] = {}

    def problem() -> str | None:
        nonlocal balanced
        census = Census(run.cluster)
        balanced = _tablets(census)
        problems = list(census.problems())
        if uses_command or "auto_rebalancing" in kinds:
            problems += _uneven_replicas(census)
        if "auto_rebalancing" in kinds and not problems:
            problems += _planned_moves(census)
        if "auto_leader_rebalancing" in kinds and not problems:
            problems += _uneven_leaders(census)
        return next(iter(problems), None)

    run.eventually("the cluster does not become balanced", problem, healing_time_s(run))
    if kinds:
        interval_s = max(flag_of(run, "master", f"{kind}_interval_seconds") for kind in kinds)
        time.sleep(_STILL_ROUNDS * (interval_s + flag_of(run, "master", "catalog_manager_bg_task_wait_ms") / 1000))
        if (tablets := _tablets(Census(run.cluster))) != balanced:
            raise Violation(f"a balanced cluster does not stay still\n{balanced} became {tablets}")
        run.counts["clusters that balanced themselves"] += 1


def _tablets(census: Census) -> dict[str, CatalogTablet]:
    return {tablet_id: tablet for tablet_id, tablet in census.tablets.items() if tablet_id != MASTERS_TABLET}


def _groups(census: Census) -> Iterator[tuple[str, list[CatalogTablet]]]:
    tablets = list(_tablets(census).values())
    for table_id in sorted({tablet.table_id for tablet in tablets}):
        yield f"table {table_id}", [tablet for tablet in tablets if tablet.table_id == table_id]


def _uneven_replicas(census: Census) -> Iterator[str]:
    """A machine with several servers may be unable to take others' replicas, so these need be even only among them."""
    tservers = {uuid: server for uuid, server in census.servers.items() if server.kind == "tserver"}
    sizes = Counter(server.machine for server in tservers.values())
    shared = {uuid: server.machine if sizes[server.machine] > 1 else "" for uuid, server in tservers.items()}
    for machine in sorted(set(shared.values())):
        for name, tablets in (*_groups(census), ("the cluster", _tablets(census).values())):
            counts = {str(server): sum(uuid in tablet.members for tablet in tablets)
                      for uuid, server in tservers.items() if shared[uuid] == machine}
            if max(counts.values()) - min(counts.values()) > 1:
                yield f"{name} has these replicas: {counts}"


def _planned_moves(census: Census) -> Iterator[str]:
    """Only the planner knows which replicas can move between machines with several servers."""
    machines = {uuid: server.machine for uuid, server in census.servers.items() if server.kind == "tserver"}
    return map(str, plan_moves(_layouts(census), dict.fromkeys(machines, ""), Goals(), Machines(machines)))


def _uneven_leaders(census: Census) -> Iterator[str]:
    """What one transfer could improve is found without the planner. Only the planner knows of longer chains."""
    for name, tablets in _groups(census):
        counts = Counter(tablet.leader for tablet in tablets)
        if any(counts[tablet.leader] - counts[uuid] > 1 for tablet in tablets for uuid in tablet.members):
            yield f"{name} has these leaders: {counts}"
    yield from map(str, plan_transfers(_layouts(census), 1))


def _layouts(census: Census) -> list[TabletLayout]:
    return [TabletLayout(tablet_id, (tablet.table_id,), tablet.members, tablet.leader)
            for tablet_id, tablet in _tablets(census).items()]
