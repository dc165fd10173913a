"""What makes a node's table behave as a shared tablet: it follows alterations, and has a tablet's errors.

- A tablet refuses the requests of a table that was altered since, which then learns of that from the master
  (client/cluster/following.py). After a swap it follows its name.
- A read is repeated if the table has changed during it. The rows of a write that no tablet has taken are written again,
  under their columns' present names.
"""
import contextlib
import weakref
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NoReturn, Self

from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.direct_calls import complete
from kudu_storage.client.cluster.following import current_table, moved_names
from kudu_storage.client.cluster.tables import Binding, TableInfo
from kudu_storage.client.direct_writes import DirectWrite
from kudu_storage.client.open_table import MAY_BE_OUTDATED, Column, ConnectedTable
from kudu_storage.common.arguments import bounded, seconds
from kudu_storage.common.protos import pb
from kudu_storage.common.times import Duration
from kudu_storage.errors import ClusterError, InvalidArgument, RowInvalid, WrongType
from kudu_storage.rpc.connection import Reply
from kudu_storage.schema.declarations import recorded
from kudu_storage.schema.row_codec import RowOp, given_operations
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.conditions import EVERY_ROW, column_position, values_of
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.predicates import require_same_cells
from kudu_storage.table.row_writes import Outcomes, RowRequest, with_its_key

NO_LIMIT_S: Final = 30 * 24 * 3600.0        # An RPC's header has its timeout in 32 bits of milliseconds.
_ASK_S: Final = 30.0


class Following(ConnectedTable):
    """What the blocking and the asyncio table share. Any thread may replace `info`."""

    client: Any     # The node's, or a plain client if the table was unpickled.
    _takes_plain_rows = True
    _former_names: Mapping[str, str] = frozendict()
    _moved_names: frozenset[str] = frozenset()

    def _bound(self, info: TableInfo, name: str | None = None) -> TableInfo:
        name = name or (info.name if info.binding is None else info.binding.name)
        return info.bound(Binding(name, weakref.WeakMethod(self._follow)))

    def _follow(self, found: TableInfo) -> None:
        if found == (before := self.info):
            return
        names = {column.id: column.name for column in found.schema} if found.id == before.id else {}
        renamed = {column.name: names[column.id] for column in before.schema if column.id in names}
        former = {name: renamed.get(later, later) for name, later in self._former_names.items()} | renamed
        self._former_names = {name: now for name, now in former.items() if found.schema.find(name) is None}
        self._moved_names |= moved_names(before, found)
        self.info = found.bound(before.binding)

    _take_comments = _follow        # type: ignore[assignment]

    def _as_altered(self, info: TableInfo, new_name: str | None = None) -> Self:
        self._follow(info)
        if new_name is not None:
            self.info = self._bound(self.info, new_name)
        return self

    async def _catch_up(self, cluster: Cluster) -> None:
        """Without masters, the table stays as it is. Its next request fails if that matters."""
        await current_table(cluster, self.info, Deadline(_ASK_S), may_be_outdated=True)

    async def _has_changed_since(self, cluster: Cluster, info: TableInfo) -> bool:
        if self.info is info:
            with contextlib.suppress(ClusterError):
                await current_table(cluster, info, Deadline(_ASK_S), may_be_outdated=self.consistency == "local")
        return self.info is not info

    def _present_name(self, name: str) -> str:
        return self._former_names.get(name, name)

    # -- alterations, which name the table by its ID -------------------------------------------------------------------
    async def _require_current(self, cluster: Cluster, timeout: Duration | None) -> None:
        await current_table(cluster, self.info, Deadline(self._seconds(timeout, "an alteration")))

    async def _alter(self, cluster: Cluster, fill: Callable[[pb.AlterTableRequestPB], Sequence[int]],
                     timeout: Duration | None) -> TableInfo:
        await self._require_current(cluster, timeout)
        return await super()._alter(cluster, fill, timeout)

    async def _add_missing_columns(self, cluster: Cluster, columns: Columns, timeout: Duration | None) -> TableInfo:
        await self._require_current(cluster, timeout)
        return await super()._add_missing_columns(cluster, columns, timeout)

    async def _add_enum_records(self, cluster: Cluster, classes: Sequence[type], timeout_s: float) -> None:
        await self._require_current(cluster, timeout_s)
        await super()._add_enum_records(cluster, classes, timeout_s)

    # -- a tablet's ways -----------------------------------------------------------------------------------------------
    def _seconds(self, timeout: Duration | None, what: str) -> float:
        return NO_LIMIT_S if (timeout_s := seconds(timeout)) is None else timeout_s

    def _limit(self, limit: int) -> int:
        return bounded(limit, "a limit of rows")

    def _column(self, name: str, error: Callable[[str], Exception]) -> ColumnSchema:
        schema = self.info.schema
        return schema.columns[column_position(schema, name)]

    def __getitem__(self, key: str | int) -> Column:
        if not isinstance(key, str):
            bounded(key, "a column index", 0, len(self.info.schema) - 1)
        return super().__getitem__(key)

    def __len__(self) -> NoReturn:
        raise WrongType("a table has no len()", advice="count(), or len(table.schema)")

    def __bool__(self) -> bool:
        return True

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        info = self.info
        return with_its_key(WriteOperation(kind, info.client_schema, record, expect, info.id))

    def _direct_write(self, cluster: Cluster, operations: RowRequest, timeout_s: float,
                      is_given_up: Callable[[], bool] | None = None) -> DirectWrite:
        return _FollowingWrite(self, cluster, operations, timeout_s, is_given_up)


def _as_of_a_tablet(outcomes: Outcomes) -> Outcomes:
    """Only the leader knows the limit of a cell, which is one of its flags."""
    return {position: InvalidArgument(str(outcome), advice='flags={"max_cell_size_bytes": ...} on all nodes')
            if isinstance(outcome, RowInvalid) and "too large" in outcome.reason else outcome
            for position, outcome in outcomes.items()}


class _FollowingWrite(DirectWrite):
    def __init__(self, table: Following, cluster: Cluster, operations: RowRequest, timeout_s: float,
                 is_given_up: Callable[[], bool] | None) -> None:
        info, schema = table.info, operations.schema
        self._following, self._cluster = table, cluster
        self._is_current = schema is info.client_schema or (schema.equals(info.client_schema) and all(
            recorded(now).enums or not recorded(then).enums for then, now in zip(schema, info.schema, strict=True)))
        if not self._is_current and EVERY_ROW in operations.conditions:     # A statement keeps its columns.
            self._is_current, info = True, replace(info, schema=schema, binding=Binding(table._opened_as))
        super().__init__(cluster.writer, info, operations, timeout_s, is_given_up)

    def send(self) -> Any:
        return super().send() if self._is_current else None

    def result_of(self, reply: Reply) -> Outcomes | None:
        return (outcomes := super().result_of(reply)) and _as_of_a_tablet(outcomes)

    async def run(self) -> Outcomes:
        operations, table = self._operations, self._following
        outcomes: Outcomes = {}
        positions = list(range(operations.batch.count))
        if self._is_current:
            try:
                outcomes = _as_of_a_tablet(await super().run())
            except ClusterError as error:
                outcomes = dict.fromkeys([0] if operations.is_atomic else positions, error)
            lost = sorted(position for position, outcome in outcomes.items()
                          if isinstance(outcome, ClusterError) and isinstance(outcome, MAY_BE_OUTDATED))
            if not lost or EVERY_ROW in operations.conditions \
                    or not await table._has_changed_since(self._cluster, self._table):
                return outcomes
            positions = positions if operations.is_atomic else lost
        again, kept, refused = self._translated(positions)
        if operations.is_atomic and refused:
            return {0: refused[min(refused)]}
        later = await complete(table._direct_write(self._cluster, again, self._timeout_s, self._is_given_up)) \
            if kept else {}
        for position in positions:
            outcomes.pop(position, None)
        return outcomes | refused | {kept[number]: outcome for number, outcome in later.items()}

    def _translated(self, positions: Sequence[int]) -> tuple[RowRequest, list[int], Outcomes]:
        """Return a request for the present columns, the positions of its operations, and the errors of the others."""
        def by_name(cells: Any) -> dict[str, Any]:
            values = {}
            for position, cell in cells:
                column = given.schema.columns[position]
                now = schema.columns[column_position(schema, table._present_name(column.name))]
                require_same_cells(column, now)
                if column.name in table._moved_names or recorded(column).enums not in (None, recorded(now).enums):
                    raise InvalidArgument(f"column {column.name!r} has changed its meaning; write the row again")
                values[now.name] = values_of(given.schema, ((position, cell),))[column.name]
            return values

        given, table, schema = self._operations, self._following, self._following.info.client_schema
        decoded = given_operations(*given.batch.encoded()[1:], given.schema)
        again, kept = RowRequest(table._new_batch(schema), schema, is_atomic=given.is_atomic), []
        refused: Outcomes = {}
        for position in positions:
            (kind, cells), condition = decoded[position], given.conditions.get(position)
            try:
                expect = by_name(condition.expected) if condition and condition.expected else None
                operation = WriteOperation(kind, schema, frozendict(by_name(cells.items())), expect)
                operation._condition = operation._condition or condition
                again.add(operation)
                kept.append(position)
            except InvalidArgument as error:
                key = values_of(given.schema, tuple(cells.items())[:given.schema.key_column_count])
                refused[position] = RowInvalid(kind.name, key, error.detail)
        return again, kept, refused
