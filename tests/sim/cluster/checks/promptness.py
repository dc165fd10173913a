"""A healthy cluster acts on events. It does not wait for a timer that would also get the work done, and it does no work
without a cause. Only simulated time can show that: the checks of results pass either way.
"""
import contextlib
import itertools
import time
from collections.abc import Iterator

import kudu_storage.client as kudu
from kudu_storage.changes import Checkpoint
from kudu_storage.client.cluster.attempts import PATIENCE_S
from kudu_storage.table.changes.iterator import IDLE_CHECKPOINT_S
from sim.cluster.admin import flag_of
from sim.cluster.checks.data import new_user
from sim.cluster.checks.healing import healed_census
from sim.cluster.cluster import Server
from sim.cluster.model.tables import Table
from sim.cluster.registry import check
from sim.cluster.run import Run, Violation
from sim.cluster.workloads import ddl
from sim.cluster.workloads.excuses import clocks_were_right
from sim.cluster.workloads.users import User
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note, now

_STALL_S_MAX = 0.0002       # Threads that stall for longer would hide a timer.
_PROMPT_S = 0.12            # Several syncs and round trips, but far less than any interval of heartbeats.
_QUIET_HEARTBEATS = 6
_EVENTS_MAX = 50            # A few rounds of the table's two tablets have far fewer.


@contextlib.contextmanager
def _within(seconds: float, what: str) -> Iterator[None]:
    began_s = now()
    yield
    note(f"{what} took {now() - began_s:.3f} s")
    if now() - began_s > seconds:
        raise Violation(f"{what} is slow in a healthy cluster\n{now() - began_s:.3f} s instead of {seconds:.3f} s")


@check(order=46)
def healthy_cluster_is_prompt_and_quiet(run: Run) -> None:
    rebalances = any(flag_of(run, "master", f"auto_{what}rebalancing_enabled") for what in ("", "leader_"))
    rejects = all(flag_of(run, "tserver", f"tserver_{name}")
                  for name in ("enforce_access_control", "inject_invalid_authz_token_ratio"))
    if run.plan.settings.stall_s > _STALL_S_MAX or rebalances or rejects or not clocks_were_right(run):
        return
    for one, other in itertools.combinations(run.cluster.servers, 2):       # A fault may have left an idle one silent.
        run.world.reset_connections(one.host, other.host)
    time.sleep(_QUIET_HEARTBEATS * run.plan.settings.heartbeat_s)
    healed_census(run)
    with new_user(run) as user:
        with _within(_PROMPT_S, "creating a table"):
            table = user.create_table(is_replicated=True)
        with _within(_PROMPT_S, "a first write"):
            write_some(user, table, user.open(table), "frame")
        time.sleep(run.plan.settings.heartbeat_s)       # An alteration would wait for flushes of that write.
        with _within(_PROMPT_S, "an alteration"):
            ddl.change_table(user, table, user.open(table), ddl.add_column)
        with user.open(table).changes() as stream:
            _stream_follows_writes(user, table, stream)
            _writes_fail_over(user, table)
            with _within(IDLE_CHECKPOINT_S, "a change stream after a failover"):
                _read_past_a_write(user, table, stream)
        _leader_survives_a_lost_follower(user, table)
    healed_census(run)
    run.counts["prompt failovers"] += 1


def _read_past_a_write(user: User, table: Table, stream: kudu.ChangeStream) -> None:
    write_some(user, table, user.open(table), "frame")
    written = user.client.cluster.latest_timestamp
    events = itertools.islice(stream, _EVENTS_MAX)
    if not any(isinstance(event, Checkpoint) and event.timestamp > written for event in events):
        raise Violation("a change stream does not reach a write")


def _stream_follows_writes(user: User, table: Table, stream: kudu.ChangeStream) -> None:
    for _ in range(3):
        with _within(_PROMPT_S, "a change stream"):
            _read_past_a_write(user, table, stream)
    began_s = now()
    for _ in range(3):
        next(stream)
    if now() - began_s < IDLE_CHECKPOINT_S:
        raise Violation(f"a change stream of an idle table does not rest\n3 events in {now() - began_s:.3f} s")


def _replicas(run: Run, table: Table) -> tuple[str, int, Server, Server]:
    """One tablet of the table, its term, its leader and one of its followers."""
    census = healed_census(run)
    tablet_id, tablet = min(item for item in census.tablets.items() if item[1].table_id == table.id)
    follower = next(uuid for uuid in tablet.members if uuid != tablet.leader)
    return tablet_id, census.leader_of(tablet_id).term, census.servers[tablet.leader], census.servers[follower]


def _leader_survives_a_lost_follower(user: User, table: Table) -> None:
    run = user.run
    *before, follower = _replicas(run, table)
    others = [before[2]] if user.rng.random() < 0.5 else [one for one in run.cluster.tservers if one is not follower]
    links = [link for other in others for link in ((follower.host, other.host), (other.host, follower.host))]
    note(f"cut {follower} off from its leader")
    for link in links:
        run.world.cut(*link)
    time.sleep(_QUIET_HEARTBEATS * run.plan.settings.heartbeat_s)
    for link in links:
        run.world.restore(*link)
    if (after := list(_replicas(run, table)[:3])) != before:
        raise Violation(f"a follower that was cut off deposes its leader\nterm {before[1]} became {after[1]}")


def _writes_fail_over(user: User, table: Table) -> None:
    """A killed leader closes its connections. A paused one is only missed after the election timeout."""
    run, leader = user.run, _replicas(user.run, table)[2]
    handle = user.open(table)
    if user.rng.random() < 0.6:
        note(f"kill {leader}")
        leader.kill()
        with _within(4 * _PROMPT_S, "a write after its leader was killed"):
            write_some(user, table, handle, "frame")
        leader.start()
    else:
        missed = flag_of(run, "tserver", "leader_failure_max_missed_heartbeat_periods")
        election_s = 2 * missed * run.plan.settings.heartbeat_s
        note(f"pause {leader}")
        leader.process.set_paused(True)
        with _within(election_s + 3 * PATIENCE_S, "a write after its leader was paused"):
            write_some(user, table, handle, "frame")
        leader.process.set_paused(False)
