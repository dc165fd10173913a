"""Parses the result of each row operation from a COMMIT. Header only.

    TxResultPB          ops = 1: an OperationResultPB for each row operation, in their order
    OperationResultPB   skip_on_replay = 1 | failed_status = 2 | mutated_stores = 3: two while a flush or compaction runs
    MemStoreTargetPB    mrs_id = 1, with rs_txn_id = 4 for a transaction's MemRowSet; or rs_id = 2 and dms_id = 3

Source: tablet/tablet.proto. Unknown fields are skipped.
"""
from libc.stdint cimport int64_t

from kudu_storage._native.encoding.cursor cimport Cursor, Field, Slice, cursor_left, cursor_of, read_field

cdef enum RowOutcome:
    OUTCOME_FAILED = 0      # failed_status: the server refused it
    OUTCOME_NOTHING = 1     # no mutated store: an ignored operation, or one that changed nothing
    OUTCOME_MUTATED = 2
    OUTCOME_FLUSHED = 3     # skip_on_replay: it did what it did, and that is in a flushed store
    OUTCOME_OPEN = 4        # there is no COMMIT

# A store in memory, as the server that wrote the COMMIT numbered it.
cdef struct StoreName:
    int64_t memrowset       # -1: it is a delta store, and the other two name it
    int64_t rowset
    int64_t delta_store
    int64_t transaction     # whose own MemRowSet it is; -1: it is a store of the tablet


cdef inline int next_result(Cursor* results, Slice* result) noexcept nogil:
    """The next OperationResultPB of a TxResultPB: 1; 0: there is none; -1: malformed."""
    cdef Field field
    while cursor_left(results):
        if not read_field(results, &field):
            return -1
        if field.number == 1 and field.wire == 2:
            result[0] = field.bytes
            return 1
    return 0


cdef inline int outcome_of(Slice result, RowOutcome* outcome) noexcept nogil:
    """What an OperationResultPB says: 0, or -1: malformed."""
    cdef Cursor cursor = cursor_of(result.data, result.size)
    cdef Field field
    cdef bint skipped = False, failed = False, mutated = False
    while cursor_left(&cursor):
        if not read_field(&cursor, &field):
            return -1
        if field.number == 1 and field.wire == 0:
            skipped = field.value != 0
        elif field.number == 2 and field.wire == 2:
            failed = True
        elif field.number == 3 and field.wire == 2:
            mutated = True
    if failed:
        outcome[0] = OUTCOME_FAILED
    elif skipped:
        outcome[0] = OUTCOME_FLUSHED
    else:
        outcome[0] = OUTCOME_MUTATED if mutated else OUTCOME_NOTHING
    return 0


cdef inline int next_store(Cursor* result, StoreName* store) noexcept nogil:
    """The next store that an OperationResultPB names: 1; 0: there is none; -1: malformed."""
    cdef Cursor cursor
    cdef Field field
    while True:
        if cursor_left(result) == 0:
            return 0
        if not read_field(result, &field):
            return -1
        if field.number == 3 and field.wire == 2:
            break
    store.memrowset = store.rowset = store.delta_store = store.transaction = -1
    cursor = cursor_of(field.bytes.data, field.bytes.size)
    while cursor_left(&cursor):
        if not read_field(&cursor, &field):
            return -1
        if field.wire != 0:
            continue
        if field.number == 1:
            store.memrowset = <int64_t> field.value
        elif field.number == 2:
            store.rowset = <int64_t> field.value
        elif field.number == 3:
            store.delta_store = <int64_t> field.value
        elif field.number == 4:
            store.transaction = <int64_t> field.value
    if store.memrowset >= 0:
        store.rowset = store.delta_store = -1
    else:
        store.memrowset = -1
    return 1
