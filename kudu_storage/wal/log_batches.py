"""Reads operations as serialised batches, from the cache or from disk, for a leader that forwards them as bytes.

It may block on file reads. Operations that Raft replaced are skipped.
"""
from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.encoding.fields import bytes_field, varint_field
from kudu_storage._native.wal.entries import CachedBatch
from kudu_storage._native.wal.operations import look
from kudu_storage.wal.log_reader import CHUNK_BYTES, Source

# A batch of the cache, or the bytes of a LogEntryBatchPB.
Part = CachedBatch | bytes
# Consecutive operations of one term and kind: the term, the first and last index, the kind, their bytes in the log, and
# a ChangeConfigRecordPB or None. Native code builds a plain tuple faster than a named one.
NativeRun = tuple[int, int, int, int, int, bytes | None]
RUN_FIRST: Final = 1
RUN_LAST: Final = 2
RUN_BYTES: Final = 4
# Takes a part, the first and last index, and a byte limit, like consensus_ops.prepare_ops. Returns the encoded
# operations, their runs, and whether all fit the limit.
Maker = Callable[[Any, int, int, int], tuple[bytes, list[NativeRun], bool]]


def read_batches(source: Source, first: int, last: int, max_bytes: int) -> list[Part]:
    """Return batches with exactly the operations `first` to `last`, or about max_bytes of them, but at least one.

    Later operations in the same batch are cut off, because they may have been replaced. Raises as calling a Source
    does.
    """
    parts: list[Part] = []
    index, left = first, max_bytes
    while index <= last:
        for part, end in _bodies(source(index), last):
            begin, stop, runs = look(part, index, end, max(left, 1))
            if not runs:
                continue
            size = stop - begin
            # Not the next one: the rest of the batch before did not fit.
            if parts and (size > left or runs[0][RUN_FIRST] != index):
                return parts
            whole = memoryview(part)
            parts.append(part if size == len(whole) else bytes(whole[begin:stop]))
            index = runs[-1][RUN_LAST] + 1
            left -= size
            if index > last or left <= 0:
                return parts
    return parts


def prepare(source: Source, first: int, last: int, max_bytes: int, maker: Maker) -> list[tuple[bytes, list[Any]]]:
    """Convert operations `first` to `last` with `maker`: at most max_bytes of them, but at least one.

    Returns the bytes and a summary for each part of the log. No Python runs for each batch. Raises as Source does.
    """
    pieces: list[tuple[bytes, list[Any]]] = []
    index, left = first, max_bytes
    while index <= last and (not pieces or left >= CHUNK_BYTES):
        piece, runs, is_all = maker(*_whole(source(index), index, last), max(left, 0))
        size = sum([run[RUN_BYTES] for run in runs])
        if pieces and size > left:
            break
        if runs:
            pieces.append((piece, runs))
            index = runs[-1][RUN_LAST] + 1
            left -= size
        if not is_all:
            break
    return pieces


def _whole(part: Any, index: int, last: int) -> tuple[Any, int, int]:
    """Return a part's data, and the first and last index that are valid in it."""
    if isinstance(part, tuple):
        chunk, below = part
        return chunk, index, _still(last, below)
    return part, index, last


def _bodies(part: Any, last: int) -> list[tuple[Part, int]]:
    """Return each batch of a part, with the last index that is valid in it."""
    if isinstance(part, CachedBatch | bytes):
        return [(part, last)]
    chunk, below = part
    return [(body, _still(last, below)) for body in chunk]


def _still(last: int, below: int) -> int:
    """Return the last index up to `last` that is still valid, given that those from `below` on were replaced."""
    return min(last, below - 1)


def entry_bytes(kind: int, message: bytes) -> bytes:
    """Encode a message as one `entry` field of a LogEntryBatchPB. Its field number in the entry is `kind` + 1."""
    return bytes_field(1, varint_field(1, kind) + bytes_field(kind + 1, message))
