"""The system catalog: a replicated tablet in Kudu's format that maps (entry_type, entry_id) to a serialized message.

- A write is atomic: it is one operation in the log, and none of its rows can fail.
- Rows of other types, and fields that this version does not know, are preserved.
Runs on the event loop; an executor does the reading.
"""
import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from enum import IntEnum
from typing import Any, Final

from google.protobuf.message import DecodeError

from consensus.transport.codes import AppStatus, TabletRefusal
from kudu_servers.master.rules.refusals import MasterRefusal, not_leading
from kudu_servers.master.rules.schemas import schema_message
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded
from kudu_storage.common.protos import message_class, pb
from kudu_storage.errors import BadFormat
from kudu_storage.fs.superblock import NOTHING_DURABLE, READY
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import RowOp, encode_row_operations
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.tablet.replica.replicated import Proposal
from kudu_storage.tablet.scans.scanner import scan_view


class Entry(IntEnum):
    TABLE = 1
    TABLET = 2
    CERT_AUTHORITY = 3
    TSK = 4
    TSERVER_STATE = 6
    CLUSTER_ID = 7


Change = tuple[Entry, bytes, Any]       # the id, and the new message or None to delete it
CLUSTER_ID: Final = b"cluster_id"

_MESSAGES: Final = {Entry.TABLE: "Tables", Entry.TABLET: "Tablets", Entry.CERT_AUTHORITY: "CertAuthority",
                    Entry.TSK: "Tsk", Entry.TSERVER_STATE: "TServerState", Entry.CLUSTER_ID: "ClusterId"}
_SCHEMA: Final = Schema((ColumnSchema("entry_type", BY_NAME["INT8"], is_key=True),
                         ColumnSchema("entry_id", BY_NAME["STRING"], is_key=True),
                         ColumnSchema("metadata", BY_NAME["STRING"])))
_ROWS_IN_LOOP_MAX: Final = 200      # more are encoded by a thread
_SPARE_BYTES: Final = 512           # for a table's later states, times and name


def entry_class(kind: Entry) -> Any:
    return message_class(f"kudu.master.Sys{_MESSAGES[kind]}EntryPB")


def new_superblock() -> pb.TabletSuperBlockPB:
    schema = Schema(tuple(replace(column, id=number) for number, column in enumerate(_SCHEMA)))
    return pb.TabletSuperBlockPB(
        table_id=b"sys.catalog.id", table_name="sys.catalog", tablet_id=MASTERS_TABLET.encode(),
        schema=schema_message(schema), schema_version=0, last_durable_mrs_id=NOTHING_DURABLE, tablet_data_state=READY,
        partition={"partition_key_start": b"", "partition_key_end": b""}, supports_live_row_count=True,
        partition_schema={"range_schema": {"columns": [{"id": 0}, {"id": 1}]}})


class SysCatalog:
    """Reads and writes catalog entries. `cell_bytes_max` limits the size of one."""

    def __init__(self, tablet: ReplicatedTablet, cell_bytes_max: int) -> None:
        self.tablet, self._cell_bytes_max = tablet, cell_bytes_max

    async def read(self, kind: Entry) -> dict[bytes, Any]:
        """Return the entries of one type by id, as far as this replica has applied its log. Raises KuduStorageError."""
        reading = in_thread(self._read, kind)
        try:
            return await shielded(reading)
        finally:
            await asyncio.gather(reading, return_exceptions=True)       # the tablet must not close under the thread

    def _read(self, kind: Entry) -> dict[bytes, Any]:
        rows = self.tablet.rows
        view = rows.view
        if not view.schema.equals(_SCHEMA):
            raise BadFormat(f"the system catalog tablet has unexpected columns: {', '.join(view.schema.names)}")
        lower, upper = (encode_key(_SCHEMA, [bytes([number]), b""]) for number in (kind, kind + 1))
        return parse_entries(kind, scan_view(view, view.layout, rows.latest(), lower=lower, upper=upper))

    async def write(self, changes: Sequence[Change]) -> None:
        """Replicate and apply changes. After MasterRefusal they are not applied, unless this replica has stopped."""
        term = self.tablet.member.raft.state.term
        request = self._encode(changes) if len(changes) <= _ROWS_IN_LOOP_MAX else \
            await in_thread(self._encode, changes)
        try:
            await self.tablet.write_own(Proposal.write(request), term)
        except TabletRefusal as refusal:
            text = f"an error occurred while writing to the sys-catalog: {refusal.text}"
            raise (MasterRefusal(text) if refusal.status is AppStatus.INVALID_ARGUMENT else not_leading(text)) from None

    def check_entry_size(self, table: pb.SysTablesEntryPB) -> None:
        """Raise MasterRefusal if a table's entry would exceed the limit once its later states are added."""
        self._check_size(Entry.TABLE, table.ByteSize() + _SPARE_BYTES)

    def _check_size(self, kind: Entry, size_bytes: int) -> None:
        if size_bytes > self._cell_bytes_max:
            raise MasterRefusal(f"the {kind.name.lower()}'s entry in the catalog would need {size_bytes} bytes; the "
                                f"masters' --max_cell_size_bytes is {self._cell_bytes_max}")

    def _encode(self, changes: Sequence[Change]) -> bytes:
        return bytes(write_request(changes, self._check_size).SerializeToString())


def write_request(changes: Iterable[Change], check_size: Callable[[Entry, int], None]) -> pb.WriteRequestPB:
    """Encode changes as one write. `check_size` raises an error for an entry that is too large for a cell."""
    operations = []
    for kind, entry_id, message in changes:
        cells = {0: bytes([kind]), 1: entry_id}
        if message is not None:
            cells[2] = message.SerializeToString()
            check_size(kind, len(cells[2]))
        operations.append((RowOp.DELETE_IGNORE if message is None else RowOp.UPSERT, cells))
    rows, indirect = encode_row_operations(operations, _SCHEMA)
    return pb.WriteRequestPB(tablet_id=MASTERS_TABLET.encode(), schema=schema_message(_SCHEMA),
                             row_operations={"rows": rows, "indirect_data": indirect})


def parse_entries(kind: Entry, blocks: Iterable[Any]) -> dict[bytes, Any]:
    """Return the entries of one type among the catalog's rows, by id. Raises BadFormat."""
    parse, found = entry_class(kind).FromString, {}
    for block in blocks:
        for entry_type, entry_id, data in block.to_tuples():
            try:
                if entry_type == kind:
                    found[_raw(entry_id)] = parse(_raw(data))
            except DecodeError as error:
                raise BadFormat(f"the system catalog entry {kind.name} {entry_id!r} is corrupt: {error}") from None
    return found


def _raw(cell: object) -> bytes:
    """Return a cell's bytes. The catalog's columns have type STRING, but hold arbitrary bytes."""
    return str(cell).encode("utf-8", "surrogateescape")
