"""Protobuf's base-128 varints, for a few numbers at a time. Pure. Bulk work is native (_native/encoding)."""


def encode_varint(value: int) -> bytes:
    """Encode a non-negative `value` with seven bits in each byte, least significant first."""
    if value <= 0x7F:
        return bytes((value,))
    if value <= 0x3FFF:
        return bytes((value & 0x7F | 0x80, value >> 7))
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
