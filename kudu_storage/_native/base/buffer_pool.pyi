def kept_bytes() -> int:
    """What is kept for later."""

def drop_all() -> None:
    """Give everything kept back to the C library."""

def limit_kept(size_bytes: int) -> None:
    """Keep no more than this from now on, and never more than 64 MiB."""
