"""Which operations a reader sees: snapshots of the applied timestamps. See docs/internals/tablet.md, Visibility."""

cdef struct SnapshotInfo:
    uint64_t all_before         # every timestamp below is applied, and no other

cdef class Snapshot:
    cdef SnapshotInfo info


cdef inline bint snapshot_applied(const SnapshotInfo* snapshot, uint64_t timestamp) noexcept nogil:
    return timestamp < snapshot.all_before
