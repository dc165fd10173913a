"""A shallow parser of WriteRequestPB. Declared in write_request.pxd."""


cdef bint parse_write_fields(Slice request, WriteRequest* write) noexcept nogil:
    """Shallow parse of a tserver.WriteRequestPB; False: malformed."""
    cdef Cursor cursor, inner
    cdef Field field
    memset(write, 0, sizeof(WriteRequest))
    write.consistency = CLIENT_PROPAGATED
    if request.data == NULL:
        return False
    cursor = cursor_of(request.data, request.size)
    while cursor_left(&cursor):
        if not read_field(&cursor, &field):
            return False
        if field.number == 2 and field.wire == 2:
            write.schema = field.bytes
        elif field.number == 3 and field.wire == 2:
            inner = cursor_of(field.bytes.data, field.bytes.size)
            while cursor_left(&inner):
                if not read_field(&inner, &field):
                    return False
                if field.number == 2 and field.wire == 2:
                    write.rows = field.bytes
                elif field.number == 3 and field.wire == 2:
                    write.indirect = field.bytes
        elif field.number == 1 and field.wire == 2:
            write.tablet_id = field.bytes
        elif field.number == 4 and field.wire == 0 and field.value <= COMMIT_WAIT:
            write.consistency = <int> field.value
        elif field.number == 5 and field.wire == 1:
            write.propagated = field.value
        elif field.number == 7 and field.wire == 0:
            write.has_transaction = True
        elif field.number == 8 and field.wire == 2:
            inner = cursor_of(field.bytes.data, field.bytes.size)
            while cursor_left(&inner):
                if not read_field(&inner, &field):
                    return False
                if field.number == 1 and field.wire == 0:
                    write.auto_counter = <int64_t> field.value
    return True
