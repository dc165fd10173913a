from typing import Self, final

@final
class KeyIntervals:
    """The values that a scan wants in the first columns of the key.

    Args:
        columns: For each of them its width, or 0 for a byte string, and ascending, disjoint intervals [lower, upper) of
            the encoded key's bytes from that column on. An upper end of None is open.
    """

    def __new__(cls, columns: list[tuple[int, list[tuple[bytes, bytes | None]]]]) -> Self: ...
