"""Parses the entries of a master's system catalog from a read-only view of its tablet."""
from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message import DecodeError

from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat
from kudu_storage.table.predicates import Predicate
from kudu_storage.tablet.backends.view import FixedRows
from kudu_storage.tablet.scans.tablet_scan import TabletScan

TABLE_ENTRY, TABLET_ENTRY = 1, 2
_NOT_RESERVED: Final = (1 << 32) - 1        # soft_deleted_reserved_seconds of a table that was recalled


def is_live(table: pb.SysTablesEntryPB) -> bool:
    """A table that is being soft-deleted is in state ALTERING, but has its reservation already."""
    is_reserved = table.HasField("soft_deleted_reserved_seconds") \
        and table.soft_deleted_reserved_seconds != _NOT_RESERVED
    return not is_reserved and table.state not in (table.REMOVED, table.SOFT_DELETED)


def catalog_entries(rows: FixedRows, kind: int, message_class: Any) -> Iterator[tuple[str, Any]]:
    view = rows.view
    for block in TabletScan(view.rowsets, view.memrowsets, view.schema, rows.latest(), columns=("entry_id", "metadata"),
                            predicates=[Predicate("entry_type", "eq", (bytes([kind]),))]):
        for row in range(len(block)):
            entry_id, data = (cell or b"" for cell in block.cells(row))
            try:
                yield entry_id.decode("latin-1"), message_class.FromString(data)
            except DecodeError as error:
                raise BadFormat(f"the system catalog entry {entry_id!r} is corrupt: {error}") from None
