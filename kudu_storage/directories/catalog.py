"""Reads the tables and tablets of a cluster from the system catalog in its masters' directories. Read-only."""
from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Any, Final

from google.protobuf.message import DecodeError

from kudu_storage.directories.replicas import ReplaySettings, ReplicaOnDisk, open_best
from kudu_storage.directories.tables import CatalogTable
from kudu_storage.embedded.backends.view import FixedRows
from kudu_storage.errors import BadFormat, InvalidArgument
from kudu_storage.fs.files.pb_container import as_text
from kudu_storage.protos import pb
from kudu_storage.table.predicates import Predicate
from kudu_storage.tablet.scans.tablet_scan import TabletScan

_TABLE_ENTRY, _TABLET_ENTRY = 1, 2
_NOT_RESERVED: Final = (1 << 32) - 1        # soft_deleted_reserved_seconds of a table that was recalled


def read_catalog(replicas: Sequence[ReplicaOnDisk], settings: ReplaySettings) -> dict[str, CatalogTable]:
    """Return the tables by id, dropped ones included, from the best of the catalog's replicas.

    Raises InvalidArgument if the replicas belong to different clusters, and the errors of reading one.
    """
    for one, other in combinations(replicas, 2):
        if one.voters() and other.voters() and one.voters().isdisjoint(other.voters()):
            raise InvalidArgument(f"{one.server.roots.wal_root} and {other.server.roots.wal_root} belong to masters of "
                                  "different clusters", advice="the directories of one cluster")
    rows = open_best(replicas, settings)
    tablets: dict[str, dict[str, Any]] = defaultdict(dict)
    for tablet_id, tablet in _entries(rows, _TABLET_ENTRY, pb.SysTabletsEntryPB):
        is_gone = tablet.state in (tablet.REPLACED, tablet.DELETED)
        tablets[tablet.table_id.decode("latin-1")][tablet_id] = None if is_gone else tablet.partition
    return {table_id: CatalogTable(as_text(table.name), _is_live(table), table, tablets[table_id])
            for table_id, table in _entries(rows, _TABLE_ENTRY, pb.SysTablesEntryPB)}


def _is_live(table: pb.SysTablesEntryPB) -> bool:
    """A table that is being soft-deleted is in state ALTERING, but has its reservation already."""
    is_reserved = table.HasField("soft_deleted_reserved_seconds") \
        and table.soft_deleted_reserved_seconds != _NOT_RESERVED
    return not is_reserved and table.state not in (table.REMOVED, table.SOFT_DELETED)


def _entries(rows: FixedRows, kind: int, message_class: Any) -> Iterator[tuple[str, Any]]:
    view = rows.view
    for block in TabletScan(view.rowsets, view.memrowsets, view.schema, rows.latest(), columns=("entry_id", "metadata"),
                            predicates=[Predicate("entry_type", "eq", (bytes([kind]),))]):
        for row in range(len(block)):
            entry_id, data = (cell or b"" for cell in block.cells(row))
            try:
                yield entry_id.decode("latin-1"), message_class.FromString(data)
            except DecodeError as error:
                raise BadFormat(f"the system catalog entry {entry_id!r} is corrupt: {error}") from None
