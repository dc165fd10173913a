"""The rules for which entry may follow which in a log. Pure functions that keep no state.

Source: Kudu's tablet/tablet_bootstrap.cc (what bootstrap does with a REPLICATE and a COMMIT).

- Operations are applied in index order, each at most once.
- A REPLICATE at an index that is pending voids every pending operation at or above that index.
- After log GC, a log can begin in the middle of operations that were replaced. It then begins anew at the lower index
  of their replacement, unless that index or a later one has had a COMMIT.
"""

cdef enum ReplicateVerdict:
    REPLICATE_APPEND = 1            # it is the next index
    REPLICATE_REPLACE = 2           # voids pending operations from its index on
    REPLICATE_GAP = 3               # operations before it are missing
    REPLICATE_BELOW_APPLIED = 4     # its index is applied already
    REPLICATE_OVER_COMMITTED = 5    # would void an operation that has a COMMIT

cdef enum CommitVerdict:
    COMMIT_BUFFER = 1               # pending; applied when its turn comes (at once when it is the first)
    COMMIT_ORPHAN = 2               # its REPLICATE is older than this log
    COMMIT_WITHOUT_REPLICATE = 3
    COMMIT_OTHER_TERM = 4           # the pending operation of that index has another term
    COMMIT_TWICE = 5


cdef inline bint begins_anew(int64_t index, int64_t first_index, int64_t highest_committed) noexcept nogil:
    """Whether a REPLICATE replaces the log's first one. `highest_committed` includes orphaned COMMITs."""
    return highest_committed < index < first_index


cdef inline ReplicateVerdict judge_replicate(int64_t index, int64_t first_pending, int64_t next_index,
                                             int64_t highest_committed) noexcept nogil:
    """`first_pending` .. `next_index` are the pending operations; at the log's first REPLICATE pass its own index."""
    if index == next_index:
        return REPLICATE_APPEND
    if index > next_index:
        return REPLICATE_GAP
    if index < first_pending:
        return REPLICATE_BELOW_APPLIED
    return REPLICATE_OVER_COMMITTED if index <= highest_committed else REPLICATE_REPLACE


cdef inline CommitVerdict judge_commit(int64_t index, int64_t term, int64_t first_index, int64_t first_pending,
                                       int64_t next_index, int64_t pending_term, bint has_commit) noexcept nogil:
    """`first_index` is the index of the log's first REPLICATE, or -1; `pending_term` and `has_commit` describe the
    pending operation of that index, if it is pending."""
    if first_index < 0 or index < first_index:
        return COMMIT_ORPHAN
    if index >= next_index:
        return COMMIT_WITHOUT_REPLICATE
    if index < first_pending:
        return COMMIT_TWICE
    if pending_term != term:
        return COMMIT_OTHER_TERM
    return COMMIT_TWICE if has_commit else COMMIT_BUFFER

REPLICATE_VERDICTS = {
    REPLICATE_APPEND: "append", REPLICATE_REPLACE: "replace", REPLICATE_GAP: "gap",
    REPLICATE_BELOW_APPLIED: "below_applied", REPLICATE_OVER_COMMITTED: "over_committed",
}
COMMIT_VERDICTS = {
    COMMIT_BUFFER: "buffer", COMMIT_ORPHAN: "orphan", COMMIT_WITHOUT_REPLICATE: "without_replicate",
    COMMIT_OTHER_TERM: "other_term", COMMIT_TWICE: "twice",
}

def replicate_verdict(index, first_pending, next_index, highest_committed):
    """Wraps judge_replicate() for tests."""
    return REPLICATE_VERDICTS[judge_replicate(index, first_pending, next_index, highest_committed)]


def commit_verdict(index, term, first_index, first_pending, next_index, pending_term, has_commit):
    """Wraps judge_commit() for tests."""
    return COMMIT_VERDICTS[judge_commit(index, term, first_index, first_pending, next_index, pending_term, has_commit)]
