"""A logged write request, parsed only as far as applying it requires. Its fields point into the request's bytes.

Source: tserver/tserver.proto (WriteRequestPB), common/wire_protocol.proto (RowOperationsPB). Unknown fields are skipped.
"""

# kudu.ExternalConsistencyMode
cdef enum:
    CLIENT_PROPAGATED = 1
    COMMIT_WAIT = 2

cdef struct WriteRequest:
    Slice tablet_id
    Slice schema                # SchemaPB: the client's columns
    Slice rows                  # RowOperationsPB: for decode_row() of decoded_row.pxd
    Slice indirect
    int64_t auto_counter        # of the auto-incrementing column, before the first row
    uint64_t propagated         # the highest timestamp that the client has seen; 0: none
    int consistency
    bint has_transaction

# False: malformed.
cdef bint parse_write_fields(Slice request, WriteRequest* write) noexcept nogil


cdef inline bint parse_write(Slice request, WriteRequest* write) noexcept nogil:
    """False: malformed, or without a schema."""
    return parse_write_fields(request, write) and write.schema.data != NULL
