"""Durable truncation of a log after an index. Appends are blocked while it runs.

A crash at any point leaves a log that ends at `index` or at one of its later entries: segments are truncated newest
first, each durably before the next. A partly retained segment is replaced by a shorter copy, because the COMMITs of
retained operations can come after removed operations, even in later segments.
"""
import itertools
import os
from collections.abc import Iterator
from typing import Any

from kudu_storage._native.base import Disk, compress, crc32c
from kudu_storage.common.hybrid_time import now
from kudu_storage.common.protos import pb
from kudu_storage.fs.files.layout import ARCHIVE_RECORD
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.log_inspection import facts_of
from kudu_storage.wal.log_recovery import INDEX_MAX, footer_bytes
from kudu_storage.wal.manifest import record_truncation
from kudu_storage.wal.reader import Segment, list_segments, open_segment
from kudu_storage.wal.segment_rewrite import rewrite_segment
from kudu_storage.wal.segment_writers import writer_id_of
lazy from kudu_storage.wal import lineage


def truncate_segments(directory: str, index: int, disk: Disk, *, is_archived: bool = False) -> None:
    """Remove every entry above `index`. The caller then recovers the log. Raises CorruptionError, DiskError.

    An archived log keeps its first segment even if that becomes empty. It would otherwise lose its id, and have nothing
    with which to tell its archive.
    """
    is_archived = is_archived or exists(os.path.join(directory, ARCHIVE_RECORD))
    record_truncation(directory, index, disk)
    _remove_replaced(directory, index, disk)
    truncation = lineage.Truncation(now(), index, *_extent_above(directory, index))
    is_announced = lineage.announce_truncation(directory, truncation, disk)
    is_unrecorded = False
    try:
        for _ in _cut_segments(directory, index, disk, keeps_first=is_archived):
            # On a full disk, each removed segment may make room for the record.
            is_announced = is_announced or lineage.announce_truncation(directory, truncation, disk)
            is_unrecorded = not is_announced
    finally:
        if is_unrecorded:
            lineage.warn_of_unrecorded_truncation(directory)


def _cut_segments(directory: str, index: int, disk: Disk, *, keeps_first: bool) -> Iterator[None]:
    """Remove or shorten the segments with entries above `index`, newest first, and yield after each."""
    followed = False                # by a segment that stays: then its number must stay too, if with nothing in it
    for file in reversed(files := list_segments(directory)):
        with open_segment(file.path) as segment:
            rest = _rest_of(segment, index)
            if not rest.cut and rest.max_index is not None:
                break               # its operations are at or below the index, so all that count before it are
            stays = not rest.cut or rest.entries > 0 or followed or (keeps_first and file is files[0])
            if not stays:
                disk.unlink(file.path)
                disk.sync_dir(directory)
            elif rest.cut:
                _replace(segment, rest, disk)
        followed = stays
        if rest.cut:
            yield


def _extent_above(directory: str, index: int) -> tuple[int, int, tuple[int, ...]]:
    """Return the last index, the first segment with an operation above `index`, and the writers from there on."""
    last_index, sequence, writer_ids = index, 0, set()
    for file in reversed(list_segments(directory)):
        with open_segment(file.path) as segment:
            if (own_last := facts_of(segment).last_index) is not None:
                if own_last <= index:
                    break
                last_index, sequence = max(last_index, own_last), segment.sequence
            writer_ids.add(writer_id_of(segment.header))
    return last_index, sequence, tuple(sorted(writer_ids))


def _remove_replaced(directory: str, index: int, disk: Disk) -> None:
    """Remove the operations that entries above `index` have replaced, or a crash could bring them back."""
    replaced, lowest = [], INDEX_MAX        # the lowest index of the later segments
    for file in reversed(list_segments(directory)):
        with open_segment(file.path) as segment:
            facts = facts_of(segment)
        if (facts.last_index or 0) >= lowest:
            replaced.append((file.path, lowest))
        if (lowest := min(lowest, facts.first_index or lowest)) <= index:
            break
    for path, first in replaced:
        with open_segment(path) as segment:
            if (rest := _rest_of(segment, first - 1)).cut:
                _replace(segment, rest, disk)


class _Rest:
    """The retained part of a segment: an unchanged prefix, followed by batches that must be encoded again."""

    def __init__(self) -> None:
        self.cut = False
        self.keep_bytes = 0
        self.batches: list[bytes] = []
        self.entries = 0
        self.min_index: int | None = None
        self.max_index: int | None = None

    def count(self, entry: pb.LogEntryPB) -> None:
        self.entries += 1
        if entry.type == 1:
            index = entry.replicate.id.index
            self.min_index = index if self.min_index is None else min(self.min_index, index)
            self.max_index = index if self.max_index is None else max(self.max_index, index)


def _rest_of(segment: Segment, index: int) -> _Rest:
    rest = _Rest()
    make = pb.LogEntryBatchPB
    scanner = segment.scanner()
    while (chunk := scanner.next_chunk()) is not None:
        for body, (offset, _, _) in zip(chunk, chunk.refs(), strict=True):
            batch: Any = make.FromString(body)
            stays = [entry for entry in batch.entry if _index_of(entry) <= index]
            for entry in stays:
                rest.count(entry)
            if len(stays) < len(batch.entry):
                if not rest.cut:
                    rest.cut, rest.keep_bytes = True, offset
                body = make(entry=stays).SerializeToString()
            if rest.cut and stays:
                rest.batches.append(body)
    error = segment.error_of(scanner)
    if error is not None:
        raise error
    return rest


def _index_of(entry: pb.LogEntryPB) -> int:
    opid = entry.replicate.id if entry.type == 1 else entry.commit.commited_op_id
    return int(opid.index)


def _replace(segment: Segment, rest: _Rest, disk: Disk) -> None:
    entries = (encode_entry(body, segment.codec, v1=segment.v1) for body in rest.batches)
    footer = footer_bytes(rest.entries, rest.min_index, rest.max_index)
    rewrite_segment(segment, rest.keep_bytes, itertools.chain(entries, [footer]), disk)


def encode_entry(body: bytes, codec: int, *, v1: bool = False) -> bytes:
    """Encode a segment entry: header and stored bytes. `v1` selects the format of servers before 1.3."""
    stored = body if v1 else compress(body, codec)
    lengths = [len(body)] if v1 else [len(stored), len(body)]
    head = b"".join(n.to_bytes(4, "little") for n in (*lengths, crc32c(stored)))
    return head + crc32c(head).to_bytes(4, "little") + stored
