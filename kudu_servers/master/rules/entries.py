"""The catalog's entries for tables and tablets, and their states. Pure."""
import time
from enum import IntEnum
from typing import Final

from google.protobuf.message import Message

from kudu_storage.common.protos import pb

TableEntry = pb.SysTablesEntryPB
TabletEntry = pb.SysTabletsEntryPB

MAINTENANCE_MODE: Final = 2             # TServerStatePB
NOT_RESERVED: Final = (1 << 32) - 1     # soft_deleted_reserved_seconds of a table that was recalled


class TableState(IntEnum):
    RUNNING = 2
    ALTERING = 3
    REMOVED = 4
    SOFT_DELETED = 5


class TabletState(IntEnum):
    """A PREPARING tablet has no servers yet, a CREATING one has had no leader yet, and a REPLACED one never got one."""

    PREPARING = 0
    CREATING = 1
    RUNNING = 2
    REPLACED = 3
    DELETED = 4
    SOFT_DELETED = 5


CREATING_STATES: Final = frozenset({TabletState.PREPARING, TabletState.CREATING})
GONE: Final = frozenset({TabletState.REPLACED, TabletState.DELETED})


def copy_of[MessageT: Message](message: MessageT) -> MessageT:
    copy = type(message)()
    copy.CopyFrom(message)
    return copy


def in_state[Entry: (TableEntry, TabletEntry)](entry: Entry, state: int, why: str) -> Entry:
    """Return a copy of a table's or a tablet's entry with a new state."""
    entry = copy_of(entry)
    entry.state, entry.state_msg = state, why.encode()
    return entry


def ended[Entry: (TableEntry, TabletEntry)](entry: Entry, state: int, why: str, now: int) -> Entry:
    """Return a copy of an entry that records its deletion at `now`, in seconds since 1970."""
    entry = in_state(entry, state, f"{why} at {time.strftime('%Y-%m-%d %H:%M:%S UTC', time.gmtime(now))}")
    entry.delete_timestamp = now
    return entry


def is_soft_deleted(table: pb.SysTablesEntryPB) -> bool:
    """Whether the table is soft-deleted. Its state is ALTERING at first, while its tablets stop compacting."""
    is_reserved = table.HasField("soft_deleted_reserved_seconds") and \
        table.soft_deleted_reserved_seconds != NOT_RESERVED
    return bool(table.state == TableState.SOFT_DELETED or (is_reserved and table.state != TableState.REMOVED))


# What a table's entry records of the deleted tablets that the catalog has forgotten.
# With it, a client tells a forgotten tablet from a lost one (ForgottenTabletsPB). Kudu's master skips the field.
def forgotten_before(table: pb.SysTablesEntryPB) -> int | None:
    """Return a Unix time before which all forgotten tablets were deleted: 0 if there are none, None if not recorded."""
    extras = pb.ForgottenTabletsPB.FromString(table.SerializePartialToString())
    return extras.deleted_before if extras.HasField("deleted_before") else None


def with_forgotten_before(table: pb.SysTablesEntryPB, time_s: int) -> pb.SysTablesEntryPB:
    """Return a copy of the entry in which that time is recorded, unless it has a later one."""
    extras = pb.ForgottenTabletsPB.FromString(table.SerializePartialToString())
    extras.deleted_before = max(extras.deleted_before, time_s)
    return pb.SysTablesEntryPB.FromString(extras.SerializeToString())
