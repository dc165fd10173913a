"""Encodes protobuf fields for Python code, which then need not build and serialize a small message."""

cdef enum:
    WIRE_VARINT = 0
    WIRE_DELIMITED = 2


cdef bytes _field(uint32_t number, int wire_type, uint64_t value, bytes data):
    cdef uint64_t tag = <uint64_t> number << 3 | wire_type
    cdef size_t size = len(data)
    cdef bytes field = PyBytes_FromStringAndSize(NULL, varint_size(tag) + varint_size(value) + size)
    put_bytes(put_varint(put_varint(<uint8_t*> PyBytes_AS_STRING(field), tag), value), data, size)
    return field


def varint_field(uint32_t number, uint64_t value):
    return _field(number, WIRE_VARINT, value, b"")


def bytes_field(uint32_t number, data not None):
    cdef bytes exact = data if type(data) is bytes else bytes(memoryview(data))
    return _field(number, WIRE_DELIMITED, len(exact), exact)


def field_prefix(uint32_t number, uint64_t size):
    return _field(number, WIRE_DELIMITED, size, b"")
