"""Tells a program's own entries from the operations of a tablet. Read-only."""
import itertools
from typing import Final

from kudu_storage.common.protos import pb
from kudu_storage.wal.reader import Segment

_NO_OP: Final = 1       # of kudu.consensus.OperationType


def is_plain_entry(message: pb.ReplicateMsg) -> bool:
    """Return whether an operation carries a program's own payload, as those of a Log or a RaftReplica do."""
    return message.op_type == _NO_OP and message.noop_request.HasField("payload_for_tests")


def begins_with_plain_entry(segment: Segment) -> bool | None:
    """Return None if the segment has no entry. Raises CorruptionError or DecodeError."""
    for batch in itertools.chain.from_iterable(segment.scan(1)):
        return any(is_plain_entry(entry.replicate) for entry in pb.LogEntryBatchPB.FromString(batch).entry)
    return None
