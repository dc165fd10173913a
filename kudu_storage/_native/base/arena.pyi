def make_spare_chunks() -> None:
    """Map 6 MiB for the arenas that grow next, so that the threads which fill them need not wait for the kernel."""

def drop_spare_chunks() -> None: ...
