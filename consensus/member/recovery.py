"""Derives the state with which the Raft core starts from a member's metadata and log."""
from typing import Any

from consensus.member.metadata import MetadataFile
from consensus.raft.state import Recovered
from consensus.transport.configs import record_config
from consensus.transport.names import Names
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import CorruptionError
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log_scan import LogScan
from kudu_storage.wal.loss_record import read_losses


def recovered_from(metadata: MetadataFile, applied: OpId, scan: LogScan, log: BaseLog, names: Names,
                   lost: OpId = MINIMUM_OPID) -> Recovered:
    """`applied` is the last operation that the state machine has stored, or MINIMUM_OPID. Raises CorruptionError."""
    last = log.last
    base = _base(scan, applied, log.path)
    if metadata.term < last.term:
        raise CorruptionError(f"the consensus metadata is stale: it has term {metadata.term}, but the log ends with "
                              f"operation {last}",
                              path=metadata.path,
                              advice="rebuild this replica from a healthy one; it could otherwise vote twice in a term")
    ends = [*(first - 1 for _, first in scan.spans[1:]), last.index]
    spans = tuple((term, max(first, base.index + 1)) for (term, first), end in zip(scan.spans, ends, strict=False)
                  if end > base.index)
    configs: list[Any] = [record_config(record, index, names) for index, record in scan.configs if index > base.index]
    reached = max(lost, read_losses(log.path).former_end) if len(metadata.config.voters) > 1 else MINIMUM_OPID
    return Recovered(metadata.config, metadata.term, metadata.voted_for, base, spans, max(last.index, base.index),
                     tuple(configs), min(max(scan.commit_index, applied.index), max(last.index, base.index)),
                     origin=metadata.origin, former_end=reached if reached > last else MINIMUM_OPID)


def _base(scan: LogScan, applied: OpId, path: str) -> OpId:
    """Return the operation from which the core knows the log. Log GC has removed those before it."""
    first = scan.first_index
    if first == 1 or (first == 0 and applied.index == 0):
        return MINIMUM_OPID
    if 0 < first <= applied.index:
        return OpId(scan.spans[0][0], first)
    if first in (0, applied.index + 1):
        return applied
    raise CorruptionError(f"operations are missing: the snapshot ends with operation {applied}, but the log starts at "
                          f"index {first}", path=path, advice="rebuild this replica from a healthy one")
