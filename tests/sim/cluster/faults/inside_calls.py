"""Alterations and faults between the steps of the workloads' calls. See moments.py."""
import random

from sim.cluster.admin import command
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import log_uniform
from sim.cluster.faults.processes import crash, start_later
from sim.cluster.faults.transitions import strike
from sim.cluster.moments import BEFORE_RETRY, Listener, Moment
from sim.cluster.registry import fault, workload
from sim.cluster.replication import Census
from sim.cluster.run import Run
from sim.cluster.workloads import ddl
from sim.cluster.workloads.users import User, connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note

_HOLD_S = 3         # well below the usual timeouts, and the lifetime of a scanner
_MOMENTS_MAX = 12


@workload()
def change_tables_inside_calls(run: Run, rng: random.Random) -> None:
    """It is no fault, so it loses no response, and excuses only what DDL does."""
    listener = Listener(run, rng)
    with connected(run, rng) as user:
        for _ in range(rng.randint(2, _MOMENTS_MAX)):
            with listener.next_moment(lambda one: one.step != BEFORE_RETRY and _has_table(one), _HOLD_S) as moment:
                if moment is None:
                    return
                _change_table(user, moment)


@fault(weight=2, tserver_flags={"scanner_batch_size_rows": 4})
def interrupt_calls(run: Run, rng: random.Random) -> None:
    """The fault strikes the server that the call is about to ask, or a tablet of that server."""
    listener = Listener(run, rng)
    events = rng.sample((_kill, _strike, _change_leader, _move_replica, _change_table), rng.randint(1, 3))
    with connected(run, rng) as user:
        for _ in range(rng.randint(2, _MOMENTS_MAX)):
            event, hold_s = rng.choice((*events, _reset_connection)), rng.choice((_HOLD_S, log_uniform(rng, 0.001, 1)))
            with listener.next_moment(_has_table if event is _change_table else _is_any, hold_s) as moment:
                if moment is None:
                    return
                event(user, moment)


def _is_any(moment: Moment) -> bool:
    return True


def _has_table(moment: Moment) -> bool:
    return (table := moment.call.table) is not None and table.is_live and not table.has_ids


def _change_table(user: User, moment: Moment) -> None:
    table = moment.call.table
    for _ in range(user.rng.choice((1, 1, 2, 3))):
        if table.is_live and (handle := user.open(table)) is not None:
            user.rng.choice((write_some, ddl.alter_somehow, ddl.alter_somehow))(user, table, handle)


def _asked(run: Run, moment: Moment) -> list[Server]:
    """The list is empty if the server has left that address."""
    return [server for server in run.cluster.servers
            if moment.address in (server.address, f"{server.host.ip}:{server.port}")]


def _reset_connection(user: User, moment: Moment) -> None:
    for server in _asked(user.run, moment):
        for host in user.run.world.hosts:
            if host.name == moment.call.host_name:
                note(f"reset the connections between {host} and {server}")
                user.run.world.reset_connections(host, server.host)


def _kill(user: User, moment: Moment) -> None:
    with user.run.claim(user.rng, _asked(user.run, moment)) as servers:
        crash(user.run, user.rng, servers)
        start_later(user.run, user.rng, servers)


def _strike(user: User, moment: Moment) -> None:
    with user.run.claim(user.rng, _asked(user.run, moment)) as servers:
        for server in servers:
            strike(user.run, user.rng, server)


def _replicas(census: Census, user: User, moment: Moment) -> list[tuple[str, str]]:
    """The tablet's id and the server's UUID of one replica of the call's table, if possible on the asked server."""
    table, asked = moment.call.table, set(map(census.uuid_of, _asked(user.run, moment)))
    replicas = [(tablet_id, uuid) for tablet_id, tablet in sorted(census.tablets.items()) for uuid in tablet.members
                if uuid in census.servers and census.servers[uuid].kind == "tserver"
                and (table is None or tablet.table_id == table.id)]
    replicas = [replica for replica in replicas if replica[1] in asked] or replicas
    return user.rng.sample(replicas, min(1, len(replicas)))


def _change_leader(user: User, moment: Moment) -> None:
    for tablet_id, _ in _replicas(Census(user.run.cluster), user, moment):
        command(user.run, "tablet", "leader_step_down", "MASTERS", tablet_id, *user.rng.choice(((), ("--abrupt",))))


def _move_replica(user: User, moment: Moment) -> None:
    census = Census(user.run.cluster)
    for tablet_id, source in _replicas(census, user, moment):
        if others := [uuid for uuid, server in census.servers.items()
                      if server.kind == "tserver" and uuid not in census.tablets[tablet_id].members]:
            command(user.run, "tablet", "change_config", "move_replica", "MASTERS", tablet_id, source,
                    user.rng.choice(others), "--move_copy_timeout_sec=20")
