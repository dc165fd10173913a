"""The findings of opening or checking the data directories, worded as by the real `kudu fs check`. Pure.

Repairable entries say whether they were repaired. Missing blocks, malformed records and corrupt records are fatal. The
real tool does not report corrupt records; it stops at them.
"""
from dataclasses import dataclass, field
from typing import Any

from kudu_storage.errors import CorruptionError, KuduStorageError
from kudu_storage.fs.blocks.block_ids import block_name
lazy from kudu_storage.common.protos.text import debug_string


@dataclass(slots=True)
class OrphanedBlock:
    """A block that no tablet references."""

    id: int
    length: int
    repaired: bool = False


@dataclass(slots=True)
class ExtraSpace:
    """A full container that occupies more disk space than its live blocks."""

    container: str
    excess_bytes: int
    repaired: bool = False


@dataclass(slots=True)
class IncompleteContainer:
    """The files of a container that never held a block, or no longer holds any."""

    container: str
    repaired: bool = False


@dataclass(slots=True)
class MalformedRecord:
    """A block record that contradicts its file or other records. `record` is the BlockRecordPB."""

    container: str
    record: Any
    repaired: bool = False


@dataclass(slots=True)
class CorruptContainer:
    """A container with unreadable records. Some of its blocks may be missing, and some deletions lost."""

    container: str
    error: KuduStorageError
    repaired: bool = False


@dataclass(slots=True)
class PartialRecord:
    """A torn record at the end of a container's metadata, from `offset` on."""

    container: str
    offset: int
    repaired: bool = False


@dataclass(slots=True)
class FsReport:
    """Kudu's report of a file system. A list that is None was not checked for."""

    wal_dir: str = ""
    metadata_dir: str = ""
    data_dirs: list[str] = field(default_factory=list)
    live_block_count: int = 0
    live_block_bytes: int = 0
    live_block_bytes_aligned: int = 0
    container_count: int = 0
    full_container_count: int = 0
    missing: list[tuple[int, str]] | None = None                # (block id, tablet id)
    orphaned: list[OrphanedBlock] | None = None
    extra_space: list[ExtraSpace] | None = None
    incomplete: list[IncompleteContainer] | None = None
    malformed: list[MalformedRecord] | None = None
    damaged: list[CorruptContainer] = field(default_factory=list)
    misaligned: list[tuple[str, int]] | None = None             # (container, block id)
    partial: list[PartialRecord] | None = None
    unreadable: list[KuduStorageError] = field(default_factory=list)    # superblocks that do not tell what they need
    unreadable_data: list[KuduStorageError] = field(default_factory=list)       # files of live blocks
    doubts: list[str] = field(default_factory=list)             # why orphaned blocks may be needed all the same
    rocksdb_checked: bool = False                               # nothing to find: that kind is not supported

    @property
    def has_fatal_errors(self) -> bool:
        return bool(self.missing or self.unreadable or self.unreadable_data or self.broken())

    def broken(self) -> list[str]:
        """Return the containers with malformed or corrupt records."""
        entries = [*(self.malformed or ()), *self.damaged]
        return list(dict.fromkeys(entry.container for entry in entries if not entry.repaired))

    def raise_if_fatal(self) -> None:
        """Raise CorruptionError for what cannot be repaired."""
        if not self.has_fatal_errors:
            return
        corrupt = [entry for entry in self.damaged if not entry.repaired]
        places = [*self.broken(), *(error.path for error in (*self.unreadable, *self.unreadable_data))]
        raise CorruptionError(
            "found at least one fatal error in block manager on-disk state: "
            f"{len(self.missing or ())} missing blocks, {len(self.malformed or ())} malformed records"
            + (f", {len(corrupt)} corrupt containers" if corrupt else "")
            + (f", {len(self.unreadable)} unreadable superblocks" if self.unreadable else "")
            + (f", {len(self.unreadable_data)} unreadable data files" if self.unreadable_data else ""),
            path=places[0] if places else None,
            advice="kudu-storage fs check to list them, then copy the affected tablets from other replicas")

    def text(self) -> str:
        """Format the report as the real tool does."""
        return "".join((
            "FS layout report\n--------------------\n",
            f"wal directory: {self.wal_dir}\nmetadata directory: {self.metadata_dir}\n",
            f"{len(self.data_dirs)} data directories: {', '.join(self.data_dirs)}\n",
            f"Total live blocks: {self.live_block_count}\nTotal live bytes: {self.live_block_bytes}\n",
            f"Total live bytes (after alignment): {self.live_block_bytes_aligned}\n",
            f"Total number of LBM containers: {self.container_count} ({self.full_container_count} full)\n",
            self._missing_text(), self._orphaned_text(), self._extra_space_text(),
            _count_text(self.incomplete, "Total incomplete LBM containers", "incomplete LBM containers"),
            self._malformed_text(), self._corrupt_text(), self._misaligned_text(),
            _count_text(self.partial, "Total LBM partial records", "partial LBM records"),
            "Total corrupted LBM metadata records in RocksDB: 0 (0 repaired)\n" if self.rocksdb_checked
            else _unchecked("corrupted LBM rdb records"),
        ))

    def _missing_text(self) -> str:
        if self.missing is None:
            return _unchecked("missing blocks")
        by_tablet: dict[str, list[str]] = {}
        for block_id, tablet in self.missing:
            by_tablet.setdefault(tablet, []).append(block_name(block_id))
        return f"Total missing blocks: {len(self.missing)}\n" + "".join(
            f"Fatal error: tablet {tablet} missing blocks: [ {', '.join(names)} ]\n"
            for tablet, names in by_tablet.items())

    def _orphaned_text(self) -> str:
        if self.orphaned is None:
            return _unchecked("orphaned blocks")
        repaired = [block for block in self.orphaned if block.repaired]
        return (f"Total orphaned blocks: {len(self.orphaned)} ({len(repaired)} repaired)\n"
                f"Total orphaned block bytes: {sum(block.length for block in self.orphaned)} "
                f"({sum(block.length for block in repaired)} repaired)\n")

    def _extra_space_text(self) -> str:
        if self.extra_space is None:
            return _unchecked("full LBM containers with extra space")
        repaired = [entry for entry in self.extra_space if entry.repaired]
        return (f"Total full LBM containers with extra space: {len(self.extra_space)} ({len(repaired)} repaired)\n"
                "Total full LBM container extra space in bytes: "
                f"{sum(entry.excess_bytes for entry in self.extra_space)} "
                f"({sum(entry.excess_bytes for entry in repaired)} repaired)\n")

    def _malformed_text(self) -> str:
        if self.malformed is None:
            return _unchecked("malformed LBM records")
        return "".join(f"{'Repaired' if entry.repaired else 'Fatal error'}: malformed record in container "
                       f"{entry.container}: {debug_string(entry.record)}\n"
                       for entry in self.malformed)

    def _corrupt_text(self) -> str:
        return "".join((
            *(f"{'Repaired' if entry.repaired else 'Fatal error'}: corrupt records in container {entry.container}: "
              f"{entry.error}\n" for entry in self.damaged),
            *(f"Fatal error: unreadable superblock: {error}\n" for error in self.unreadable),
            *(f"Fatal error: unreadable data file: {error}\n" for error in self.unreadable_data)))

    def _misaligned_text(self) -> str:
        if self.misaligned is None:
            return _unchecked("misaligned LBM blocks")
        return "".join(f"Misaligned block in container {container}: {block_name(block_id)}\n"
                       for container, block_id in self.misaligned)


def _unchecked(what: str) -> str:
    return f"Did not check for {what}\n"


def _count_text(entries: list[Any] | None, title: str, what: str) -> str:
    if entries is None:
        return _unchecked(what)
    return f"{title}: {len(entries)} ({sum(entry.repaired for entry in entries)} repaired)\n"
