"""What servers did in the background, told by their files: a run without flushes or collected logs proves less."""
import contextlib
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.wal.reader import list_segments

KINDS = ("rowsets written", "rowsets compacted", "log segments collected")


class ReplicaMaintenance:
    """The counts are lower bounds: what comes and goes between two looks is missed."""

    def __init__(self, roots: Iterable[Path], counts: Counter[str]) -> None:
        self._roots, self._counts = list(roots), counts
        self._seen: dict[tuple[Path, str], tuple[set[int], int]] = {}       # rowsets, the first segment

    def forget(self) -> None:
        """Replicas were copied, so that their files have changed for another reason."""
        self._seen.clear()

    def look(self, tablet_ids: Iterable[str]) -> None:
        for tablet_id in tablet_ids:
            for root in self._roots:
                with contextlib.suppress(KuduStorageError, IndexError):     # the server has no such replica now
                    self._look_at(root, tablet_id)

    def _look_at(self, root: Path, tablet_id: str) -> None:
        rowsets = {rowset.id for rowset in read_superblock(root / "tablet-meta" / tablet_id).rowsets}
        first = list_segments(root / "wals" / tablet_id)[0].sequence
        rowsets_before, first_before = self._seen.get((root, tablet_id), (rowsets, first))
        self._seen[root, tablet_id] = rowsets, first
        news = len(rowsets - rowsets_before), len(rowsets_before - rowsets), max(0, first - first_before)
        self._counts.update(dict(zip(KINDS, news, strict=True)))
