"""Whatever the masters lose, they never found a second cluster."""
import re

from sim.cluster.registry import check
from sim.cluster.run import Run, Violation


@check(order=1)
def all_leader_masters_name_one_cluster(run: Run) -> None:
    cluster_ids = sorted(set(re.findall(r"is now the leader of cluster (\w+)", run.timeline())))
    if len(cluster_ids) != 1:
        raise Violation(f"the masters do not lead exactly one cluster\n{cluster_ids}")
