def moment(text: bytes, order: str = "", century: int = 0) -> tuple[int, int, int | None] | str:
    """Days since 1970, microseconds of the day and the zone's offset in seconds, None without one; or why not.

    `order`: "dmy", "mdy" or "ymd", "" for unknown. For messages and tests.
    """

def date_signs(text: bytes) -> int:
    """What it tells about the order of day and month, as bits of moments.pyx; for tests."""
