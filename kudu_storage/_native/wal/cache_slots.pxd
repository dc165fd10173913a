"""Batches of one log, by index: bounded in bytes, and possibly with holes. eviction.pyx chooses what to evict.

- Slots are ordered by first_index and do not overlap. The first and the last one have a batch.
- `bytes` is the sum of the sizes of the slots that have a batch.
- A log's cache grows to bytes_max while it is read. When a cacheful went by that no reader asked for, and before the first
  reader, it keeps UNREAD_BYTES_MAX: what is never read should not cost fresh memory, nor drive out of the CPU's caches what
  is at work. The page cache has the rest.
- Eviction drops the cache's reference only: a reader that holds a batch keeps it.
The owner serialises all calls (a log holds its mutex).
"""

cdef enum:
    CACHE_READERS_MAX = 16

cdef union SlotSize:
    size_t bytes            # that the batch and its slot count for
    uint32_t skips[2]       # in a hole: at least so many slots away is the previous batch, and the next one

cdef struct CacheSlot:
    int64_t first_index
    Batch* batch            # a reference; NULL in a hole, whose slot stays so that an eviction moves no others
    SlotSize size
    int32_t count           # of operations
    int32_t offset          # of a LogCache's message in its batch

# Times are values of BatchCache.clock.
cdef struct CacheReader:
    int64_t first_index     # of its last read
    int64_t last_index
    size_t read_at
    size_t expected_by      # its next read, judging by its earlier pauses
    bint is_confirmed       # It has hit the cache, or has continued a read.

cdef struct BatchCache:
    CacheSlot* slots        # ring of a power of two
    size_t mask             # slots - 1; 0 before the first put
    size_t head
    size_t count            # of slots, including holes
    size_t hole_count
    size_t bytes
    size_t bytes_max
    size_t bytes_limit      # at most bytes_max
    bint is_of_log          # Otherwise bytes_limit is bytes_max, and only the owner refers to the batches.
    size_t unread_bytes     # put since a reader asked
    size_t clock            # all bytes that were ever put
    int64_t hits
    int64_t misses
    int64_t evicted
    int reader_count
    CacheReader readers[CACHE_READERS_MAX]
