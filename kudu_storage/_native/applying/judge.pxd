"""Decides the outcome of a row operation. Pure. The same rules serve for new writes, for logged writes
without a COMMIT, and for those whose COMMIT records their results.

- Without a COMMIT the row's state decides, as on a server (tablet/tablet.cc).
- What a COMMIT says is not decided again. Where the row cannot have been in the state that this takes, log and rows
  contradict each other.
- In a log whose beginning is missing a row is unknown until an operation tells all of it. A row counts only if its whole
  content follows from operations of the log.
"""

cdef enum RowKnowledge:
    ROW_UNKNOWN = 0
    ROW_DEAD = 1                # or there never was one
    ROW_LIVE = 2

cdef enum Verdict:
    VERDICT_NOTHING = 0         # nothing changes and nothing is wrong
    VERDICT_INSERT = 1          # the row's content is what the operation says
    VERDICT_UPDATE = 2
    VERDICT_DELETE = 3
    VERDICT_REMEMBER_DEAD = 4   # a row of which nothing was known is dead now
    VERDICT_UNKNOWN = 5         # it concerns a row whose content the log does not tell
    VERDICT_CONTRADICTION = 6   # its COMMIT says that it changed the row, which it cannot have
    # The row is refused; from here on the reason.
    VERDICT_PRESENT = 16
    VERDICT_ABSENT = 17
    VERDICT_IMMUTABLE = 18
    VERDICT_KEY_MISSING = 19
    VERDICT_KEY_TOO_LONG = 20
    VERDICT_NULL_FORBIDDEN = 21
    VERDICT_AUTO_INCREMENT = 22
    VERDICT_NOTHING_SET = 23
    VERDICT_DELETE_WITH_VALUES = 24
    VERDICT_CELL_TOO_LARGE = 25


cdef inline bint is_insert(int op) noexcept nogil:
    return op == ROW_INSERT or op == ROW_INSERT_IGNORE


cdef inline bint is_upsert(int op) noexcept nogil:
    return op == ROW_UPSERT or op == ROW_UPSERT_IGNORE


cdef inline bint is_update(int op) noexcept nogil:
    return op == ROW_UPDATE or op == ROW_UPDATE_IGNORE


cdef inline Verdict judge_fault(RowFault fault) noexcept nogil:
    """Of a row that any server refuses, whatever there is."""
    if fault == ROW_KEY_MISSING:
        return VERDICT_KEY_MISSING
    if fault == ROW_NULL_FORBIDDEN:
        return VERDICT_NULL_FORBIDDEN
    if fault == ROW_NOTHING_SET:
        return VERDICT_NOTHING_SET
    return VERDICT_DELETE_WITH_VALUES if fault == ROW_DELETE_WITH_VALUES else VERDICT_AUTO_INCREMENT


cdef inline Verdict judge_open(int op, bint is_live, bint changes, bint sets_immutable) noexcept nogil:
    """What a server makes of an operation. `changes`: it sets a column that may change."""
    if is_insert(op):
        if not is_live:
            return VERDICT_INSERT
        return VERDICT_PRESENT if op == ROW_INSERT else VERDICT_NOTHING
    if is_upsert(op):
        if not is_live:
            return VERDICT_INSERT
        if sets_immutable and op == ROW_UPSERT:
            return VERDICT_IMMUTABLE
        return VERDICT_UPDATE if changes else VERDICT_NOTHING
    if is_update(op):
        if sets_immutable and op == ROW_UPDATE:
            return VERDICT_IMMUTABLE
        if not changes:
            return VERDICT_NOTHING_SET
        if is_live:
            return VERDICT_UPDATE
        return VERDICT_ABSENT if op == ROW_UPDATE else VERDICT_NOTHING
    if is_live:
        return VERDICT_DELETE
    return VERDICT_ABSENT if op == ROW_DELETE else VERDICT_NOTHING


cdef inline Verdict judge_unknown(int op, RowOutcome outcome, bint sets_all) noexcept nogil:
    """Of a row that the log says nothing about yet. A COMMIT that a restart rewrote does not tell an operation of an
    _IGNORE kind that was ignored from one that did something."""
    cdef bint did_it = outcome == OUTCOME_MUTATED or (outcome == OUTCOME_FLUSHED and op < ROW_INSERT_IGNORE)
    if is_insert(op):
        return VERDICT_INSERT if did_it else VERDICT_UNKNOWN
    if is_upsert(op):
        return VERDICT_INSERT if sets_all else VERDICT_UNKNOWN
    if is_update(op):
        return VERDICT_INSERT if sets_all and did_it else VERDICT_UNKNOWN
    return VERDICT_REMEMBER_DEAD


cdef inline Verdict judge_row(int op, RowOutcome outcome, RowKnowledge row, bint changes, bint sets_all,
                              bint sets_immutable) noexcept nogil:
    """What to do.

    `outcome`: what the COMMIT says. `sets_all`: the operation sets every column that is no key, none of them immutable, so that
    the row's content is known whatever was there.
    """
    cdef Verdict verdict
    if outcome == OUTCOME_FAILED or outcome == OUTCOME_NOTHING:
        return VERDICT_NOTHING
    if row == ROW_UNKNOWN:
        return judge_unknown(op, outcome, sets_all)
    verdict = judge_open(op, row == ROW_LIVE, changes, sets_immutable)
    if outcome == OUTCOME_OPEN or VERDICT_INSERT <= verdict <= VERDICT_DELETE:
        return verdict
    # A restart marks operations that were ignored as flushed, too, and an UPSERT of a key alone leaves a live row as it is.
    if (outcome == OUTCOME_FLUSHED and op >= ROW_INSERT_IGNORE) or (verdict == VERDICT_NOTHING and is_upsert(op)):
        return VERDICT_NOTHING
    return VERDICT_CONTRADICTION
