"""Faults of single messages. A seed draws a few kinds of them, and hits those often."""
import random
import time
from itertools import islice

from sim.cluster.faults.choices import log_uniform
from sim.cluster.faults.operators_replicas import move_replicas, remove_replica, step_down_tablet_leaders
from sim.cluster.messages import (
    BROKEN_CONNECTION,
    FATES,
    LATE_RESPONSE,
    LOST_REQUEST,
    LOST_RESPONSE,
    REPEATED_REQUEST,
    Rule,
    disturbed_by,
)
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.workloads import ddl
from sim.cluster.workloads.users import connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note

# The weights of the methods whose callers send them again, so that a server must expect them late and twice.
_RETRIED = {"RequestConsensusVote": 5, "UpdateConsensus": 4, "Write": 5, "TSHeartbeat": 4, "Heartbeat": 1,
            "AdvanceSafeTime": 1, "CreateTablet": 1, "DeleteTablet": 2, "AlterSchema": 2, "ChangeConfig": 1,
            "RunLeaderElection": 1, "StartTabletCopy": 2, "BeginTabletCopySession": 1, "FetchData": 1,
            "EndTabletCopySession": 1, "GetTableLocations": 1, "GetTableSchema": 1, "WatchTablets": 1}
# As in Kudu, nothing tells a late copy of these from a new request.
_OTHERS = {"Scan": 2, "CreateTable": 1, "AlterTable": 1, "DeleteTable": 1}
_OF_REPLICAS = ("CreateTablet", "DeleteTablet", "AlterSchema", "ChangeConfig", "StartTabletCopy",
                "RequestConsensusVote")
_RPC_TIMEOUT_S = 30     # A server waits so long for a message that was lost.


@fault(weight=2)
def disturb_messages(run: Run, rng: random.Random) -> None:
    weights = _RETRIED | _OTHERS
    rules = [_draw_rule(run, rng, method) for method in rng.choices([*weights], weights.values(), k=rng.randint(2, 4))]
    for rule in rules:
        note(f"from now on: {rule}")
    with disturbed_by(rules):
        run.wait(run.plan.duration_s * rng.choice((0.2, 1, 1)))
    time.sleep(2 * max(rule.hold_s for rule in rules))
    run.wait(_RPC_TIMEOUT_S)


@fault()
def break_connections(run: Run, rng: random.Random) -> None:
    """Requests are executed, but not answered. Their callers retry at once, so a short plan has many retries."""
    methods = ["Write", *rng.sample([*_RETRIED, *_OTHERS], 4)]
    with disturbed_by([Rule(method, BROKEN_CONNECTION, rng.choice((0.05, 0.2)), None, 0) for method in methods]):
        run.wait(run.plan.duration_s)


@fault(weight=4)
def repeat_outdated_requests(run: Run, rng: random.Random) -> None:
    """Each request that changes a replica comes again after the tablet's schema, config or leader has changed."""
    heartbeat_s = run.plan.settings.heartbeat_s
    rules = [Rule(method, REPEATED_REQUEST, 1, None, heartbeat_s * rng.uniform(3, 10)) for method in _OF_REPLICAS]
    with disturbed_by(rules), connected(run, rng) as user:
        for table, handle in islice(user.rounds(), 3):
            rng.choice((remove_replica, remove_replica, move_replicas))(run, rng)
            run.wait(2 * heartbeat_s)
            step_down_tablet_leaders(run, rng)
            write_some(user, table, handle)
            for change in (ddl.add_column, rng.choice((ddl.add_column, ddl.drop))):
                ddl.change_table(user, table, handle, change)
    time.sleep(max(rule.hold_s for rule in rules))


def _draw_rule(run: Run, rng: random.Random, method: str) -> Rule:
    fate = rng.choice(FATES if method in _RETRIED else (LOST_REQUEST, LOST_RESPONSE, LATE_RESPONSE))
    until = rng.choice((method, method, "RequestConsensusVote", rng.choice([*_RETRIED]), None))
    hold_s = round(run.plan.settings.heartbeat_s * log_uniform(rng, 0.5, 15), 3)
    return Rule(method, fate, rng.choice((0.1, 0.3, 0.7)), until, hold_s)
