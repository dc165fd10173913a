"""One pass over the logs and tablets in a directory. It changes nothing and takes no lock, so a writer may be running.
"""
import contextlib
import os
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path

from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import KuduStorageError, MissingKey
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.blocks.directories import INSTANCE_FILE, read_directory_instance
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, TABLET_META, TabletFiles
from kudu_storage.fs.instance import read_instance
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import READY, read_superblock
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.scrub.tablets import BlockItems, superblock_item
from kudu_storage.wal.backup.throttle import Throttle
from kudu_storage.wal.log_files import small_faults, verdict_of
from kudu_storage.wal.reader import list_segments
from kudu_storage.wal.scrub.items import Item, file_identity, file_item, problem_of
from kudu_storage.wal.scrub.log_items import stored_faults
from kudu_storage.wal.scrub.reader import DiskReader
from kudu_storage.wal.tools.verify import VerifyReport, verify


class OfflineScrub:
    """Calls `report` with each problem. Like a backup, it slows down while one of `log_directories` is written."""

    def __init__(self, log_directories: list[str], bytes_per_s: int | None, report: Callable[[str], object]) -> None:
        self._throttle, self._report = Throttle(log_directories), report
        self.reader = DiskReader(bytes_per_s, self._pause)
        self.problem_count = 0

    def check(self, items: Iterable[Item], prefix: str = "") -> bool:
        """Return whether all these items are intact."""
        count = self.problem_count
        for item in items:
            if (error := problem_of(item, self.reader)) is not None:
                self._found(f"{prefix}{error}")
        return self.problem_count == count

    def check_log(self, directory: Path) -> VerifyReport:
        """Verify a log as `wal verify` does, which includes its last segment."""
        def reload_next(_: object = None) -> None:
            if (file := next(files, None)) is not None:
                with contextlib.suppress(OSError):      # The verifier meets the same error, and knows if it counts.
                    self.reader.reload(file.path)

        try:
            earlier, listed = small_faults(verdict_of(directory)), list_segments(directory)
            for file in listed:     # The verifier begins with the headers and footers of all segments.
                with contextlib.suppress(OSError):
                    self.reader.reload(file.path, 0, 1)
                    self.reader.reload(file.path, max(os.stat(file.path).st_size - 1, 0))
            files = iter(listed)
            reload_next()
            report = verify(directory, reload_next)
            for fault in stored_faults(str(directory)):
                if fault in earlier:        # A file that is being created is empty for a moment.
                    self._found(str(fault))
        except OSError as error:
            self._found(str(error))
            return VerifyReport((), ())
        for problem in report.problems:
            self._found(f"{directory}: {replace(problem, advice=None)}")
        return report

    def check_instances(self, roots: ServerRoots) -> None:
        self.check(file_item("instance", root / INSTANCE, read_instance)
                   for root in dict.fromkeys((roots.wal_root, roots.metadata_root, *roots.data_roots)))

    def check_member(self, roots: ServerRoots, files: TabletFiles) -> VerifyReport:
        """Verify a replica's consensus metadata and its log, which it may lack until its first term."""
        path = roots.metadata_root / CONSENSUS_META / files.tablet_id
        is_intact = self.check([file_item("consensus metadata", path, read_consensus_metadata)])
        if is_intact and files.log_dir is None and not read_consensus_metadata(path).message.current_term:
            return VerifyReport((), ())
        return self.check_log(files.log_dir or files.wal_dir)

    def check_tablets(self, roots: ServerRoots, tablets: Iterable[TabletFiles]) -> None:
        # The block manager is opened last, so that it knows all blocks of these superblocks.
        superblocks = dict(self._ready_superblocks(roots, tablets))
        try:
            blocks = open_block_manager(roots.data_roots, read_only=True)
        except KuduStorageError as error:
            if is_shortage(error) or isinstance(error, MissingKey):
                raise
            self._found(f"no block can be read: {error}")
            return
        with blocks:
            self.check(file_item("instance", one.path / INSTANCE_FILE, lambda path: read_directory_instance(Path(path)))
                       for one in blocks.directories.healthy())
            for directory in blocks.directories.all:
                if directory.failure is not None:
                    self._found(str(directory.failure))
            for container in blocks.report.broken():
                self._found(f"{container}: the container has corrupt records, or lacks data that they describe")
            for path, superblock in superblocks.items():
                self.check(BlockItems(_watched(path), blocks).of(superblock), f"tablet {path.name}: ")

    def _ready_superblocks(self, roots: ServerRoots, tablets: Iterable[TabletFiles]
                           ) -> Iterator[tuple[Path, pb.TabletSuperBlockPB]]:
        """Verify all but the blocks. A tombstone or an unfinished copy needs neither a log nor blocks."""
        for files in tablets:
            path = roots.metadata_root / TABLET_META / files.tablet_id
            if not self.check([superblock_item(path, partial(_logged_generation, files))]):
                self.check_member(roots, files)
            elif (superblock := read_superblock(path)).tablet_data_state == READY:
                count = self.problem_count
                if not self.check_member(roots, files).segments and self.problem_count == count \
                        and (superblock.message.rowsets or any(files.wal_dir.glob("index.*"))):
                    self._found(f"{files.wal_dir}: the tablet has had operations, but its log has no segments")
                yield path, superblock.message
            elif files.cmeta_path is not None:
                self.check([file_item("consensus metadata", files.cmeta_path, read_consensus_metadata)])

    def _found(self, problem: str) -> None:
        self.problem_count += 1
        self._report(problem)

    def _pause(self, seconds: float) -> None:
        if seconds:
            time.sleep(seconds)
        else:
            self._throttle.step()


def _logged_generation(files: TabletFiles) -> Generation:
    return Generation.of_file(generation_file(files.log_dir or files.wal_dir))


def _watched(path: Path) -> Callable[[], pb.TabletSuperBlockPB]:
    """Return a function that returns the current superblock, and reads it only if it was replaced."""
    read = lru_cache(1)(lambda _: read_superblock(path).message)
    return lambda: read(file_identity(path))
