"""Programs with bugs. Each of their requests must be rejected with the right code, and must change nothing."""
import contextlib
import random
from collections.abc import Callable
from typing import Any

import kudu_storage.client as kudu
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.statuses import ALREADY_PRESENT, INVALID_ARGUMENT, NOT_FOUND, NOT_SUPPORTED
from sim.cluster.model.tables import Table
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads import raw_rpcs
from sim.cluster.workloads.ddl import change_table, refused
from sim.cluster.workloads.reading import scan_some
from sim.cluster.workloads.users import User, connected, range_bounds, table_schema
from sim.cluster.workloads.writing import BLOB_BYTES_MAX, write_some

_PER_ROUND = 5
_UNUSED_KEY = 10**9
_INT64, _STRING, _DOUBLE = 7, 8, 11     # kudu.DataType
_KEY = {"name": "key", "type": _INT64, "is_key": True}
_VALUE = {"name": "value", "type": _INT64}


@workload(weight=2)
def make_mistakes(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            write_some(user, table, handle)
            _create_wrongly(user)
            change_table(user, table, handle, _alter_wrongly)
            with user.call("finding tablets", table).judged():
                _read_and_write_wrongly(user, table, handle)
            scan_some(user, table, handle)


def _some(user: User, mistakes: dict[str, Any]) -> list[tuple[str, Any]]:
    return user.rng.sample(list(mistakes.items()), _PER_ROUND)


# -- DDL ---------------------------------------------------------------------------------------------------------------
def _by_key(*ranges: tuple[int, int], splits: tuple[int, ...] = ()) -> kudu.Partitioning:
    partitioning = kudu.Partitioning().set_range_partition_columns("key")
    for lower, upper in ranges:
        partitioning.add_range_partition({"key": lower}, {"key": upper})
    for key in splits:
        partitioning.add_range_partition_split({"key": key})
    return partitioning


# Arguments of create_table().
_WRONG_TABLES: dict[str, Callable[[], dict[str, Any]]] = {
    "an empty name": lambda: {"table_name": ""},
    "a long name": lambda: {"table_name": "x" * 300},
    "a NUL in its comment": lambda: {"comment": "\0"},
    "an empty owner": lambda: {"owner": ""},
    "an even replication factor": lambda: {"n_replicas": 2},
    "no replicas": lambda: {"n_replicas": 0},
    "more replicas than servers": lambda: {"n_replicas": 7},
    "more replicas than allowed": lambda: {"n_replicas": 9},
    "an unknown property": lambda: {"extra_configs": {"kudu.table.unknown": "1"}},
    "a range policy without a time column": lambda: {"extra_configs": {"kudu_storage.ranges.unit": "day"}},
    "a key as its version column": lambda: {"extra_configs": {"kudu_storage.version_column": "key"}},
    "one bucket": lambda: {"partitioning": _by_key().add_hash_partitions("key", 1)},
    "too many replicas of tablets": lambda: {"partitioning": _by_key().add_hash_partitions("key", 200)},
    "too many tablets": lambda: {"partitioning": _by_key().add_hash_partitions("key", 20_000), "n_replicas": 1},
    "a hashed value": lambda: {"partitioning": _by_key().add_hash_partitions("value", 2)},
    "a key that is hashed twice": lambda: {
        "partitioning": _by_key().add_hash_partitions("key", 2).add_hash_partitions("key", 3)},
    "a misspelled hash column": lambda: {"partitioning": _by_key().add_hash_partitions("kye", 2)},
    "a repeated range column": lambda: {"partitioning": _by_key().set_range_partition_columns(["key", "key"])},
    "overlapping ranges": lambda: {"partitioning": _by_key((0, 5), (4, 9))},
    "an empty range": lambda: {"partitioning": _by_key((5, 5))},
    "a repeated split": lambda: {"partitioning": _by_key(splits=(1, 1))},
    "a split outside its ranges": lambda: {"partitioning": _by_key((0, 5), splits=(7,))},
    "a split at a bound": lambda: {"partitioning": _by_key((0, 5), splits=(0,))},
    "a split by a value": lambda: {"partitioning": _by_key().add_range_partition_split({"value": 1})}}
# Codes and columns, for what our client rejects by itself and others do not.
_WRONG_SCHEMAS: dict[str, tuple[int, list[dict[str, Any]]]] = {
    "no key": (INVALID_ARGUMENT, [_VALUE]),
    "a key after a value": (INVALID_ARGUMENT, [_VALUE, _KEY]),
    "a nullable key": (INVALID_ARGUMENT, [{**_KEY, "is_nullable": True}]),
    "a DOUBLE key": (INVALID_ARGUMENT, [{**_KEY, "type": _DOUBLE}]),
    "a repeated column": (INVALID_ARGUMENT, [_KEY, _VALUE, _VALUE]),
    "a nameless column": (INVALID_ARGUMENT, [_KEY, {**_VALUE, "name": ""}]),
    "a reserved name": (INVALID_ARGUMENT, [_KEY, {**_VALUE, "name": "auto_incrementing_id"}]),
    "column IDs": (INVALID_ARGUMENT, [{**_KEY, "id": 1}]),
    "too many columns": (INVALID_ARGUMENT, [_KEY, *({**_VALUE, "name": f"c{number}"} for number in range(300))]),
    "only a write default": (INVALID_ARGUMENT, [_KEY, {**_VALUE, "write_default_value": bytes(8)}]),
    "an auto-incrementing value": (INVALID_ARGUMENT, [_KEY, {**_VALUE, "is_auto_incrementing": True}]),
    "an unfit encoding": (NOT_SUPPORTED, [_KEY, {**_VALUE, "encoding": "DICT_ENCODING"}])}


def _create_wrongly(user: User) -> None:
    client, masters = user.client, user.client.cluster.masters

    async def create(columns: list[dict[str, Any]]) -> None:
        await masters.call("CreateTable", masters.request("CreateTable", name="wrong", schema={"columns": columns}),
                           Deadline(30))

    for what, arguments in _some(user, _WRONG_TABLES):
        with user.call("creating a wrong table").judged(), refused(INVALID_ARGUMENT, what):
            client.create_table(**{"table_name": "wrong", "schema": table_schema(), "partitioning": _by_key(),
                                   **arguments()})
    for what, (code, columns) in _some(user, _WRONG_SCHEMAS):
        with user.call("creating a wrong table").judged(), refused(code, what):
            client.run(create(columns))


def _alter_wrongly(user: User, table: Table, handle: kudu.Table) -> None:
    """Each request also has a step that is valid, which the check of the definition must not find afterwards."""
    if sorted(handle.schema.names) != table.certainly("column"):        # range bounds would be rejected for that
        return
    lower, upper = range_bounds(next(iter(table.certainly("range")), 0))
    mistakes: dict[str, tuple[int, Callable[[Any], object]]] = {
        "drops a key": (INVALID_ARGUMENT, lambda alterer: alterer.drop_column("key")),
        "drops a missing column": (NOT_FOUND, lambda alterer: alterer.drop_column("missing")),
        "adds a column again": (ALREADY_PRESENT, lambda alterer: alterer.add_column("value", kudu.int64)),
        "takes a column's name": (ALREADY_PRESENT, lambda alterer: alterer.alter_column("blob", "value")),
        "lacks a default": (INVALID_ARGUMENT, lambda alterer: alterer.add_column("new", kudu.int64, nullable=False)),
        "has an unfit encoding": (NOT_SUPPORTED, lambda alterer: alterer.alter_column("value").encoding("dict")),
        "has an empty name": (INVALID_ARGUMENT, lambda alterer: alterer.rename("")),
        "overlaps a range": (INVALID_ARGUMENT, lambda alterer: alterer.add_range_partition(lower, None)),
        "drops half a range": (INVALID_ARGUMENT, lambda alterer: alterer.drop_range_partition(lower, None)),
        "adds a range again": (ALREADY_PRESENT, lambda alterer: alterer.add_range_partition(
            *(lower, upper) * table.has_ranges))}
    for what, (code, add_step) in _some(user, mistakes):
        alterer = user.client.new_table_alterer(handle)
        alterer.add_column("valid", kudu.int64)
        add_step(alterer)
        with user.call("a wrong alteration").judged(), refused(code, what):
            alterer.alter()
    with user.call("recalling a live table").judged(), refused(NOT_FOUND, table.name):
        user.client.recall_table(table.id)


# -- rows --------------------------------------------------------------------------------------------------------------
# Fields of a NewScanRequestPB.
_WRONG_SCANS: dict[str, dict[str, Any]] = {
    "an order without a snapshot": {"order_mode": "ORDERED"},
    "a start timestamp without an order": {"snap_start_timestamp": 1},
    "an ancient snapshot": {"read_mode": "READ_AT_SNAPSHOT", "snap_timestamp": 1, "order_mode": "ORDERED",
                            "snap_start_timestamp": 2},
    "a snapshot in the future": {"read_mode": "READ_AT_SNAPSHOT", "snap_timestamp": 2**64 - 2},
    "two row formats": {"row_format_flags": 3},
    "a short bound": {"start_primary_key": b"1"},
    "a missing column": {"projected_columns": [{**_VALUE, "name": "missing"}]},
    "a column of another type": {"projected_columns": [{**_VALUE, "type": _STRING}]},
    "a repeated column": {"projected_columns": [_VALUE, _VALUE]},
    "a column ID": {"projected_columns": [{**_VALUE, "id": 1}]},
    "a predicate on a missing column": {"column_predicates": [{"column": "missing", "is_null": {}}]},
    "a predicate of another type": {"column_predicates": [{"column": "key", "equality": {"value": b"1"}}]},
    "a range without bounds": {"column_predicates": [{"column": "key", "range": {}}]},
    "an empty Bloom filter": {"column_predicates": [{"column": "key", "in_bloom_filter": {"bloom_filters": [{}]}}]}}
# Changes of a WriteRequestPB that upserts one row.
_WRONG_WRITES: dict[str, Callable[[Any], object]] = {
    "a missing column": lambda request: setattr(request.schema.columns[1], "name", "missing"),
    "a column of another type": lambda request: setattr(request.schema.columns[1], "type", _DOUBLE),
    "column IDs": lambda request: [setattr(column, "id", at) for at, column in enumerate(request.schema.columns)],
    "a repeated column": lambda request: request.schema.columns.add(**_VALUE),
    "a truncated row": lambda request: setattr(request.row_operations, "rows", request.row_operations.rows[:-1]),
    "an unknown operation": lambda request: setattr(request.row_operations, "rows",
                                                    b"\x63" + request.row_operations.rows[1:]),
    "a transaction": lambda request: setattr(request, "txn_id", 1)}


def _read_and_write_wrongly(user: User, table: Table, handle: kudu.Table) -> None:
    """A row that is written in spite of its error has a value that the model does not know."""
    tablet, holds = user.rng.choice(user.tablets(handle))
    for what, fields in _some(user, _WRONG_SCANS):
        with contextlib.suppress(raw_rpcs.Unserved):
            raw_rpcs.scan_replica(handle, tablet, user.rng.choice(tablet.replicas), [], **fields)
            raise Violation(f"a scan with {what} succeeds")
    row = {"key": next(filter(holds, table.writable_keys()), _UNUSED_KEY), "value": -1}
    for what, spoil in _some(user, _WRONG_WRITES):
        spoil(request := raw_rpcs.write_request(handle, tablet, [handle.new_upsert(row)]))
        with contextlib.suppress(raw_rpcs.Unserved):
            raw_rpcs.call(handle, tablet.leader or tablet.replicas[0], "Write", request)
            raise Violation(f"a write with {what} succeeds")
    if table.has_ranges and row["key"] == _UNUSED_KEY:      # no range covers it
        return
    session = user.client.new_session(timeout_ms=30_000)
    session.apply(handle.new_upsert({**row, "blob": bytes(BLOB_BYTES_MAX + 1)}))
    with contextlib.suppress(kudu.KuduBadStatus):
        session.flush()
        raise Violation("a write with a cell that is too large succeeds")
    for error in session.get_pending_errors()[0]:
        if (error.code, "too large" in error.message) != (INVALID_ARGUMENT, True):
            user.call("a write with a cell that is too large", table, handle).judge(error.code, error.message)
