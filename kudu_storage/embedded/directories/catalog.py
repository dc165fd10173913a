"""Reads the tables and tablets of a cluster from the system catalog in its masters' directories. Read-only."""
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations
from typing import Any

from kudu_storage.common.protos import pb
from kudu_storage.embedded.directories.replicas import ReplaySettings, ReplicaOnDisk, open_best
from kudu_storage.embedded.directories.tables import CatalogTable
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.pb_container import as_text
from kudu_storage.tablet.backends.catalog_rows import TABLE_ENTRY, TABLET_ENTRY, catalog_entries, is_live


def read_catalog(replicas: Sequence[ReplicaOnDisk], settings: ReplaySettings) -> dict[str, CatalogTable]:
    """Return the tables by id, dropped ones included, from the best of the catalog's replicas.

    Raises InvalidArgument if the replicas belong to different clusters, and the errors of reading one.
    """
    for one, other in combinations(replicas, 2):
        if one.voters() and other.voters() and one.voters().isdisjoint(other.voters()):
            raise InvalidArgument(f"{one.server.roots.wal_root} and {other.server.roots.wal_root} belong to masters of "
                                  "different clusters", advice="the directories of one cluster")
    # One master suffices, because a catalog that is behind conflicts with the replicas (tables.layout_by_catalog).
    rows = open_best(replicas, replace(settings, allow_missing=True))
    tablets: dict[str, dict[str, Any]] = defaultdict(dict)
    for tablet_id, tablet in catalog_entries(rows, TABLET_ENTRY, pb.SysTabletsEntryPB):
        is_gone = tablet.state in (tablet.REPLACED, tablet.DELETED)
        tablets[tablet.table_id.decode("latin-1")][tablet_id] = None if is_gone else tablet.partition
    return {table_id: CatalogTable(as_text(table.name), is_live(table), table, tablets[table_id])
            for table_id, table in catalog_entries(rows, TABLE_ENTRY, pb.SysTablesEntryPB)}
