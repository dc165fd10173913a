"""Applies batches of replicated operations in log order, and builds their COMMITs.

F1  No Python runs for an operation, and the GIL is taken for a client's schema that was not met before, alone.
F2  Each operation that was applied has its COMMIT in what is returned, whatever its type.
F3  A schema change is not applied here, nor anything behind it.
F4  Nor is a late write, unless the caller allows it: one whose timestamp is not above all that was applied. A Kudu leader
    gives a COMMIT_WAIT write a timestamp of the future, and the next writes earlier ones.
F5  A thread that may not wait finds all keys of a write before it changes a row, within its allowance
    (set_thread_allowance()). The first write for which that fails is left for another thread, with all behind it.
May not touch: the log. One thread at a time.
"""
from libc.stdint cimport int64_t, uint64_t

from kudu_storage._native.applying.applier cimport APPLY_RAISED
from kudu_storage._native.applying.logged_writes cimport LoggedWrites
from kudu_storage._native.applying.write_results cimport WriteResults
from kudu_storage._native.base.byte_buffer cimport ByteBuffer
from kudu_storage._native.encoding.cursor cimport Cursor
from kudu_storage._native.wal.entry cimport LogEntry

# A batch on its way.
cdef struct Run:
    Cursor entries              # those that are left
    int64_t next                # operation
    int64_t last
    int64_t term                # of the operation in hand
    uint64_t timestamp          # the highest one applied
    uint64_t ordered            # the same, of operations that no later one can be below
    uint64_t newest             # F4: the highest one of the tablet; 0: late writes are applied too
    bint stopped                # before a schema change or a late write
    bint waits                  # for the disk; else F5
    ByteBuffer commits
    ByteBuffer replies          # for each operation a ReplyHeader, then its WriteResponsePB

cdef class LogFollower:
    cdef LoggedWrites writes
    cdef WriteResults results
    # Applies what is left of `run`. Both return as LoggedWrites.apply().
    cdef int _apply(self, Run* run) except APPLY_RAISED nogil
    cdef int _apply_operation(self, const LogEntry* entry, bint waits) except APPLY_RAISED nogil
