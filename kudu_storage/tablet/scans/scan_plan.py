"""The arguments of a TabletScan as a value, for scans that consist of many of them."""
from collections.abc import Sequence
from typing import NamedTuple

from kudu_storage._native.rows import Snapshot
from kudu_storage._native.stores import MemRowSet
from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import Predicate
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet, Holdings


class ScanPlan(NamedTuple):
    """The stores, rows and columns of a scan. The fields are described in TabletScan."""

    rowsets: Sequence[DiskRowSet]
    memory: Sequence[MemRowSet]
    schema: Schema
    snapshot: Snapshot
    columns: Sequence[str] | None = None
    predicates: Sequence[Predicate] = ()
    lower: bytes | None = None
    upper: bytes | None = None
    pulses: bool = False
    holdings: Holdings | None = None

    def scan(self, *, ordered: bool = False, limit: int | None = None, batch_rows: int | None = None,
             threads: int = 1) -> TabletScan:
        return TabletScan(self.rowsets, self.memory, self.schema, self.snapshot, columns=self.columns,
                          predicates=self.predicates, ordered=ordered, limit=limit, batch_rows=batch_rows,
                          threads=threads, lower=self.lower, upper=self.upper, pulses=self.pulses,
                          holdings=self.holdings)

    @property
    def shown(self) -> Schema:
        """The columns that the scan returns. Raises InvalidArgument."""
        return self.schema if self.columns is None else self.schema.project(self.columns)
