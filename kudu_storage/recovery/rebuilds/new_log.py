"""Rebuilds a log of plain entries, as of any time, from a backup and the segments that continue it.

- The new log has the same id, indexes and timestamps.
- Unless later ones are given, its consumers are at their positions in the backup, or at the log's end if that is
  earlier. So they get the entries since the backup again, and miss none. A surviving directory adds those that were
  created or moved back since. Their positions count only up to its later truncations, after which the indexes stand for
  other entries.
- Encrypted segments are written under one server key, whichever they had.
"""
import contextlib
import os
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import DecodeError

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.common.hybrid_time import time_text
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import Contradiction, CorruptionError, DiskError, InvalidArgument, MissingOperations
from kudu_storage.fs.files.checked_json import encode_checked
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.layout import WALS, TabletFiles
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.replacement import replace_file
from kudu_storage.recovery.rebuilds.continued_log import copy_segment
from kudu_storage.recovery.rebuilds.output_directory import OutputDirectory
from kudu_storage.recovery.rebuilds.point_in_time import LeftOut
from kudu_storage.wal.consumer_positions import consumer_file, consumer_names, consumer_path
from kudu_storage.wal.lineage import TRUNCATIONS_NAME, Truncation, read_truncations
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.log_key import store_log_key
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.plain_entries import begins_with_plain_entry
from kudu_storage.wal.reader import SegmentFile, open_segment
from kudu_storage.wal.survey import survey_files, survey_log


@dataclass(frozen=True, slots=True)
class NewLog:
    """What was written. `consumers` has the position of each consumer."""

    path: str
    indexes: range
    consumers: dict[str, int]
    left_out: LeftOut | None


def is_plain_log(files: TabletFiles, segments: Sequence[SegmentFile]) -> bool:
    """Return whether these are the segments of a `Log`: they have no metadata, and begin with a program's own entry."""
    if files.superblock_path or files.cmeta_path or files.wal_dir.parent.name == WALS:
        return False
    with contextlib.suppress(CorruptionError, DecodeError):
        for file in segments:
            with open_segment(file.path) as segment:
                if (is_plain := begins_with_plain_entry(segment)) is not None:
                    return is_plain
    return False


def rebuild_log(backup: Path, segments: Sequence[SegmentFile], out: OutputDirectory, *, at: int | None,
                key: WrappedKey | None, check_end: Callable[[int], None], on_segment: Callable[[int, int], None],
                kept_index: int | None = None, surviving: Path | None = None,
                positions: Mapping[str, int] | None = None, truncations: Sequence[Truncation] = ()) -> NewLog:
    """Durably write segments as a log in `out`, without the entries from `at` on.

    `check_end` gets the timestamp of their last entry, and raises if that is too early. A truncation since the backup
    has removed the entries after `kept_index`, and has moved its consumers back. A log that goes on in the archive
    gets the original's latest `positions` and its `truncations`.

    Raises:
        InvalidArgument: `out` holds tablets.
        MissingOperations: The log has no entry before `at`.
        CorruptionError, DiskError: Nothing is left in `out`.
    """
    staging, disk = _begin(out, key), Disk()
    try:
        is_alone = kept_index is None and all(Path(file.path).parent == backup for file in segments)
        with survey_log(backup, keeps_open=True, is_strict=True) if is_alone else survey_files(segments) as survey:
            for number, member in enumerate(members := survey.require_intact(), 1):
                with member.readable() as segment:
                    copy_segment(segment, staging, disk)
                on_segment(number, len(members))
        for name, position in (_positions(backup, surviving, kept_index) if positions is None else positions).items():
            NumberFile(consumer_path(staging, name)).write(position, disk)
        with open_log(staging) as log:
            indexes, left_out = _cut_and_verify(log, out.path, at, check_end)
            if surviving is not None and positions is None:
                _move_back(log, set(log.consumers()) - set(consumer_names(str(backup))), surviving)
            new = NewLog(out.path, indexes, {name: lag.position for name, lag in log.consumers().items()}, left_out)
        record = os.path.join(staging, TRUNCATIONS_NAME)
        if truncations:
            replace_file(record, encode_checked(truncations), verbatim=True)
        elif exists(record):        # The source itself was not truncated.
            disk.unlink(record)
            disk.sync_dir(staging)
        return new
    except CorruptionError as error:
        if error.path is not None and error.path.startswith(staging):
            sources = {os.path.basename(file.path): file.path for file in segments}
            error.path = sources.get(os.path.basename(error.path), str(backup))
        raise


def write_empty_log(backup: Path, out: OutputDirectory, key: WrappedKey | None, surviving: Path | None) -> None:
    """Durably write a log without entries in `out`, with the consumers of a backup. It gets a new id."""
    staging = _begin(out, key)
    for name in _positions(backup, surviving):
        NumberFile(consumer_path(staging, name)).write(1, Disk())
    open_log(staging, create=True).close()


def _begin(out: OutputDirectory, key: WrappedKey | None) -> str:
    if out.is_in_place:
        raise InvalidArgument("a log can be rebuilt only in an empty or new directory", path=out.path)
    if key is not None:
        store_log_key(str(out.root), key, Disk())
    return str(out.root)


def read_positions(log: Path, kept_index: int | None = None) -> dict[str, int]:
    """Return the consumers' positions, as a truncation after `kept_index` leaves them.

    A corrupt or unreadable file gives 0, which stands for the first entry.
    """
    positions = dict.fromkeys(consumer_names(str(log)), 0)
    for name in positions:
        try:
            position = consumer_file(str(log), name).number
            positions[name] = position if kept_index is None else min(position, kept_index + 1)
        except DiskError as error:
            if is_shortage(error):
                raise
    return positions


def _positions(backup: Path, surviving: Path | None, kept_index: int | None = None) -> dict[str, int]:
    positions = read_positions(backup, kept_index)
    for name, position in (read_positions(surviving, kept_index) if surviving else {}).items():
        if name not in positions or 0 < position < positions[name]:
            positions[name] = position
    return positions


def _move_back(log: BaseLog, names: set[str], surviving: Path) -> None:
    """Move these consumers back to before the surviving log's truncations, after which indexes differ."""
    if not names:
        return
    end = log.get(log.last.index).timestamp
    with disk_errors("cannot read the log's truncations", str(surviving)):
        cuts = [cut for cut in read_truncations(str(surviving)) if cut.timestamp >= end]
    limit = max(min((cut.kept_index for cut in cuts), default=log.last.index) + 1, log.first_index)
    for name, lag in log.consumers().items():
        if name in names and lag.position > limit:
            log.reset_consumer(name, limit)


def _cut_and_verify(log: BaseLog, out: str, at: int | None, check_end: Callable[[int], None]
                    ) -> tuple[range, LeftOut | None]:
    indexes, left_out = range(log.first_index, log.last.index + 1), None
    check_end(log.get(indexes[-1]).timestamp)
    if at is not None:
        first_timestamp = log.get(indexes[0]).timestamp
        indexes = indexes[:bisect_left(indexes, at, key=lambda index: log.get(index).timestamp)]
        if not indexes:
            raise MissingOperations(f"the log has no entry before the requested time {time_text(at)}: its first is "
                                    f"at {time_text(first_timestamp)}", advice="a later time, or an earlier backup")
        if indexes.stop <= log.last.index:
            left_out = LeftOut(indexes.stop, log.get(indexes.stop).timestamp, log.last.index)
        log.truncate_after(indexes[-1])
    if (count := sum(map(len, log.payload_blocks()))) != len(indexes):
        raise Contradiction(f"the rebuilt log has {count} entries instead of {len(indexes)}", path=out)
    return indexes, left_out
