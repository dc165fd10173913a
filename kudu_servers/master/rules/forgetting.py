"""What a table's entry records of the deleted tablets that the catalog has forgotten. Pure.

With it, a client tells a forgotten tablet from a lost one (ForgottenTabletsPB). Kudu's master skips the field.
"""
from kudu_storage.common.protos import pb


def forgotten_before(table: pb.SysTablesEntryPB) -> int | None:
    """Return a Unix time before which all forgotten tablets were deleted: 0 if there are none, None if not recorded."""
    extras = pb.ForgottenTabletsPB.FromString(table.SerializePartialToString())
    return extras.deleted_before if extras.HasField("deleted_before") else None


def with_forgotten_before(table: pb.SysTablesEntryPB, time_s: int) -> pb.SysTablesEntryPB:
    """Return a copy of the entry in which that time is recorded, unless it has a later one."""
    extras = pb.ForgottenTabletsPB.FromString(table.SerializePartialToString())
    extras.deleted_before = max(extras.deleted_before, time_s)
    return pb.SysTablesEntryPB.FromString(extras.SerializeToString())
