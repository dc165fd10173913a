"""Protects a scan from a predicate whose column was dropped and added again with another type.

A predicate travels as a column name and raw cells, which a server reads as values of the column's current type. Servers
check the types of projected columns only. Projecting the predicate's column would send its cells over the network, so
the scan compares its table's schema with the master's instead. Key columns cannot be dropped and cost no RPC.
"""
import asyncio
import math
from typing import Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.predicates import require_same_cells
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.tablet_scan import ScanSpec

# How long one check covers the further tablets that a scan opens.
_VALID_S: Final = 1.0


class PredicateTypes:
    """The columns of one scan whose types no server checks."""

    def __init__(self, cluster: Cluster, table: TableInfo, spec: ScanSpec) -> None:
        self._cluster, self._table, self._timeout_s = cluster, table, spec.timeout_s
        self._is_local = spec.is_local
        unprojected = [name for name in _compared_columns(spec) if spec.columns.find(name) is None]
        self._columns = [column for column in table.schema if column.name in unprojected and not column.is_key] \
            if unprojected else []
        self._checked_at = -math.inf

    async def check(self) -> None:
        """Call before opening a tablet's scanner. Raises KuduInvalidArgument if a column has another type now."""
        if not self._columns or (now := asyncio.get_running_loop().time()) < self._checked_at + _VALID_S:
            return
        current, deadline = self._table, Deadline(self._timeout_s)

        async def ask(deadline: Deadline) -> None:
            nonlocal current
            current = await self._cluster.open_table(self._table.name, deadline, table_id=self._table.id)

        await (self._cluster.leader_checks.ask_masters(ask, deadline) if self._is_local else ask(deadline))
        for column in self._columns:
            if (position := current.schema.find(column.name)) is not None:      # servers refuse an unknown column
                try:
                    require_same_cells(column, current.schema.columns[position])
                except InvalidArgument as error:
                    raise statuses.cluster_error(statuses.INVALID_ARGUMENT, error.detail, advice=error.advice) from None
        self._checked_at = now


def _compared_columns(spec: ScanSpec) -> set[str]:
    """The names of the columns that predicates compare with values."""
    names = {predicate.column for predicate in spec.predicates if predicate.cells}
    for raw in spec.wire_predicates:
        message = pb.ColumnPredicatePB.FromString(raw)
        if message.WhichOneof("predicate") not in ("is_null", "is_not_null"):
            names.add(message.column)
    return names
