def numeral(text: bytes, mark: str) -> tuple[bool, int, int, int] | str:
    """Whether it is negative, its digits, exponent and last place; or why not. `mark`: "." or ",", "" for unknown. For
    tests."""

def real(text: bytes, mark: str, single: bool = False) -> float | str:
    """The nearest float, or why not; for tests."""

def signs(text: bytes) -> int:
    """What it tells about the decimal mark, as bits of numerals.pyx; for tests."""
