"""The forms in which a leader forwards operations as bytes: serialised batches, and their summaries. Pure."""
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.base import bytes_field, varint_field
from kudu_storage._native.wal import CachedBatch
from kudu_storage.common.limits import ENTRY_BATCH_BYTES_MAX
from kudu_storage.common.protos import pb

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


def entry_bytes(kind: int, message: bytes) -> bytes:
    """Encode a message as one `entry` field of a LogEntryBatchPB. Its field number in the entry is `kind` + 1."""
    return bytes_field(1, varint_field(1, kind) + bytes_field(kind + 1, message))


def payload_count_max(size_bytes: int, term: int, last_index: int) -> int:
    """Return how many payloads of this total size fit into one batch with their envelopes, whatever the codec."""
    empty = pb.ReplicateMsg(id={"term": term, "index": last_index}, timestamp=0, op_type="NO_OP",
                            noop_request={"payload_for_tests": b""})
    # LZ4 may enlarge the batch, and a long payload enlarges the lengths in its envelope.
    room_bytes = ENTRY_BATCH_BYTES_MAX * 127 // 128 - size_bytes * 17 // 16
    return room_bytes // len(entry_bytes(1, empty.SerializeToString()))
