"""What the replicas have done is one history that Raft allows."""
from sim.cluster import journal
from sim.cluster.model.raft_history import ReplicaState, check_history
from sim.cluster.registry import check
from sim.cluster.run import Run


@check(order=1)
def replicas_keep_their_promises(run: Run) -> None:
    """It runs again just before the checks that use unsafe commands."""
    check_history(map(ReplicaState._make, journal.records("replica")), forgetful=run.forgetful)


check(order=47)(replicas_keep_their_promises)
