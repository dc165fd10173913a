from kudu_storage._native.wal.page import SharedPage

class Truncations:
    """The truncations and replacements of a log since it was opened. Thread-safe."""

    def __init__(self, page: SharedPage | None = None) -> None:
        """With the page of a shared log, it has those of all processes."""
    @property
    def count(self) -> int:
        """How many cuts and replacements there were."""
    def add(self, stayed: int) -> None:
        """Operations above `stayed` are cut off."""
    def since(self, count: int) -> tuple[int, int]:
        """(how many there were, the lowest index that stayed in those after the first `count`, 2**63 - 1: none)."""
