"""Writes the segments of a filled log, and reads them back. Does blocking I/O."""
import os
from collections.abc import Iterator

from kudu_storage._native.base import Disk
from kudu_storage._native.wal import select_entries
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import Contradiction, Truncated
from kudu_storage.fs.files.encryption import apply_cipher, content_offset, new_file
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.wal.fill.histories import OpHistory
from kudu_storage.wal.fill.runs import Draft, Run, batches, reopened, scan
from kudu_storage.wal.log_recovery import footer_bytes
from kudu_storage.wal.log_truncation import encode_entry
from kudu_storage.wal.reader import HEADER_MAGIC, Segment, open_segment
from kudu_storage.wal.segment_rewrite import TEMPORARY_PREFIX


def is_unchanged(draft: Draft) -> bool:
    """Return whether a segment is the log's own file."""
    own = draft.own
    return own is not None and own is draft.model and own.sequence == draft.sequence \
        and all(isinstance(item, Run) and not item.is_borrowed and not item.is_filtered for item in draft.items) \
        and all(run.start == own.first_offset for run in draft.runs[:1]) \
        and (_fitting_footer(draft) is own if own.closed else draft.closed_as is None)


def write_segment(draft: Draft, path: str, key: DirectoryKey | None, disk: Disk) -> None:
    """Write a segment durably, except for its name. Raises Contradiction if it does not read back as planned."""
    own = draft.own
    temporary = os.path.join(os.path.dirname(path), f"{TEMPORARY_PREFIX}filled")
    with replacing(path, disk, temporary=temporary) as fd:
        if own is not None and is_unchanged(draft):
            end = own.file_size if own.closed else max([own.first_offset, *(run.summary.end for run in draft.runs)])
            with reopened(own) as file:
                copy_bytes(file, end, own.file_size, fd, path, disk)
        else:
            header, cipher = new_file(key)
            disk.write(fd, header, 0, path)
            at = len(header)
            for piece in _content(draft):
                disk.write(fd, apply_cipher(cipher, piece, at), at, path)
                at += len(piece)
        _read_back(draft, temporary)


def copy_bytes(segment: Segment, end: int, size_bytes: int, fd: int, path: str, disk: Disk) -> None:
    """Copy an open segment up to an offset, and pad the copy with zeros. Raises Truncated."""
    for at in range(0, end, MIB):
        if len(data := os.pread(segment.fd, count := min(MIB, end - at), at)) < count:
            raise Truncated(f"the file became shorter than {end} bytes while it was copied", path=segment.path)
        disk.write(fd, data, at, path)
    disk.truncate(fd, size_bytes)


def _content(draft: Draft) -> Iterator[bytes]:
    model = draft.model
    assert model is not None
    yield from _header(draft, model)
    for item in draft.items:
        if not isinstance(item, Run):
            selected = (select_entries(batch, one.term, one.first, one.last, -1) for one in item.fill
                        for _, batch in batches(one.run.file, one.span.start, one.span.end))
        elif item.is_filtered or (item.file.codec, item.file.v1) != (model.codec, model.v1):
            selected = (select_entries(batch, -1, 0, item.last if at >= item.void_until else -1, item.last_commit)
                        for at, batch in batches(item.file, item.start, item.summary.end))
        else:
            yield from _plaintext(item.file, item.start, item.summary.end)
            continue
        yield from (encode_entry(batch, model.codec, v1=model.v1) for batch in selected if batch)
    if closed := _fitting_footer(draft):
        yield from _plaintext(closed, closed.end_offset, closed.file_size)
    else:
        yield footer_bytes(*_counts(draft))


def _header(draft: Draft, model: Segment) -> Iterator[bytes]:
    if model.sequence == draft.sequence:
        yield from _plaintext(model, content_offset(model.cipher), model.first_offset)
        return
    header = pb.LogSegmentHeaderPB()
    header.CopyFrom(model.header)
    header.DiscardUnknownFields()       # The writer is another segment's.
    header.schema.CopyFrom(model.header.schema)
    header.sequence_number = draft.sequence
    data = header.SerializeToString() + (draft.writer.header_field() if draft.writer else b"")
    yield HEADER_MAGIC + len(data).to_bytes(4, "little") + data


def _plaintext(file: Segment, start: int, end: int) -> Iterator[bytes]:
    with reopened(file) as opened:
        for at in range(start, end, MIB):
            yield opened.read(at, min(MIB, end - at))


def _counts(draft: Draft) -> tuple[int, int | None, int | None]:
    operations = draft.operations()
    return (draft.entries, min((one.first for one in operations), default=None),
            max((one.last for one in operations), default=None))


def _fitting_footer(draft: Draft) -> Segment | None:
    """Return the file whose footer is kept, because the segment still has the same bytes before it."""
    file = draft.closed_as
    if file is None or file.footer is None or len(draft.runs) < len(draft.items) \
            or any(run.summary.end != file.end_offset for run in draft.runs[-1:]):
        return None
    said = file.footer.num_entries, file.footer.min_replicate_index, file.footer.max_replicate_index
    return file if said == tuple(-1 if count is None else count for count in _counts(draft)) else None


def _read_back(draft: Draft, path: str) -> None:
    with open_segment(path) as file:
        run = scan(file, file.first_offset)
    planned, found = OpHistory(draft.operations()), OpHistory(run.operations() if run else ())
    same = sum(one.last - one.first + 1 for one in planned.compare(found) if one.verdict == "same")
    if (run.entries if run else 0) != draft.entries or same != sum(map(len, planned.ranges)):
        raise Contradiction("the repaired segment does not have the entries that were read for it",
                            segment=draft.sequence, advice="repair again while nothing writes the log or its sources")
