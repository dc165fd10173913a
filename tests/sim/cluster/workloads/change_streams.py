"""A consumer of a change stream that is killed at any event. At each checkpoint it must hold that snapshot."""
import random
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from support.models.mirror import Mirror

import kudu_storage.client as kudu
from kudu_storage.changes import Checkpoint, Deleted, RangeAdded, RangeDropped, SchemaChanged, Upserted
from kudu_storage.errors import CheckpointExpired, ClusterError, HistoryDiverged
from sim.cluster.model.rows import Read
from sim.cluster.model.tables import RANGE_WIDTH, Snapshot, Table
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads import ddl
from sim.cluster.workloads.excuses import Call, clocks_were_right, may_have_expired
from sim.cluster.workloads.reading import check_rows, read_snapshot, taken_s
from sim.cluster.workloads.users import User, connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note, now

_STREAMS_MAX = 5
_EVENTS_MAX = 14        # of one stream
_EVENTS = (Upserted, Deleted, SchemaChanged, RangeAdded, RangeDropped, Checkpoint)


@workload(weight=2)
def follow_changes(run: Run, rng: random.Random) -> None:
    """It also writes and alters the table, both between its streams and between their events."""
    mirrors: dict[str, Mirror] = defaultdict(Mirror)
    with connected(run, rng) as user, connected(run, rng) as consumer:
        for table, handle in islice(user.rounds(needs_ranges=rng.random() < 0.5), _STREAMS_MAX):
            write_some(user, table, handle)
            if rng.random() < 0.5:
                ddl.alter_somehow(user, table, handle)
            if (own := consumer.open(table)) is None:
                continue
            mirror = mirrors[table.id]
            oldest_s = now() if mirror.checkpoint is None else taken_s(Checkpoint(mirror.checkpoint).timestamp)
            try:
                with consumer.call("a change stream", table).judged() as call, _restarted_if_unsafe(run, mirror):
                    _consume(user, table, own, mirror, call)
            except HistoryDiverged as error:        # no fault loses a committed operation
                raise Violation(f"a change stream reports lost writes\n{table}: {error}") from None
            except CheckpointExpired as error:
                if not may_have_expired(run, oldest_s):
                    raise Violation(f"a checkpoint expires within the history\n{table}: {error}") from None
                run.counts["checkpoints that expired"] += 1
                mirror.checkpoint = None


@contextmanager
def _restarted_if_unsafe(run: Run, mirror: Mirror) -> Iterator[None]:
    """After the newest column is dropped, a stream refuses to scan Apache Kudu, or gets garbage if it has begun."""
    try:
        yield
    except ClusterError as error:
        if not run.kudu_hosts or not re.search("newest column|Corruption: .* IS_DELETED NOT NULL", str(error)):
            raise
        run.counts["streams that met a dropped column on Kudu"] += 1
        mirror.checkpoint = None


def _consume(user: User, table: Table, handle: kudu.Table, mirror: Mirror, call: Call) -> None:
    rng, run = user.rng, user.run
    dropped = {number for number in table.writable_ranges
               if table.has_ranges and ("range", number) not in table.possible}
    # It stops before an event of this kind, right after it, or at the next checkpoint.
    kind, moment, has_come = rng.choice(_EVENTS), rng.choice(("before", "after", "checkpoint", "any")), False
    with handle.changes(mirror.checkpoint, follow=rng.random() < 0.7, timeout=call.draw_timeout_s(rng),
                        poll_interval=rng.choice((0.1, 0.5, 3))) as stream:
        for event in islice(stream, rng.randint(1, _EVENTS_MAX) if moment == "any" else _EVENTS_MAX):
            has_come |= isinstance(event, kind)
            if has_come and moment == "before":
                return
            stored = mirror.checkpoint and Checkpoint(mirror.checkpoint).timestamp
            mirror.apply(event)
            run.counts[f"stream events: {type(event).__name__}"] += 1
            if isinstance(event, Checkpoint):
                note(f"{table} has a checkpoint at {event.timestamp}")
                _check(user, table, mirror, event, dropped if event.timestamp != stored else set())
            if has_come and (moment == "after" or (moment == "checkpoint" and isinstance(event, Checkpoint))):
                run.counts[f"streams that stop after {kind.__name__}"] += 1
                return
            if run.is_calm:
                return
            if table.is_live and rng.random() < 0.35 and (current := user.open(table)) is not None:
                write_some(user, table, current)
                if rng.random() < 0.2:
                    ddl.alter_somehow(user, table, current)
                elif rng.random() < 0.05:
                    ddl.change_table(user, table, current, ddl.drop)


def _check(user: User, table: Table, mirror: Mirror, checkpoint: Checkpoint, dropped: set[int]) -> None:
    """dropped: the ranges that were gone before the round's tablets were listed."""
    rows, run = mirror.rows(), user.run
    if stale := [row[0] for row in rows if row[0] // RANGE_WIDTH in dropped]:
        raise Violation(f"a change stream keeps the rows of a dropped range\n{table}: {stale}")
    if not clocks_were_right(run):
        return
    # A server whose clock is behind can write below the checkpoint into a range that is added after it.
    is_exact = not (run.world.clock_error_s_max and table.has_ranges)
    ranges = {row[0] // RANGE_WIDTH for row in rows}
    read = Read("change stream", table.rows.before(checkpoint.timestamp), snapshot=checkpoint.timestamp,
                covers=lambda key: is_exact or key // RANGE_WIDTH in ranges)
    check_rows(user, table, read, mirror.schema.names, rows)
    if is_exact and user.rng.random() < 0.5 and (handle := user.open(table)) is not None:
        values = {row[0]: row[1] for row in rows}
        read_snapshot(user, table, handle, Snapshot(checkpoint.timestamp, values, taken_s(checkpoint.timestamp)))
