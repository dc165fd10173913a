def make_spare_chunks() -> None:
    """Map 6 MiB for the arenas that grow next, so that the threads which fill them need not wait for the kernel."""

def drop_spare_chunks(size_bytes: int | None = None) -> None:
    """Return spare chunks of at least this size to the kernel, or all of them."""

def recycle_chunks(size_bytes_max: int) -> None:
    """From now on, keep the chunks of freed arenas as spares, up to this size. At first none are kept."""

def spare_bytes() -> int: ...

def grown_bytes() -> int:
    """Return the size of all arenas that have outgrown their first chunk. All of it is resident."""
