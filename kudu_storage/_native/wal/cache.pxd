"""Recent batches of one log, by index: bounded in bytes, possibly with holes, oldest evicted first.

C1  Batches are ordered by first_index and do not overlap.
C2  `bytes` is the sum of batch_memory() of the batches held.
C3  A log's cache grows to bytes_max while it is read. When a cacheful went by that no reader asked for, and before the first
    reader, it keeps UNREAD_BYTES_MAX: what is never read should not cost fresh memory, nor drive out of the CPU's
    caches what is at work. The page cache has the rest.
C4  Eviction drops the cache's reference only: a reader that holds a batch keeps it.
The owner serialises all calls (a log holds its mutex).
"""

cdef struct BatchCache:
    Batch** slots           # ring of a power of two
    size_t mask             # slots - 1; 0 before the first put
    size_t head
    size_t count
    size_t bytes
    size_t bytes_max
    size_t bytes_limit      # at most bytes_max (C3)
    bint adapts             # C3 holds; else bytes_limit is bytes_max
    size_t unread_bytes     # put since a reader asked
    int64_t hits
    int64_t misses
    int64_t evicted
