"""Unescapes strings, and decodes binary values that are written as text. Pure."""

cdef int8_t[256] _sixes         # the value of a letter of base64, -1 for others
cdef int8_t[256] _nibbles       # of a hexadecimal digit


def _fill():
    memset(_sixes, 0xFF, 256)
    memset(_nibbles, 0xFF, 256)
    for value, letter in enumerate("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"):
        _sixes[ord(letter)] = value
    for value in range(16):
        _nibbles[ord(f"{value:x}")] = _nibbles[ord(f"{value:X}")] = value


_fill()


cdef int64_t unquoted(const uint8_t* text, size_t size, bint backslash, uint8_t* out) noexcept nogil:
    """Each gives how many bytes it wrote to `out`, which has room for `size`; -1: the text is not of that form.
    Quotes that are written twice (CSV), or behind a backslash where `backslash` is set.
    """
    cdef size_t at = 0, written = 0
    while at < size:
        if at + 1 < size and (text[at + 1] == c'"' or (backslash and text[at + 1] == c'\\')) \
                and text[at] == (c'\\' if backslash else c'"'):
            at += 1
        out[written] = text[at]
        written += 1
        at += 1
    return <int64_t> written


cdef inline int32_t four_digits(const uint8_t* text) noexcept nogil:
    cdef int32_t a = _nibbles[text[0]], b = _nibbles[text[1]], c = _nibbles[text[2]], d = _nibbles[text[3]]
    return -1 if (a | b | c | d) < 0 else a << 12 | b << 8 | c << 4 | d


cdef size_t put_character(uint32_t character, uint8_t* out) noexcept nogil:
    if character < 0x80:
        out[0] = <uint8_t> character
        return 1
    if character < 0x800:
        out[0], out[1] = <uint8_t> (0xC0 | character >> 6), <uint8_t> (0x80 | character & 63)
        return 2
    if character < 0x10000:
        out[0], out[1] = <uint8_t> (0xE0 | character >> 12), <uint8_t> (0x80 | character >> 6 & 63)
        out[2] = <uint8_t> (0x80 | character & 63)
        return 3
    out[0], out[1] = <uint8_t> (0xF0 | character >> 18), <uint8_t> (0x80 | character >> 12 & 63)
    out[2], out[3] = <uint8_t> (0x80 | character >> 6 & 63), <uint8_t> (0x80 | character & 63)
    return 4


cdef int64_t unescaped_json(const uint8_t* text, size_t size, uint8_t* out) noexcept nogil:
    """Escapes of JSON. Half a character (a lone surrogate) is not of that form."""
    cdef size_t at = 0, written = 0
    cdef int32_t character, second
    cdef uint8_t letter
    while at < size:
        letter = text[at]
        at += 1
        if letter != c'\\':
            out[written] = letter
            written += 1
            continue
        if at == size:
            return -1
        letter = text[at]
        at += 1
        if letter == c'u':
            if size - at < 4:
                return -1
            character = four_digits(text + at)
            at += 4
            if 0xD800 <= character < 0xDC00 and size - at >= 6 and text[at] == c'\\' and text[at + 1] == c'u':
                second = four_digits(text + at + 2)
                if second < 0xDC00 or second > 0xDFFF:
                    return -1
                character = 0x10000 + ((character - 0xD800) << 10) + second - 0xDC00
                at += 6
            if character < 0 or 0xD800 <= character < 0xE000:
                return -1
            written += put_character(<uint32_t> character, out + written)
            continue
        if letter == c'n':
            letter = 10
        elif letter == c't':
            letter = 9
        elif letter == c'r':
            letter = 13
        elif letter == c'b':
            letter = 8
        elif letter == c'f':
            letter = 12
        elif letter != c'"' and letter != c'\\' and letter != c'/':
            return -1
        out[written] = letter
        written += 1
    return <int64_t> written


cdef int64_t from_base64(const uint8_t* text, size_t size, uint8_t* out) noexcept nogil:
    """Base64 with or without the signs that fill it up."""
    cdef size_t at = 0, written = 0
    cdef int32_t a, b, c, d
    if size % 4 == 0 and size and text[size - 1] == c'=':
        size -= 2 if text[size - 2] == c'=' else 1
    if size % 4 == 1:
        return -1
    while at < size:
        a, b = _sixes[text[at]], _sixes[text[at + 1]]
        c = _sixes[text[at + 2]] if at + 2 < size else 0
        d = _sixes[text[at + 3]] if at + 3 < size else 0
        if (a | b | c | d) < 0:
            return -1
        out[written] = <uint8_t> (a << 2 | b >> 4)
        written += 1
        if at + 2 < size:
            out[written] = <uint8_t> (b << 4 | c >> 2)
            written += 1
        if at + 3 < size:
            out[written] = <uint8_t> (c << 6 | d)
            written += 1
        at += 4
    return <int64_t> written


cdef int64_t from_hex(const uint8_t* text, size_t size, uint8_t* out) noexcept nogil:
    """Hexadecimal digits, behind 0x or \\x perhaps."""
    cdef size_t at = 0
    cdef int32_t a, b
    if size >= 2 and ((text[0] == c'0' and text[1] | 0x20 == c'x') or (text[0] == c'\\' and text[1] == c'x')):
        at = 2
    if size % 2:
        return -1
    text += at
    size -= at
    for at in range(size // 2):
        a, b = _nibbles[text[2 * at]], _nibbles[text[2 * at + 1]]
        if (a | b) < 0:
            return -1
        out[at] = <uint8_t> (a << 4 | b)
    return <int64_t> (size // 2)


def decoded(bytes text not None, str form not None):
    cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(text)
    cdef size_t size = <size_t> PyBytes_GET_SIZE(text)
    cdef bytes out = PyBytes_FromStringAndSize(NULL, <Py_ssize_t> size)
    cdef uint8_t* room = <uint8_t*> PyBytes_AS_STRING(out)
    cdef int64_t written
    if form == "json":
        written = unescaped_json(data, size, room)
    elif form == "base64":
        written = from_base64(data, size, room)
    elif form == "hex":
        written = from_hex(data, size, room)
    else:
        written = unquoted(data, size, form == "backslash", room)
    return None if written < 0 else out[:written]
