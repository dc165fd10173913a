"""A verifier over the logs of all replicas. It looks again and again, since servers collect their segments.

- An index is committed with one term, on all replicas and for all time.
- Operations with the same term and index are the same operation.
- The timestamps of committed writes rise with their indexes.
- A client's request is committed at one index.
"""
import glob
import itertools
import zlib
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from kudu_storage.errors import BlankSegment, KuduStorageError
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.tools.entries import COMMIT, REPLICATE, WRITE_OP, segment_entries
from soak.harness import Broken


class Logged(NamedTuple):
    kind: int
    timestamp: int
    rows_crc: int
    request: tuple[str, int] | None


class TabletLog:
    """All that the logs of one tablet's replicas have said."""

    def __init__(self) -> None:
        self.committed: dict[int, int] = {}                     # the term, by index
        self.operations: dict[tuple[int, int], Logged] = {}     # by index and term

    def add(self, entry: Any, where: object) -> None:
        """Take in a LogEntryPB."""
        if entry.type == COMMIT:
            op_id = entry.commit.commited_op_id
            if (term := self.committed.setdefault(op_id.index, op_id.term)) != op_id.term:
                raise Broken(f"{where} commits index {op_id.index} with term {op_id.term}, another log with {term}")
        elif entry.type == REPLICATE:
            message = entry.replicate
            rows, request = message.write_request.row_operations, message.request_id
            logged = Logged(message.op_type, message.timestamp, zlib.crc32(rows.indirect_data, zlib.crc32(rows.rows)),
                            (request.client_id, request.seq_no) if message.HasField("request_id") else None)
            if (known := self.operations.setdefault((message.id.index, message.id.term), logged)) != logged:
                raise Broken(f"{where} has {logged} as {message.id.term}.{message.id.index}, another log has {known}")

    def verify(self, tablet_id: str) -> None:
        """Check that timestamps rise, and that no request was committed twice."""
        writes = [(index, logged) for (index, term), logged in sorted(self.operations.items())
                  if self.committed.get(index) == term and logged.kind == WRITE_OP]
        for (_, before), (index, after) in itertools.pairwise(writes):
            if after.timestamp <= before.timestamp:
                raise Broken(f"time goes back at index {index} of {tablet_id}: {before}, then {after}")
        indexes: dict[tuple[str, int], int] = {}
        for index, logged in writes:
            if logged.request is not None and (first := indexes.setdefault(logged.request, index)) != index:
                raise Broken(f"request {logged.request} is committed twice in {tablet_id}: at {first} and {index}")

    @property
    def replaced_count(self) -> int:
        return sum(self.committed.get(index, term) != term for index, term in self.operations)


class LogVerifier:
    def __init__(self, roots: Iterable[Path]) -> None:
        self._roots = list(roots)
        self._read: set[tuple[Path, int]] = set()       # closed segments, with the time of their last change
        self.tablets: defaultdict[str, TabletLog] = defaultdict(TabletLog)

    def look(self, *, servers_run: bool) -> None:
        """Read what is new. A running server may remove or cut a file under the reader, which is no finding."""
        for root in self._roots:
            for path in map(Path, glob.glob(f"{glob.escape(str(root))}/wals/{'?' * 32}/wal-*")):
                try:
                    self._read_segment(path)
                except BlankSegment:
                    pass
                except (KuduStorageError, FileNotFoundError):
                    if not servers_run:
                        raise

    def _read_segment(self, path: Path) -> None:
        version = (path, path.stat().st_mtime_ns)
        if version not in self._read:
            with open_segment(path) as segment:
                log = self.tablets[path.parent.name]
                for entry in segment_entries(segment):
                    log.add(entry, path)
                if segment.closed:
                    self._read.add(version)
