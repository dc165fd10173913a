"""Implementations of raft.messages.RequestPayload: operations in transit, as bytes of a log or of a request. Pure.

    LogBatches          found in the log cache, and shared with it without a copy
    PreparedOperations  read from disk for a request
    Operations          received with a request

The leader encodes operations once. In each form they pass to a log or a request without being parsed in Python.
"""
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from consensus.raft.messages import LogEnd, Run
from consensus.transport._native import ops_field, split_request
from kudu_storage._native.wal import look

_ALL: Final = 1 << 62


class LogBatches:
    """Batches of a log that hold at least the operations of a request: CachedBatches, BatchChunks, or LogEntryBatchPBs
    as bytes."""

    __slots__ = ("parts",)
    last_timestamp: Final = 0       # the leader's timestamp lower bound covers it

    def __init__(self, parts: Sequence[Any]) -> None:
        self.parts = parts

    def write_to[Place](self, log: LogEnd[Place], runs: Sequence[Run]) -> Place:
        return _write(self.parts, log, runs)

    def as_request(self, runs: Sequence[Run]) -> tuple[bytes, ...]:
        return (ops_field(self.parts, runs[0].first, runs[-1].last),)


class PreparedOperations:
    """Operations read for a peer: the field `ops` of its request, in pieces, encoded off the event loop."""

    __slots__ = ("pieces",)
    last_timestamp: Final = 0

    def __init__(self, pieces: tuple[bytes, ...]) -> None:
        self.pieces = pieces

    def write_to[Place](self, log: LogEnd[Place], runs: Sequence[Run]) -> Place:
        """Append the operations for a peer in this process, which needs them in the log's format."""
        return _write((split_request(b"".join(self.pieces))[1],), log, runs)

    def as_request(self, runs: Sequence[Run]) -> tuple[bytes, ...]:
        """Return the pieces, which were encoded for exactly these runs."""
        return self.pieces


class Operations(NamedTuple):
    """The operations of a request, as a LogEntryBatchPB, with their highest timestamp and their index range."""

    body: bytes
    last_timestamp: int
    first: int
    last: int

    def write_to[Place](self, log: LogEnd[Place], runs: Sequence[Run]) -> Place:
        if self.first == runs[0].first and self.last == runs[-1].last:
            return log.append_entries(self.first, self.body)
        return _write((self.body,), log, runs)

    def as_request(self, runs: Sequence[Run]) -> tuple[bytes, ...]:
        return (ops_field((self.body,), runs[0].first, runs[-1].last),)


def _write[Place](parts: Sequence[Any], log: LogEnd[Place], runs: Sequence[Run]) -> Place:
    """Append the operations of `runs` as one batch, without a copy if they make up exactly one bytes object."""
    first, last = runs[0].first, runs[-1].last
    pieces = []
    for part in parts:
        begin, end, _ = look(part, first, last, _ALL)
        if end > begin:
            if begin == 0 and len(parts) == 1 and type(part) is bytes and end == len(part):
                return log.append_entries(first, part)
            pieces.append(memoryview(part)[begin:end])
    return log.append_entries(first, b"".join(pieces))
