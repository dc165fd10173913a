# A log on this device (st_dev) is syncing a few bytes that a writer waits for. Any thread may call it.
cdef void note_awaited(uint64_t device) noexcept nogil
