def varint_field(number: int, value: int) -> bytes:
    """Encode a field that holds a boolean, or an integer that is not negative."""

def bytes_field(number: int, data: bytes | bytearray | memoryview) -> bytes:
    """Encode a length-delimited field: a string, bytes or a message."""

def field_prefix(number: int, size: int) -> bytes:
    """Encode the tag and the length of a length-delimited field, whose data is sent without being copied."""
