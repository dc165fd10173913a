from collections.abc import Buffer, Iterable

from kudu_storage._native.wal.entries import CachedBatch
from kudu_storage._native.wal.segment import BatchChunk

# A batch of the cache, a chunk that the segment reader returned, or the bytes of a LogEntryBatchPB.
type _Part = CachedBatch | BatchChunk | Buffer
# (term, first index, last index, kind, bytes in the log, ChangeConfigRecordPB or None). Kinds: 0 the state machine's,
# 1 NO_OP without payload, 5 CHANGE_CONFIG (always a run of its own).
type _Run = tuple[int, int, int, int, int, bytes | None]

def ops_field(parts: Iterable[_Part], first: int, last: int) -> bytes:
    """Operations `first` to `last` as ConsensusRequestPB.ops: to be put behind the request's other fields.

    COMMITs and operations outside of the range are left out.
    Raises InvalidArgument if one is missing, BadFormat for bytes that are no batch.
    """

def prepare_ops(part: _Part, first: int, last: int, bytes_max: int) -> tuple[bytes, list[_Run], bool]:
    """What a part has of operations `first` to `last`, as ConsensusRequestPB.ops; what they are; whether that is all.

    Not all: with the next one they would have more than `bytes_max` in the log, as the first one may have by itself.
    Nothing, when the part ends before `first`. For other threads than the loop's: it works without the GIL.
    Raises BadFormat: no batch, or the operations that it has do not begin with `first` and follow each other.
    """

def split_request(data: Buffer) -> tuple[bytes, bytes, list[_Run], int]:
    """A ConsensusRequestPB: its other fields, its operations as a LogEntryBatchPB, what they are, highest timestamp.

    Raises BadFrame: bytes that are no message, operations that cannot be parsed or do not follow each other.
    """

def fixed64_field(data: Buffer, number: int) -> int:
    """The last fixed64 field of this number in a message; 0: there is none. Raises BadFrame."""
