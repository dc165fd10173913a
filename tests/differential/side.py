"""One of the two clusters, and the requests that can be made of it.

A request is plain data, so any subsequence of a run can be replayed. It refers to an open table, a timestamp or scan
tokens by a label that an earlier request gave them. An open table keeps its schema, and so becomes stale.
"""
import asyncio
import contextlib
import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow
from support.real_kudu import oracle
from support.servers.scan_calls import Caller, calling
from support.tablet.scanned_table import AT_SNAPSHOT, DELETED, ORDERED, new_scan
from support.waiting import wait_until

import kudu_storage.client as kudu
from differential.values import Fields
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.wire_predicates import put_predicate
from kudu_storage.errors import InternalError, KuduStorageError

TIMEOUT_MS = 30_000
CRASHED = "a server crashed"
_CRASH = "*** Aborted at"      # Kudu logs this before its process has ended
Row = tuple[Any, ...]


class Request(NamedTuple):
    """A call of one of Side's methods."""

    method: str
    arguments: Fields

    def __str__(self) -> str:
        return f"{self.method}({', '.join(f'{name}={_short(value)}' for name, value in self.arguments.items())})"


def _short(value: object) -> str:
    return re.sub("x{64,}", lambda run: f"<{len(run[0])} times x>", repr(value))


@dataclass(frozen=True)
class Failure:
    """An error. Only its code is compared."""

    code: str
    message: str = field(default="", compare=False)


class _Labels(dict):
    def __missing__(self, label: str) -> None:
        raise LookupError(f"the request that makes {label} has failed or was left out")


class Side:
    """The requests of one run. Its tables' names begin with `prefix`, so that runs can share a cluster."""

    def __init__(self, cluster: oracle.MiniCluster, prefix: str) -> None:
        self.cluster, self._prefix = cluster, prefix
        self._client = kudu.connect(cluster.master_address, admin_timeout_ms=TIMEOUT_MS)
        self.tables: dict[str, kudu.Table] = _Labels()
        self._timestamps: dict[str, int] = _Labels()
        self._tokens: dict[str, list[bytes]] = _Labels()

    def perform(self, request: Request) -> Any:
        """The outcome, which has nothing in it that is particular to this cluster."""
        outcome = _outcome_of(lambda: getattr(self, request.method)(**request.arguments))
        for server in self.cluster.servers:
            if server.process.poll() is not None or (isinstance(outcome, Failure) and _CRASH in server.log_text()):
                outcome = Failure(CRASHED, server.log_text()[-1400:])
                server.kill()
                self.cluster.start()
        return outcome

    def __enter__(self) -> Side:
        return self

    def __exit__(self, error_type: type | None, *_: object) -> None:
        with self._client as client:
            if error_type is None:
                for name in client.list_tables(self._prefix) + client.list_soft_deleted_tables(self._prefix):
                    client.delete_table(name)

    # -- tables --------------------------------------------------------------------------------------------------------
    def create(self, name: str, columns: list[Fields], key_count: int, unique: bool = True, hashes: Sequence[Row] = (),
               range_columns: Sequence[str] = (), ranges: Sequence[Fields] = (), splits: Sequence[Fields] = (),
               **options: Any) -> None:
        builder = kudu.schema_builder()
        for column in columns:
            builder.add_column(**column)
        keys = [column["name"] for column in columns[:key_count]]
        (builder.set_primary_keys if unique else builder.set_non_unique_primary_keys)(keys)
        partitioning = kudu.Partitioning().set_range_partition_columns(range_columns)
        for level in hashes:
            partitioning.add_hash_partitions(*level)
        for one in ranges:
            partitioning.add_custom_range_partition(_range_partition(**one))
        for split in splits:
            partitioning.add_range_partition_split(split)
        self._client.create_table(self._prefix + name, builder.build(), partitioning,
                                  **{"n_replicas": len(self.cluster.tservers), **options})

    def open(self, name: str, label: str) -> Fields:
        table = self.tables[label] = self._client.table(self._prefix + name)
        return self._describe(table)

    def _describe(self, table: kudu.Table) -> Fields:
        info = table.info
        return {"name": info.name.removeprefix(self._prefix), "columns": list(info.schema.columns), "owner": info.owner,
                "comment": info.comment, "replicas": info.num_replicas, "configs": info.extra_configs,
                "partitioning": info.partition_schema, "partitions": [one.partition for one in self._tablets(table)]}

    def _tablets(self, table: kudu.Table) -> list[Any]:
        locations = self._client.cluster.locations

        async def look_up() -> list[Any]:
            locations.forget(table.id)
            return list((await locations.map_of(table.info, Deadline(TIMEOUT_MS / 1000))).tablets)

        return self._client.run(look_up())

    def alter(self, table: str, steps: Sequence[Row]) -> Fields:
        """A step is the name of a method of TableAlterer and its arguments, or a field of the request and its value."""
        opened = self.tables[table]
        alterer, fields = self._client.new_table_alterer(opened), {}
        for kind, argument in steps:
            if kind in ("add_column", "alter_column"):
                spec = getattr(alterer, kind)(argument["name"])
                for setting, value in argument.items():
                    if setting == "remove_default":
                        spec.remove_default()
                    elif setting != "name":
                        getattr(spec, setting.rstrip("_"))(value)
            elif kind == "add_range_partition":
                alterer.add_custom_range_partition(_range_partition(**argument))
            elif kind == "drop_range_partition":
                alterer.drop_range_partition(**{name: value for name, value in argument.items() if name != "hashes"})
            elif kind in ("num_replicas", "new_extra_configs"):
                fields[kind] = argument
            else:
                getattr(alterer, kind)(self._prefix + argument if kind == "rename" else argument)

        def fill(request: Any) -> Sequence[int]:
            request.MergeFrom(type(request)(**fields))
            return alterer.put(request)

        before = _outcome_of(lambda: self._tablets(opened))
        altered = self._client.table_from(self._client.run(opened._alter(self._client.cluster, fill, 30)))
        self._wait_until_deleted({one.id for one in before} - {one.id for one in self._tablets(altered)})
        return self._describe(altered)

    def drop(self, name: str) -> None:
        tablets = _outcome_of(lambda: self._tablets(self._client.table(self._prefix + name)))
        self._client.delete_table(self._prefix + name)
        self._wait_until_deleted({one.id for one in tablets})

    def _wait_until_deleted(self, tablet_ids: set[str]) -> None:
        """Until then a client that knows their locations can still use the tablets, so outcomes depend on timing."""
        logs = [server.root / "wals" / one for server in self.cluster.tservers for one in tablet_ids]
        wait_until(lambda: not any(map(Path.exists, logs)), "dropped tablets to be deleted")

    def soft_delete(self, name: str) -> None:
        """Kudu's master alters the table too, and can crash if it is recalled before that is done."""
        async def until_altered() -> None:
            await self._client.cluster.catalog.until_altered(table_id, Deadline(TIMEOUT_MS / 1000))

        table_id = _outcome_of(lambda: self._client.table(self._prefix + name).id)
        self._client.soft_delete_table(self._prefix + name, 3600)
        self._client.run(until_altered())

    def recall(self, table: str, new_name: str | None = None) -> Fields:
        """With the tables afterwards, since a recall that fails may have an effect."""
        table_id, new_name = self.tables[table].id, new_name and self._prefix + new_name
        return {"error": _outcome_of(lambda: self._client.recall_table(table_id, new_name)), **self.list_tables()}

    def list_tables(self) -> Fields:
        return {kind: sorted(name.removeprefix(self._prefix) for name in listed(self._prefix)) for kind, listed in
                (("live", self._client.list_tables), ("soft-deleted", self._client.list_soft_deleted_tables))}

    # -- writes --------------------------------------------------------------------------------------------------------
    def write(self, table: str, operations: Sequence[tuple[str, Fields]]) -> Fields:
        opened, session = self.tables[table], self._client.new_session(timeout_ms=TIMEOUT_MS)
        try:
            for kind, row in operations:
                session.apply(getattr(opened, f"new_{kind}")(row))
        finally:
            with contextlib.suppress(kudu.KuduBadStatus):
                session.flush()
            errors, _ = session.get_pending_errors()
        return {"row errors": [(_short(error.failed_op()), Failure(str(error.code), error.message))
                               for error in sorted(errors, key=lambda error: (error.failed_op(), error.code))],
                "metrics": session.get_write_op_metrics()}

    def write_frame(self, table: str, kind: str, rows: Sequence[Fields]) -> Fields:
        report = self.tables[table].apply_arrow(pyarrow.Table.from_pylist(rows), kind, on_error="collect")
        return {"written": report.rows, "row errors": [Failure(type(one).__name__, str(one)) for one in report.errors]}

    # -- reads ---------------------------------------------------------------------------------------------------------
    def contents(self) -> Fields:
        """All rows of all live tables."""
        return {name: _sorted(self._client.table(self._prefix + name).scanner().read_all_tuples())
                for name in self.list_tables()["live"]}

    def rows(self, table: str) -> list[str]:
        """All rows of one table, with the columns that it has now."""
        opened = self.tables[table]
        return _sorted(self._client.open_table(opened.name, opened.id).scanner().read_all_tuples())

    def note_time(self, label: str) -> None:
        """The timestamp is after all earlier writes and before all later ones."""
        self._timestamps[label] = self._client.cluster.latest_timestamp + 1

    def scan(self, table: str, limit: int | None = None, **settings: Any) -> Any:
        scanner = self._configure(self.tables[table].scanner(), **settings)
        if limit:
            scanner.set_limit(limit)
        rows = scanner.read_all_tuples()
        if settings.get("ordered"):
            return [_short(row) for row in rows]
        return len(rows) if limit else _sorted(rows)

    def look_up(self, table: str, keys: Sequence[Fields], snapshot: str | None = None) -> list[str]:
        """One key alone and a list of keys are different requests."""
        opened, at = self.tables[table], snapshot and self._timestamps[snapshot]
        return [_short(row) for row in (opened.get(keys[0], at=at), *opened.get_many(keys, at=at))]

    def build_tokens(self, table: str, label: str, **settings: Any) -> int:
        tokens = self._configure(self.tables[table].scan_token_builder(), **settings).build()
        self._tokens[label] = [token.serialize() for token in tokens]
        return len(tokens)

    def read_tokens(self, tokens: str) -> list[list[str]]:
        return [_sorted(self._client.deserialize_token_into_scanner(token).read_all_tuples())
                for token in self._tokens[tokens]]

    def _configure(self, scan: Any, columns: Sequence[str] | None = None, predicates: Sequence[Row] = (),
                   lower: Fields | None = None, upper: Fields | None = None, read_mode: str = "latest",
                   snapshot: str | None = None, ordered: bool = False, batch_bytes: int | None = None) -> Any:
        scan.add_predicates(_predicate(scan.table, *one) for one in predicates).set_read_mode(read_mode)
        if columns is not None:
            scan.set_projected_column_names(columns)
        if lower:
            scan.add_lower_bound(lower)
        if upper:
            (getattr(scan, "add_upper_bound", None) or scan.add_exclusive_upper_bound)(upper)
        if snapshot:
            scan.set_snapshot(self._timestamps[snapshot])
        if ordered:
            scan.set_fault_tolerant()
        if batch_bytes:
            scan.set_batch_size_bytes(batch_bytes)
        return scan

    def diff_scan(self, table: str, since: str, until: str, predicates: Sequence[Row] = ()) -> list[Any]:
        """The client has no diff scans, so these RPCs go to a tablet server directly."""
        opened = self.tables[table]
        schema = opened.info.client_schema
        times = {"snap_start_timestamp": self._timestamps[since], "snap_timestamp": self._timestamps[until]}

        async def of_tablet(caller: Caller, tablet_id: str) -> Any:
            request = new_scan(tablet_id, schema, 0, read_mode=AT_SNAPSHOT, order_mode=ORDERED, **times)
            request.new_scan_request.projected_columns.add(**DELETED)
            for one in predicates:
                put_predicate(opened[one[0]].spec, _predicate(opened, *one),
                              request.new_scan_request.column_predicates.add())
            if (verdict := await caller.verdict("Scan", request)) != "OK":
                return Failure(verdict)
            return [_short(row) for row in (await caller.scan(request)).rows]

        async def of_all(tablets: list[Any]) -> list[Any]:
            async with calling(self.cluster.tservers[0].address) as caller:
                return [await of_tablet(caller, tablet.id) for tablet in tablets]

        return asyncio.run(of_all(self._tablets(opened)))

    # -- servers -------------------------------------------------------------------------------------------------------
    def restart(self, server: str, kill: bool) -> None:
        """server: "master", or "tservers" for all of them."""
        for one in [self.cluster.master] if server == "master" else self.cluster.tservers:
            one.kill() if kill else one.stop()
        self.cluster.start()
        self.cluster.wait_healthy()


def _outcome_of(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except kudu.KuduBadStatus as error:
        return Failure(error.status, str(error))
    except InternalError:       # a bug in the client, which both sides would share
        raise
    except (KuduStorageError, LookupError, TypeError, ValueError, OverflowError) as error:     # from the client
        return Failure(type(error).__name__, str(error))


def _sorted(rows: Sequence[Row]) -> list[str]:
    """As text, which tells -0.0 from 0.0."""
    return sorted(map(_short, rows))


def _predicate(table: kudu.Table, column: str, comparison: str, *operands: Any) -> Any:
    if comparison in ("in_list", "is_null", "is_not_null"):
        return getattr(table[column], comparison)(*operands)
    return getattr(operator, comparison)(table[column], *operands)


def _range_partition(hashes: Sequence[Row] = (), **bounds: Any) -> kudu.RangePartition:
    partition = kudu.RangePartition(**bounds)
    for level in hashes:
        partition.add_hash_partitions(*level)
    return partition
