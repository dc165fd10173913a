"""Every replica can start from its own files. Re-replication would otherwise hide that one cannot."""
import random

from sim.cluster import journal
from sim.cluster.checks.healing import cluster_heals
from sim.cluster.faults.processes import crash, start
from sim.cluster.registry import check
from sim.cluster.run import Run, Violation

_SHARE = 0.25


def _crash_all(run: Run, when: str) -> None:
    rng = random.Random(f"{when} {run.plan.seed}")
    if rng.random() < _SHARE:
        crash(run, rng, run.cluster.servers, cuts_power=rng.random() < 0.5)
        for server in run.cluster.servers:
            start(server)
        cluster_heals(run)


@check(order=19)
def cluster_heals_after_a_crash(run: Run) -> None:
    """The checks of data follow."""
    _crash_all(run, "before idling")


@check(order=600)
def cluster_heals_after_log_gc_and_a_crash(run: Run) -> None:
    _crash_all(run, "after idling")


@check(order=2)
def replicas_fail_only_for_a_reason(run: Run) -> None:
    for host, kind, text, has_reason in journal.records("failure"):
        if not has_reason and host not in run.damaged_hosts:
            raise Violation(f"a replica fails with {kind} although no file was lost or corrupted\n{host}: {text}")


check(order=1000)(replicas_fail_only_for_a_reason)
