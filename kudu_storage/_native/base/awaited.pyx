"""When a writer of this process last waited for a sync of each device. Logs note it; fs/files/write_throttle.py reads it.

A device takes the first free slot and keeps it. Those beyond the last slot share that one, so they are paced more often
than they need.
"""

cdef enum:
    SLOT_COUNT = 64

cdef int64_t _devices[SLOT_COUNT]      # 0: free
cdef int64_t _noted_us[SLOT_COUNT]


cdef int _slot_of(int64_t device) noexcept nogil:
    cdef int slot = 0
    while slot < SLOT_COUNT - 1 and kudu_load(&_devices[slot]) not in (0, device):
        slot += 1
    return slot


cdef void note_awaited(uint64_t device) noexcept nogil:
    # Of two devices that race for a free slot, the loser takes the next one at its next sync.
    cdef int slot = _slot_of(device)
    if device:
        kudu_store(&_devices[slot], device)
        kudu_store(&_noted_us[slot], monotonic_us())


def awaited_ago_s(uint64_t device):
    """Seconds since a writer last waited for a sync of this device (st_dev); infinite if none ever did."""
    cdef int64_t noted_us = kudu_load(&_noted_us[_slot_of(device)])
    return (monotonic_us() - noted_us) / 1e6 if noted_us else INFINITY
