"""MVCC snapshots, which decide the operations that a reader sees. Declared in mvcc.pxd.

A snapshot never changes.
"""

TIMESTAMP_END = 0xFFFFFFFFFFFFFFFF


cdef class Snapshot:
    """An MVCC snapshot. All operations with a timestamp below `all_before` are applied.

    Args:
        all_before: hybrid time; a scan "at T" has all_before = T.
    """

    def __cinit__(self, all_before):
        if not 0 <= all_before <= TIMESTAMP_END:
            raise InvalidArgument(f"{all_before} is not a valid timestamp")
        self.info.all_before = all_before

    @staticmethod
    def everything():
        """All operations are applied."""
        return Snapshot(TIMESTAMP_END)

    @staticmethod
    def nothing():
        """No operation is applied."""
        return Snapshot(0)

    @property
    def all_before(self):
        return self.info.all_before

    def includes(self, uint64_t timestamp):
        """The operation with that timestamp is applied."""
        return snapshot_applied(&self.info, timestamp)

    def __eq__(self, other):
        return isinstance(other, Snapshot) and self.all_before == other.all_before

    def __hash__(self):
        return hash(self.all_before)

    def __repr__(self):
        return f"Snapshot({self.all_before})"
