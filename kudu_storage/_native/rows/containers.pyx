"""Copies the arguments of a write that is encoded later, without running Python code for each row."""

cdef enum:
    NESTING_MAX = 200


def copied_containers(value):
    try:
        return _copied(value, 0)
    except RecursionError:      # It may contain itself, which the write reports.
        return value


cdef object _copied(value, int depth):
    cdef type kind = type(value)
    if depth > NESTING_MAX:
        raise RecursionError
    if kind is list:
        return [_copied(item, depth + 1) for item in <list> value]
    if kind is dict:
        found = (<dict> value).copy()
        for name, item in (<dict> value).items():
            if _is_container(item):
                found[name] = _copied(item, depth + 1)
        return found
    if kind is tuple:
        for item in <tuple> value:
            if _is_container(item):
                return tuple([_copied(one, depth + 1) for one in <tuple> value])
        return value
    if kind is memoryview:
        return value.tobytes()
    return value.copy() if _is_container(value) else value


cdef inline bint _is_container(value) noexcept:
    cdef type kind = type(value)
    return kind is list or kind is dict or kind is tuple or kind is set or kind is bytearray or kind is memoryview
