"""The check of the replicas' journal accepts what Raft allows, and names each violation."""
import pytest

from sim.cluster.model.raft_history import ReplicaState, check_history
from sim.cluster.violation import Violation

LEADER = ReplicaState("host", "a", "tablet", term=2, voted_for="a", is_leader=True, last_index=9, durable_index=8,
                      durable_term=2, commit_index=6, commit_term=2, config_index=3)
RESTARTED = LEADER._replace(is_recovered=True, is_leader=False, last_index=8, commit_index=4, commit_term=1)
OTHER = LEADER._replace(uuid="b", voted_for="b", term=3, last_index=7, durable_index=7)


def test_restarts_new_leaders_and_replaced_operations_are_allowed():
    replaced = RESTARTED._replace(term=3, voted_for=None, last_index=6, durable_index=6)
    elected_late = OTHER._replace(uuid="c", term=1, last_index=2, commit_index=1, commit_term=1)
    check_history([LEADER, RESTARTED, OTHER, replaced, elected_late, OTHER._replace(tablet_id="other", term=2)])


@pytest.mark.parametrize(("change", "forgotten"), [
    ({"term": 1}, "its term"), ({"voted_for": None}, "its vote"), ({"config_index": 2}, "its committed config"),
    ({"last_index": 5}, "committed operations"), ({"last_index": 7}, "operations that it has acknowledged")])
def test_a_replica_may_forget_only_where_data_is_lost(change, forgotten):
    history = [LEADER, RESTARTED._replace(**change)]
    check_history(history, forgetful=[LEADER.uuid])
    with pytest.raises(Violation, match=f"forgets {forgotten}"):
        check_history(history)


@pytest.mark.parametrize(("change", "violation"), [
    ({"term": 2}, "two leaders"), ({"last_index": 5}, "lacks committed"), ({"commit_term": 3}, "different operations"),
    ({"commit_index": 7, "commit_term": 1}, "different operations")])
def test_replicas_must_agree(change, violation):
    with pytest.raises(Violation, match=violation):
        check_history([LEADER, OTHER._replace(**change)], forgetful=[LEADER.uuid])
