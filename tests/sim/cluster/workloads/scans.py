"""Programs that mostly read. Most write too, because a read promises most about its own client's writes."""
import contextlib
import random

import kudu_storage.client as kudu
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, LATEST, YOUR_WRITES
from kudu_storage.client.cluster.tablets import TabletServer
from sim.cluster.model.rows import Read
from sim.cluster.model.tables import Table
from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads.excuses import clocks_were_right
from sim.cluster.workloads.raw_rpcs import Unserved, scan_replica
from sim.cluster.workloads.reading import (
    check_rows,
    look_up_some,
    look_up_written,
    read_snapshot,
    scan_some,
    scan_with_tokens,
)
from sim.cluster.workloads.users import Placement, User, connected
from sim.cluster.workloads.writing import write_some

_ORDERED = 2        # kudu.OrderMode
_POLLS_MAX = 40
_ROWS_MIN = 20
_FILLING_WRITES_MAX = 5
_COLUMNS = ["key", "value"]


@workload(weight=3)
def scan_rows(run: Run, rng: random.Random) -> None:
    is_slow = rng.random() < 0.8
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            write_some(user, table, handle)
            for _ in range(_FILLING_WRITES_MAX):        # so that a scan takes several RPCs
                if sum(map(table.rows.is_present, table.rows.keys())) < _ROWS_MIN:
                    write_some(user, table, handle, "manual")
            scan_some(user, table, handle, is_slow=is_slow)
            look_up_some(user, table, handle)


@workload(weight=2)
def only_look_up(run: Run, rng: random.Random) -> None:
    """No write or scan of its own tells this client of a new leader. Another one writes before each round."""
    with connected(run, rng) as reader, connected(run, rng) as writer:
        for table, handle in writer.rounds():
            if (opened := reader.open(table)) is not None and (keys := list(write_some(writer, table, handle))):
                look_up_written(reader, table, opened, rng.choice((keys, keys[-1:])))


@workload()
def scan_tokens(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user, connected(run, rng) as worker:
        for table, handle in user.rounds():
            write_some(user, table, handle)
            scan_with_tokens(user, table, handle, worker.client)


@workload(weight=2)
def back_up_snapshots(run: Run, rng: random.Random) -> None:
    """Takes snapshots, reads old ones again, and reads the differences between them."""
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            if write_some(user, table, handle):
                read_snapshot(user, table, handle)
            if table.snapshots:
                read_snapshot(user, table, handle, rng.choice(table.snapshots))
            if len(table.snapshots) > 1 and clocks_were_right(run):
                with user.call("finding tablets", table).judged():
                    _scan_diff(user, table, handle)


def _scan_diff(user: User, table: Table, handle: kudu.Table) -> None:
    start, end = sorted(user.rng.sample(table.snapshots, 2), key=lambda snapshot: snapshot.timestamp)
    for tablet, holds in user.tablets(handle):
        server = user.rng.choice(tablet.replicas)
        if server.address.host in user.run.kudu_hosts:
            continue        # It returns garbage or crashes after the newest column was dropped (docs/differences.md).
        with contextlib.suppress(Unserved):
            rows = scan_replica(handle, tablet, server, _COLUMNS, read_mode=AT_SNAPSHOT, order_mode=_ORDERED,
                                snap_start_timestamp=start.timestamp, snap_timestamp=end.timestamp)
            table.check_diff(start, end, holds, rows)
            user.run.counts["calls: a diff scan"] += 1


@workload(weight=2)
def poll_replicas(run: Run, rng: random.Random) -> None:
    """A replica's latest rows never go back behind what it has acknowledged or returned, not even after a restart."""
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            with user.call("finding tablets", table).judged():
                _write_and_poll(user, table, handle, rng.choice(user.tablets(handle)))


def _write_and_poll(user: User, table: Table, handle: kudu.Table, placement: Placement) -> None:
    leader = write_to_leader(user, table, handle, placement)
    for server in sorted(placement.tablet.replicas, key=lambda server: server.uuid != leader):
        poll_replica(user, table, handle, placement, server, _POLLS_MAX)


def write_to_leader(user: User, table: Table, handle: kudu.Table, placement: Placement) -> str | None:
    """Returns the UUID of the server that has acknowledged the write, and must show it from now on."""
    tablet, holds = placement
    acknowledged = write_some(user, table, handle, "frame")     # which takes one RPC for each tablet
    leader = user.client.cluster.propagation.holders.get(tablet.id, (None,))[0]
    if leader is not None:
        table.served[leader].lift({key: rank for key, rank in acknowledged.items() if holds(key)})
    return leader


def poll_replica(user: User, table: Table, handle: kudu.Table, placement: Placement, server: TabletServer,
                 polls_max: int) -> None:
    """It keeps asking a server that is down, and so is among the first that the server serves again."""
    run, served = user.run, table.served[server.uuid]
    for _ in range(polls_max):
        with contextlib.suppress(Unserved):
            for mode in user.rng.sample((LATEST, YOUR_WRITES), 2) if clocks_were_right(run) else (LATEST,):
                read = Read("scan of one replica", dict(served), placement.holds)
                rows = scan_replica(handle, placement.tablet, server, _COLUMNS, read_mode=mode)
                served.lift(check_rows(user, table, read, _COLUMNS, rows))
                run.counts["calls: a scan of one replica"] += 1
            return
        if not table.is_live or not run.wait(run.plan.settings.heartbeat_s):
            return
