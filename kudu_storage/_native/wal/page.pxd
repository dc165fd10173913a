"""The page that the processes of a shared log map from its lock file. It holds the log's tail, and no entries.

A process can die at any instruction, so each change of the page is a single atomic store, or becomes visible by one.

- Only the holder of the tail's lock publishes a tail. It writes the slot that readers do not use.
- `is_dirty` is set while the files may be ahead of the published tail. If the next holder finds it set, the log is recovered.
- `history` is odd while entries that were published are being removed or replaced, or while the log is being recovered.
- Positions count what was ever published, and never go back. All that is at or below `synced` is on the disk.
- No wait relies on a wake-up alone, because the process that owes it may die. Each has a timeout.
"""

cdef extern from * nogil:
    """
    #ifndef KUDU_PAGE_ATOMICS
    #define KUDU_PAGE_ATOMICS
    #define kudu_swap_if(at, expected, value) __sync_bool_compare_and_swap((at), (expected), (value))
    #define kudu_fence() __sync_synchronize()
    #endif
    """
    bint swap_if "kudu_swap_if"(int64_t* at, int64_t expected, int64_t value) noexcept
    bint swap_word_if "kudu_swap_if"(uint32_t* at, uint32_t expected, uint32_t value) noexcept
    void fence "kudu_fence"() noexcept

cdef enum:
    CUTS_HELD = 64
    EVERY_WAITER = 1            # The other bits of an event's mask each stand for some of the processes.

cdef struct Tail:
    int64_t generation          # changes with each recovery, and with the settings
    int64_t settings_offset
    int64_t settings_bytes
    int64_t failure_count       # that the last recovery has dealt with
    int64_t position
    int64_t last_index
    int64_t last_term
    int64_t term                # of new entries
    uint64_t last_timestamp
    # An entry that is durable. Unless the durability is "os", all later ones have `last_term`, and one position each.
    int64_t settled_position
    int64_t settled_index
    int64_t settled_term
    int64_t bytes_written
    int64_t groups
    int64_t batches_written
    int64_t file_id             # of the open segment, whose sequence number can be used again; 0 if none is open
    # These are the fields of LogCore with the same names.
    int64_t sequence
    int64_t offset
    int64_t allocated
    int64_t zeroed
    int64_t small_groups
    int64_t calm_offset
    int64_t segment_entries
    int64_t segment_min_index
    int64_t segment_max_index
    int64_t segment_last_index
    int64_t segment_replacements
    int64_t plain_from_sequence

# The truncations and replacements. Number n left the entries up to `stayed[(n - 1) % CUTS_HELD]`.
cdef struct SharedCuts:
    int64_t count
    int64_t stayed[CUTS_HELD]

# An event is a futex. It rises by two each time, and its lowest bit says that a thread may be waiting.
cdef struct Page:
    int64_t history
    int64_t published           # its lowest bit is the slot of the current tail
    Tail tails[2]
    SharedCuts cuts
    int64_t is_dirty
    int64_t holder_pid          # of the process that has the tail's lock, or died with it
    int64_t is_wanted           # a process has waited long for that lock
    int64_t synced
    int64_t lease               # not 0 while a process syncs for all
    int64_t sync_count
    int64_t sync_us             # how long the last sync took
    int64_t synced_groups
    int64_t expected_groups     # `groups` once the writers that the last sync released have written again
    int64_t failure_count       # of syncs, after which the page cache cannot be trusted
    int64_t failure_errno
    uint32_t unlocked           # an event
    uint32_t acknowledged       # an event

cdef class SharedPage:
    cdef Page* page
    cdef size_t size_bytes
    cdef int64_t fork_generation
    cdef bint is_left
    cdef int64_t* _cell(self, Py_ssize_t offset) except NULL
