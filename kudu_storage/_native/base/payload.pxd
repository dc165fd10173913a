"""Validation of payloads: bytes and other contiguous buffers are accepted; numbers, strings and lists are not."""

# The payload as bytes. Raises WrongType.
cpdef bytes payload_bytes(object payload)
# A batch's payloads, not looked at yet. Raises WrongType for what is one payload, or none.
cpdef list payload_list(object payloads)
# Whether it is a contiguous buffer of two dimensions that is not empty. If so, the caller releases `view`.
cdef bint get_rows(object payloads, Py_buffer* view) except -1
