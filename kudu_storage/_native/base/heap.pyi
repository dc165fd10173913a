def tune_malloc(arena_count: int) -> None:
    """Make all threads share this many heaps, and keep freed memory for reuse until trim_malloc(). Call it before the
    first thread starts."""

def trim_malloc() -> None:
    """Return the free pages of all heaps to the kernel. Other threads cannot allocate from a heap meanwhile."""

def malloc_bytes() -> int:
    """Return the bytes that are allocated and not freed. It takes time in proportion to the number of free blocks."""

def python_growth_bytes() -> int:
    """Return by how much Python's arenas of small objects have grown since the first call, which starts the count."""
