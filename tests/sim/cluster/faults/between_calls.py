"""Crashes that are aimed at one client's calls.

Independent faults and workloads seldom meet at the same tablet within the moment in which a restart can go wrong.
"""
import contextlib
import random
import time
from collections.abc import Callable, Iterator

import kudu_storage.client as kudu
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import log_uniform
from sim.cluster.faults.clocks import SKEW_S_MAX, far_off, set_clock
from sim.cluster.faults.processes import crash, start
from sim.cluster.faults.resources import short_of_descriptors, short_of_space
from sim.cluster.model.tables import Table
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.workloads.reading import read_snapshot, scan_some
from sim.cluster.workloads.scans import poll_replica, write_to_leader
from sim.cluster.workloads.users import Placement, User, connected
from sim.cluster.workloads.writes import write_one_with_commit_wait
from sim.cluster.workloads.writing import write_some

_Change = Callable[[Run, random.Random, Server], contextlib.AbstractContextManager[None]]
_CRASHES_MAX = 8
_POLLS_MAX = 6


@fault(weight=12)
def crash_between_calls(run: Run, rng: random.Random) -> None:
    """A tablet's leader, or all its replicas. The leader returns first, often to a changed machine."""
    # One kind of change for all crashes: after a clock was far off, no promise that rests on timestamps is checked.
    changed = rng.choice((_unchanged, _unchanged, _wrong_clock, _short_of_space, _short_of_descriptors))
    with connected(run, rng) as user:
        for _ in range(rng.randint(2, _CRASHES_MAX)):
            if run.is_calm:
                break
            table = user.create_table() if rng.random() < 0.15 else user.choose_table()
            if table is not None and user.open(table) is not None:
                with user.call("finding tablets", table).judged():
                    _crash_replicas(user, table, rng.choice(user.tablets(user.open(table))),
                                    rng.choice((changed, _unchanged)))


def _crash_replicas(user: User, table: Table, placement: Placement, changed: _Change) -> None:
    run, rng, tablet = user.run, user.rng, placement.tablet
    replicas = sorted(tablet.replicas, key=lambda one: one is not tablet.leader)[:rng.choice((1, 3, 3))]
    by_host = {server.host.name: server for server in run.cluster.tservers}
    servers = [by_host[one.address.host] for one in replicas if one.address.host in by_host]
    with run.claim(rng, servers, len(servers)) as claimed:
        if not servers or len(claimed) < len(replicas) or (handle := user.open(table)) is None:
            return
        with _slightly_ahead(rng, servers):
            write_to_leader(user, table, handle, placement)
            for call in rng.choices((write_some, write_one_with_commit_wait), k=rng.randint(1, 2)):
                call(user, table, handle)
                time.sleep(rng.choice((0, rng.uniform(0, 4))) * run.plan.settings.heartbeat_s)
            _take_snapshot(user, table, handle)
            if rng.random() < 0.5:
                write_to_leader(user, table, handle, placement)
            crash(run, rng, servers, cuts_power=rng.random() < 0.5)
        with changed(run, rng, servers[0]):
            start(servers[0])
            poll_replica(user, table, handle, placement, replicas[0], rng.randint(1, _POLLS_MAX))
            for server in servers[1:]:
                start(server)
            with connected(run, rng) as newcomer:       # it propagates no timestamp from before the crash
                if (reopened := newcomer.open(table)) is not None:
                    write_some(newcomer, table, reopened)
                    scan_some(newcomer, table, reopened)
        if table.snapshots:
            read_snapshot(user, table, handle, table.snapshots[-1])


def _take_snapshot(user: User, table: Table, handle: kudu.Table) -> None:
    scan_some(user, table, handle)      # from which the client learns the servers' time
    read_snapshot(user, table, handle)


@contextlib.contextmanager
def _slightly_ahead(rng: random.Random, servers: list[Server]) -> Iterator[None]:
    """The clocks are corrected when the servers are down, as they are when a machine boots."""
    hosts = [server.host for server in servers if not server.host.clock_error_s] if rng.random() < 0.5 else []
    for host in hosts:
        set_clock(host, SKEW_S_MAX)
    try:
        yield
    finally:
        for host in hosts:
            set_clock(host, 0)


def _unchanged(run: Run, rng: random.Random, server: Server) -> contextlib.nullcontext[None]:
    return contextlib.nullcontext()


def _wrong_clock(run: Run, rng: random.Random, server: Server) -> contextlib.AbstractContextManager[None]:
    return far_off(run, rng, server.host)


@contextlib.contextmanager
def _short_of_space(run: Run, rng: random.Random, server: Server) -> Iterator[None]:
    shortage = contextlib.ExitStack()
    shortage.enter_context(short_of_space(run, server.host.disks, 0))

    def free() -> None:
        with shortage:
            run.wait(run.plan.settings.heartbeat_s * rng.uniform(1, 10))

    thread = run.start_thread(run.world.own_host, free)
    yield
    thread.join()


@contextlib.contextmanager
def _short_of_descriptors(run: Run, rng: random.Random, server: Server) -> Iterator[None]:
    """From a moment of its startup on."""
    def limit() -> None:
        time.sleep(log_uniform(rng, 0.001, 1))
        with short_of_descriptors(rng, [server]):
            run.wait(run.plan.settings.heartbeat_s * rng.uniform(1, 10))

    thread = run.start_thread(run.world.own_host, limit)
    yield
    thread.join()
