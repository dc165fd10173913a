"""Writes the log index, which locates each operation's batch. It is only a hint: losing it costs a scan, never an entry.

Slots are gathered and written 4,096 at a time. Only the group-commit leader does that, and errors are not reported. May wait for the disk.
"""
from libc.stdint cimport int64_t

from kudu_storage._native.wal.batch cimport Batch
from kudu_storage._native.wal.state cimport LogCore

# Note that `batch` begins at this offset of the open segment.
cdef void index_batch(LogCore* core, const Batch* batch, int64_t offset) noexcept nogil
# Write the slots that are gathered.
cdef void index_flush(LogCore* core) noexcept nogil
# Copy an operation's slot, which is three numbers, if it is among those gathered. Any thread may call it with the mutex held.
# The group-commit leader may be reusing the buffer meanwhile, so the caller verifies the slot as it does one from the file.
cdef bint index_find(const LogCore* core, int64_t index, int64_t* slot) noexcept nogil
# Close its file and free the slots: nothing is noted any more.
cdef void index_drop(LogCore* core) noexcept nogil
