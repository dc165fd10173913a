"""Decodes logged write requests and passes them to an Applier. Used by replay, by tablet bootstrap and by
followers.

- A write that brought its COMMIT's results does what they say; one without does what the rows' state allows.
- A write whose rows are all in flushed stores, by its COMMIT, is passed over without decoding a row.
- Python runs once for each schema of a client, never for an operation or a row.
May not touch: files but rowsets' keys, locks. One thread at a time.
"""

# Beside those of apply_write().
cdef enum:
    APPLY_NEEDS_SCHEMA = 1      # `wanted_schema` is a client's SchemaPB: call add_schema(), then apply the write again
    APPLY_TRANSACTION = 2       # it belongs to a multi-row transaction, whose outcome the caller must know first

cdef class LoggedWrites:
    cdef readonly Applier applier
    cdef ClientSchemas schemas
    cdef Slice wanted_schema        # points into the request
    cdef uint32_t cell_bytes_max    # of the rows of a new write; 0: there is no limit, for either
    cdef size_t key_bytes_max
    cdef int64_t found_until        # writes up to this index may be in a rowset although they have no COMMIT
    cdef bint is_committing         # the writes in hand are those of a transaction that has committed

    # Applies a WriteRequestPB. The caller sets what `write` says of index, time and COMMIT.
    cdef int apply(self, Slice request, WriteOperation* write) except APPLY_RAISED nogil
    # Adds the rows to applier.ahead that the write changes on disk, by its COMMIT, and notes where they begin. False: its schema
    # is not known yet, or its bytes are wrong; that shows when it is applied.
    cdef bint look_ahead(self, Slice request, WriteOperation* write) noexcept nogil
    # Notes the keys that a write names in `keys`, which has no rows. As apply().
    cdef int note_keys(self, Slice request, WriteOperation* write, MemRowSet keys) except APPLY_RAISED nogil
    cdef int add_schema(self, bytes schema, Projection projection) except -1
    # add_schema() of `wanted_schema`, whose request is still there.
    cdef int add_wanted(self) except -1
    cdef int use_layout(self, RowLayout layout) except -1
    # Raises the error that a status of apply() stands for.
    cdef int raise_trouble(self, int status, int64_t term, int64_t index) except -1
    cdef int _pass_over(self, Slice results, bint trusts_marks) noexcept nogil
    cdef bint _changes_rowsets(self, Slice results) noexcept nogil


cdef inline bint is_in_timestamp_order(int op_type, Slice request) noexcept nogil:
    """Whether all operations after this one in the log have later timestamps. A Kudu leader gives a COMMIT_WAIT write a future
    timestamp, and lets a configuration change overtake writes that have their timestamps already."""
    cdef WriteRequest write
    if op_type != OP_WRITE:
        return op_type != OP_CHANGE_CONFIG
    return parse_write(request, &write) and write.consistency != COMMIT_WAIT
