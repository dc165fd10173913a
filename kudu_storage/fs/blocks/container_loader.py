"""Loads the containers of a data directory, and repairs what crashes left there.

The repairs run in this order, and another crash may interrupt any of them:

    a torn record at the end of a metadata file         truncated, durably
    files that never held a block                       removed
    a full container without live blocks                removed, unless it alone records the highest block id
    a full container with more space than it needs      truncated after its last block
    a full container with at most half its records live metadata rewritten
    another container with many records, few live       metadata rewritten, if its next offset stays the same
    allocated space between live blocks                 freed, after the records are durable

A container with corrupt or malformed records is not touched, because they may be all that locates some blocks. The
blocks of its intact records are loaded. While a needed block is missing, nothing is repaired (log_manager.py).
"""
import os
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from kudu_storage._native.base import Disk
from kudu_storage.errors import BadFormat, CorruptionError, DirectoryFailed, KuduStorageError, MissingKey
from kudu_storage.fs.blocks.container import DATA_SUFFIX, METADATA_SUFFIX, Container
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.blocks.options import BlockOptions
from kudu_storage.fs.blocks.records import TYPE, align_up, fold, gaps, survivors, torn_tail
from kudu_storage.fs.blocks.report import (
    CorruptContainer,
    ExtraSpace,
    FsReport,
    IncompleteContainer,
    MalformedRecord,
    PartialRecord,
)
from kudu_storage.fs.files.encryption import cipher_of, content_offset, decrypted
from kudu_storage.fs.files.pb_container import PbContainer, parse_container

# Shorter metadata files hold nothing (Kudu's kPBContainerMinimumValidLength).
_METADATA_BYTES_MIN = 12
# Files may take so much more than their blocks: file systems count in their own ways (Kudu's default).
_EXCESS_FRACTION = 0.10
_DEAD_RECORDS_MAX = 256


@dataclass(slots=True)
class Loaded:
    """One directory's containers, and their part of the report."""

    directory: DataDirectory
    disk: Disk
    containers: list[Container] = field(default_factory=list)
    incomplete: list[IncompleteContainer] = field(default_factory=list)
    partial: dict[str, PartialRecord] = field(default_factory=dict)         # by container path
    extra_space: dict[str, ExtraSpace] = field(default_factory=dict)
    malformed: list[MalformedRecord] = field(default_factory=list)
    damaged: list[CorruptContainer] = field(default_factory=list)
    misaligned: list[tuple[str, int]] = field(default_factory=list)


def is_full(container: Container, options: BlockOptions) -> bool:
    """Return whether the container accepts no more blocks."""
    return container.is_retired or container.next_offset >= options.container_bytes_max \
        or container.record_count >= options.container_records_max


def wants_compaction(container: Container) -> bool:
    """Return whether at most half of the records are live, and a rewrite would drop some."""
    needed = len(container.live) + (0 if container.id_max in container.live or not container.id_max else 2)
    return len(container.live) * 2 <= container.record_count and needed < container.record_count


# -- reading -----------------------------------------------------------------------------------------------------------
def load_directory(directory: DataDirectory, disk: Disk, options: BlockOptions, *, read_only: bool) -> Loaded:
    """Load all containers of a directory, without writing.

    A problem with a container's files affects only that container. Raises DirectoryFailed.
    """
    loaded = Loaded(directory, disk)
    for name in _container_names(directory):
        container = Container(directory, name, disk)
        try:
            if _load(container, loaded):
                loaded.containers.append(container)
                _examine(container, loaded, options)
                if not read_only:
                    container.retire_if_encrypted()
        except FileNotFoundError as error:
            if not read_only:       # else the server may have removed it meanwhile
                _lost(container, loaded,
                      CorruptionError("the data file or the metadata file of a log block container is missing",
                                                         path=error.filename))
        except OSError as error:
            trouble = directory.classify(error)
            if isinstance(trouble, DirectoryFailed):
                raise trouble from error
            _lost(container, loaded, trouble)
    return loaded


def _lost(container: Container, loaded: Loaded, trouble: KuduStorageError) -> None:
    """Record a container as corrupt, with no known blocks."""
    container.live, container.corruption = {}, trouble
    loaded.containers.append(container)
    loaded.damaged.append(CorruptContainer(container.path, trouble))


def _container_names(directory: DataDirectory) -> Iterator[str]:
    try:
        names = os.listdir(directory.path)
    except OSError as error:
        raise directory.classify(error) from error
    stems = {name.removesuffix(suffix) for name in names for suffix in (DATA_SUFFIX, METADATA_SUFFIX)
             if name.endswith(suffix)}
    yield from sorted(stems)


def _load(container: Container, loaded: Loaded) -> bool:
    """Read one container's metadata. False if it holds nothing and was noted as incomplete."""
    data_size, stored = _size(container.data_path), _bytes(container.metadata_path)
    header_bytes = container.header.length
    if len(stored or b"") < header_bytes + _METADATA_BYTES_MIN and (data_size or 0) <= header_bytes:
        loaded.incomplete.append(IncompleteContainer(container.path))
        return False
    if stored is None:
        raise FileNotFoundError(2, "missing", container.metadata_path)
    metadata = stored
    try:
        cipher = cipher_of(stored, container.metadata_path, container.directory.key)
        metadata = decrypted(stored, cipher)
        records = parse_container(metadata, container.metadata_path, tolerant=True, start=content_offset(cipher))
        if records.type_name != TYPE:
            raise BadFormat(f"the container holds {records.type_name}, not {TYPE}", path=container.metadata_path)
    except MissingKey:      # not corruption, which a repair would remove
        raise
    except KuduStorageError as error:
        _take_survivors(container, loaded, None, metadata, error)
        return True
    if records.error is not None and not torn_tail(records, metadata, stored):
        _take_survivors(container, loaded, records, metadata, records.error)
        return True
    if data_size is None:
        folded = fold(records.records, lambda: sys.maxsize, container.metadata_path)
        if records.error is None and not folded.live and not folded.malformed:
            loaded.incomplete.append(IncompleteContainer(container.path))
            return False
        raise FileNotFoundError(2, "missing", container.data_path)
    folded = fold(records.records, lambda: _size(container.data_path) or 0, container.metadata_path)
    container.take(folded)
    container.data_end, container.metadata_end = data_size, records.offsets[-1]
    if folded.malformed:
        loaded.malformed += (MalformedRecord(container.path, record) for record in folded.malformed)
        container.corruption = CorruptionError(f"{len(folded.malformed)} malformed block records",
                                               path=container.metadata_path)
    if records.error is not None:
        container.has_torn_tail = True
        loaded.partial[container.path] = PartialRecord(container.path, records.offsets[-1])
    return True


def _take_survivors(container: Container, loaded: Loaded, records: PbContainer | None, metadata: bytes,
                    corruption: KuduStorageError) -> None:
    """Load a corrupt container's intact records. A block whose DELETE record is lost reappears, unreferenced."""
    folded = fold(survivors(records, metadata), lambda: _size(container.data_path) or 0, container.metadata_path)
    container.take(folded)
    container.data_end, container.metadata_end = _size(container.data_path) or 0, len(metadata)
    container.corruption = corruption
    loaded.damaged.append(CorruptContainer(container.path, corruption))


def _size(path: str) -> int | None:
    try:
        return os.stat(path).st_size
    except FileNotFoundError:
        return None


def _bytes(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def _examine(container: Container, loaded: Loaded, options: BlockOptions) -> None:
    """Record misaligned blocks, and the excess space of a full container."""
    size = container.directory.block_size
    if container.corruption is not None:
        return
    loaded.misaligned += ((container.path, block_id) for block_id, extent in container.live.items()
                          if extent.offset % size)
    if is_full(container, options):
        taken, needed = container.allocated_bytes(), container.live_bytes_aligned
        if taken > needed * (1 + _EXCESS_FRACTION):
            loaded.extra_space[container.path] = ExtraSpace(container.path, taken - needed)


# -- repairing ---------------------------------------------------------------------------------------------------------
def cut_torn_records(loaded: Loaded) -> None:
    """Truncate the torn tails of a locked directory's metadata files. Raises DirectoryFailed, DiskError."""
    for container in _sound(loaded):
        if container.has_torn_tail:
            with container.open_records(to_append=False) as fd:
                container.cut_records(fd)
            loaded.partial[container.path].repaired = True


def free_space(loaded: Loaded, options: BlockOptions, id_max: int) -> None:
    """Free what no live block of a locked directory needs. `id_max` is the highest id in any container.

    Raises DirectoryFailed. Lack of space only postpones a part of the work.
    """
    for entry in loaded.incomplete:
        Container(loaded.directory, os.path.basename(entry.container), loaded.disk).remove_files()
        entry.repaired = True
    for container in _sound(loaded):
        if not is_full(container, options):
            _tidy(container, may_compact=_is_slow_to_load(container))
        elif not container.live and not container.records_id(id_max):
            container.remove_files()
            loaded.containers.remove(container)
        else:
            _tidy(container, may_compact=True)
        if container.path in loaded.extra_space:
            loaded.extra_space[container.path].repaired = True


def _sound(loaded: Loaded) -> list[Container]:
    return [container for container in loaded.containers if container.knows_all_blocks]


def _is_slow_to_load(container: Container) -> bool:
    """Return whether a container that is not full should drop its dead records, which each opening would read.

    The records that remain must cover its last block, or that space would be written again.
    """
    if container.record_count - len(container.live) < _DEAD_RECORDS_MAX:
        return False
    kept = [*container.live.values(), *([] if container.id_max_extent is None else [container.id_max_extent])]
    end = max((extent.end for extent in kept), default=0)
    return align_up(end, container.directory.block_size) >= container.next_offset


def _tidy(container: Container, *, may_compact: bool) -> None:
    if may_compact and wants_compaction(container):
        try:
            container.compact(int(time.time() * 1e6))
        except DirectoryFailed:
            raise
        except KuduStorageError:
            pass        # want of space: the old file stays and is as good
    _reclaim(container)


def _reclaim(container: Container) -> None:
    """Punch holes for deleted blocks, and for those that a crash left without a record."""
    size = container.directory.block_size
    # After a power loss, the file's size does not tell how much of the space behind the last block is allocated.
    if container.data_end > container.next_offset:
        container.cut_data(container.next_offset)
    if container.allocated_bytes() <= container.live_bytes_aligned * (1 + _EXCESS_FRACTION):
        return
    with container.lock:
        with container.open_records(to_append=False) as fd:
            container.sync_records(fd)      # a DELETE that is only in memory must not lose to a power cut
        container.punch(gaps((container.header, *container.live.values()), container.next_offset, size))


def merge(report: FsReport, loaded: Loaded, options: BlockOptions) -> None:
    """Add one directory's findings to the report. The entries are shared, so later repairs show in it."""
    report.data_dirs.append(str(loaded.directory.path))
    report.incomplete = _joined(report.incomplete, loaded.incomplete)
    report.partial = _joined(report.partial, list(loaded.partial.values()))
    report.extra_space = _joined(report.extra_space, list(loaded.extra_space.values()))
    report.malformed = _joined(report.malformed, loaded.malformed)
    report.damaged += loaded.damaged
    report.misaligned = _joined(report.misaligned, loaded.misaligned)
    report.rocksdb_checked = True
    for container in loaded.containers:
        report.container_count += 1
        report.full_container_count += is_full(container, options)
        report.live_block_count += len(container.live)
        report.live_block_bytes += container.live_bytes
        report.live_block_bytes_aligned += container.live_bytes_aligned


def _joined[T](old: list[T] | None, new: list[T]) -> list[T]:
    return [*(old or ()), *new]
