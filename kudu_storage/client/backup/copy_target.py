"""Checks that the target of `table copy --follow` still has all that was copied into it."""
import asyncio
from collections.abc import Mapping
from typing import Final, NamedTuple

from kudu_storage.client.admin.soft_deletion import require_live_target
from kudu_storage.client.cluster.change_watch import ChangeWatch
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import HistoryDiverged
from kudu_storage.table.changes.rounds import WHY_DIVERGED
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo

COPY_AGAIN: Final = "a copy to another --dst_table, and drop this one when that is complete"


class TargetDiverged(HistoryDiverged):
    """The target has lost rows that were copied into it."""


class TargetTablets(NamedTuple):
    """The target's tablets by ID, and whether one of them has begun a term since the points that were checked."""

    applied: dict[str, AppliedPoint]
    has_new_term: bool


class TargetCheck:
    """The checks of one table. Its methods run on the event loop, and also raise ClusterError."""

    def __init__(self, cluster: Cluster, table: TableInfo, timeout_s: float) -> None:
        self._cluster, self._table, self._timeout_s = cluster, table, timeout_s
        self._watch = ChangeWatch(cluster, table)

    async def tablets(self, seen: Mapping[str, AppliedPoint]) -> TargetTablets:
        """Return points that cover all acknowledged writes. Raises TargetDiverged unless those `seen` still hold."""
        cluster, deadline = self._cluster, Deadline(self._timeout_s)
        found = await cluster.locations.map_of(self._table, deadline, newer_than=asyncio.get_running_loop().time())
        self._table = found.table
        ids = [tablet.id for tablet in found.tablets]
        if gone := seen.keys() - set(ids):
            raise self._diverged(f"tablet {min(gone)} was replaced, or its range was dropped by something else")
        until = await cluster.leaders_now(found.tablets, deadline) + 1
        checked = await self._watch.check(found.tablets, seen, 0, until, self._timeout_s)
        if checked.diverged:
            raise self._diverged(f"tablet {min(checked.diverged)} has lost writes, {WHY_DIVERGED}")
        return TargetTablets({one: checked.applied.get(one, AppliedPoint()) for one in ids}, bool(checked.new_terms))

    async def require_not_deleted(self) -> None:
        """Raise KuduNotFound if the table is soft-deleted. Its tablets would accept writes until it is purged."""
        await require_live_target(self._cluster, self._table, self._timeout_s)

    def _diverged(self, why: str) -> TargetDiverged:
        return TargetDiverged(f"the target, table {self._table.name!r}, lacks rows that were copied into it: {why}",
                              advice=COPY_AGAIN)
