"""A user's program: a client whose calls are recorded in the model, and checked against it."""
import contextlib
import random
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

import kudu_storage.client as kudu
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tablets import Tablet, TabletMap
from kudu_storage.client.open_table import OpenTable
from kudu_storage.table.partition_pruner import Pruner
from sim.cluster.model.rows import Floors
from sim.cluster.model.tables import ID_COLUMN, RANGE_WIDTH, Table
from sim.cluster.run import Run
from sim.cluster.workloads.excuses import Call
from sim.cluster.world import note

SURVIVORS_MAX = 2
_ROUNDS_MAX = 12


class Promises:
    """What one client has written to a table and read from it."""

    def __init__(self) -> None:
        self.written, self.read = Floors(), Floors()


class User:
    """Attributes:
        is_strict: The cluster has healed, so that every call must succeed.
    """

    def __init__(self, run: Run, rng: random.Random, client: kudu.Client, *, is_strict: bool = False) -> None:
        self.run, self.rng, self.client, self.is_strict = run, rng, client, is_strict
        self.host = next(host for host in run.world.hosts if host.name == socket.gethostname())
        self.promises: dict[str, Promises] = defaultdict(Promises)
        self.table: Table | None = None
        self._handles: dict[str, kudu.Table] = {}

    def call(self, what: str, table: Table | None = None, handle: OpenTable | None = None, **more: float) -> Call:
        return Call(self.run, what, is_strict=self.is_strict, table=table,
                    columns=handle.schema.names if handle is not None else (), **more)

    def open(self, table: Table) -> kudu.Table | None:
        """Like most programs, it keeps a handle for a while after the table was altered."""
        handle = self._handles.get(table.id)
        is_current = handle is not None and (handle.name, sorted(handle.schema.names)) == (
            table.name, table.certainly("column"))
        if handle is None or (not is_current and (self.is_strict or self.rng.random() < 0.6)):
            with self.call("opening a table", table).judged():
                handle = self._handles[table.id] = self.client.open_table(table.name, table.id)
        return handle

    def create_table(self, name: str | None = None, *, has_ids: bool = False, needs_ranges: bool = False,
                     is_replicated: bool = False) -> Table | None:
        rng, name = self.rng, name or f"table{next(self.run.model.numbers)}"
        ranges = [] if has_ids else list(range(2 if needs_ranges else rng.choice((0, 0, 1, 2))))
        partitioning = kudu.Partitioning().set_range_partition_columns("key")
        if not has_ids and rng.random() < (0.2 if ranges else 0.6):
            partitioning.add_hash_partitions("key", 2)
        for number in ranges:
            partitioning.add_range_partition(*range_bounds(number))
        replica_count = 3 if is_replicated or self.run.plan.settings.loses_data else rng.choice((1, 3, 3, 3))
        self.run.ddl_begins.set()
        with self.call("creating a table").judged():
            self.client.create_table(name, table_schema(has_ids=has_ids), partitioning, n_replicas=replica_count)
            columns = ["key", "value", "blob", *[ID_COLUMN] * has_ids]
            table = Table(self.client.table(name).id, name, columns, ranges)
            note(f"created {name} ({table.id}): {replica_count} replicas, ranges {ranges}")
            self.run.model.tables.append(table)
            return table
        return None

    def choose_table(self, *, has_ids: bool = False, needs_ranges: bool = False) -> Table | None:
        """The table that it used last, while that is live. Else another program's table, or now and then a new one."""
        if self.table is None or not self.table.is_live:
            tables = [table for table in self.run.model.live_tables() if table.has_ids == has_ids]
            tables = [table for table in tables if table.has_ranges or not needs_ranges]
            if len(tables) > 1 or (tables and self.rng.random() < 0.8):
                self.table = self.rng.choice(tables)
            else:
                self.table = self.create_table(has_ids=has_ids, needs_ranges=needs_ranges)
        return self.table

    def rounds(self, **wanted: bool) -> Iterator[tuple[Table, kudu.Table]]:
        """Yields a table and its handle for each round of work, and pauses between the rounds."""
        rounds_max = self.rng.randint(2, _ROUNDS_MAX)
        pause_s = self.run.plan.duration_s / rounds_max * self.rng.choice((0.02, 0.5, 1, 2))
        for _ in range(rounds_max):
            if (table := self.choose_table(**wanted)) and (handle := self.open(table)) is not None:
                yield table, handle
            if not self.run.wait(self.rng.uniform(0, pause_s)):
                return

    def tablets(self, handle: kudu.Table) -> list[Placement]:
        """As the masters tell them now. Raises ClusterError."""
        async def look_up(cluster: Cluster) -> TabletMap:
            deadline = Deadline(30)
            return await cluster.locations.map_of(handle.info, deadline, newer_than=deadline.began_at)

        def holds(tablet: Tablet) -> Callable[[int], bool]:
            return lambda key: Pruner(found.partition_schema, [handle[0] == key]).may_match(tablet.partition)

        found = self.client.run(look_up(self.client.cluster))     # It knows the hash schemas of newer ranges.
        return [Placement(tablet, holds(tablet)) for tablet in found.tablets]


class Placement(NamedTuple):
    """holds: whether a key belongs to the tablet."""

    tablet: Tablet
    holds: Callable[[int], bool]


@contextlib.contextmanager
def connected(run: Run, rng: random.Random) -> Iterator[User]:
    """Tries until it has connected. The first few clients stay open, for the check that they still work at the end."""
    while True:
        with Call(run, "connecting", is_strict=False).judged():
            client = run.connect()
            break
        time.sleep(run.plan.settings.heartbeat_s)
    user = User(run, rng, client)
    is_survivor = len(run.survivors) < SURVIVORS_MAX
    if is_survivor:
        run.survivors.append(user)
    yield user
    if not is_survivor:
        client.close()


def table_schema(*, has_ids: bool = False) -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("key", kudu.int64, nullable=False, primary_key=not has_ids, non_unique_primary_key=has_ids)
    builder.add_column("value", kudu.int64, nullable=False)
    builder.add_column("blob", kudu.binary)
    return builder.build()


def range_bounds(number: int) -> tuple[dict[str, int], dict[str, int]]:
    return {"key": number * RANGE_WIDTH}, {"key": (number + 1) * RANGE_WIDTH}
