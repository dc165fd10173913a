"""The last step of an embedded tablet's bootstrap: create its sole leader and commit the pending operations."""
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Unsupported
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.backends.log_sink import WalSink
from kudu_storage.tablet.bootstrap.recovered_rows import RecoveredRows
from kudu_storage.tablet.replica.lifecycle.recovery import (
    ALTER_SCHEMA_OP,
    NO_OP,
    WRITE_OP,
    apply_pending,
    rows_of,
    schema_change_of,
)
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.tablet.writes.sole_leader import SoleLeader


def leader_of(superblock: Superblock, recovered: RecoveredRows, metadata: TabletMetadata, port: WalSink, *,
              history_seconds: int | None = None, limits: RowLimits | None = None) -> SoleLeader:
    """Build the rows with rows_of(), and return their leader."""
    rows = rows_of(superblock, recovered, metadata, port.log, history_seconds=history_seconds, limits=limits)
    return SoleLeader(rows, port, last_timestamp=recovered.last_timestamp, why_read_only=_part_of_a_table(superblock))


def _part_of_a_table(superblock: Superblock) -> str | None:
    """Return why a tablet that is one partition cannot be written, or None. No client would find rows outside it."""
    partition = superblock.partition
    if partition.hash_buckets or partition.start or partition.end:
        return "this tablet is one partition of its table; only a tablet that covers the entire table can be written"
    return None


def commit_pending(leader: SoleLeader, recovered: RecoveredRows, superblock: Superblock, metadata: TabletMetadata,
                   port: WalSink) -> None:
    """Commit and apply the pending operations, as a server that is the only voter does. Raises Unsupported."""
    for operation in recovered.pending:
        if operation.op_type not in (NO_OP, WRITE_OP, ALTER_SCHEMA_OP):
            op_id = OpId(operation.term, operation.index)
            raise Unsupported(f"operation {op_id} (type {operation.op_type}) has no COMMIT in the WAL, and an "
                              "embedded tablet cannot apply operations of this type",
                              path=port.log.path, advice="start a server on the replica once")
    # A segment that is begun from here on may be the first one kept: the schema change is not behind it then.
    for operation in recovered.pending:
        change = schema_change_of(operation)
        if change is not None and change.version > recovered.replayed_version:
            port.set_schema(change.schema, change.version)
    leading = leader.lead()
    leading.token.wait()
    apply_pending(leader.rows, recovered.pending, recovered.replayed_version, superblock, metadata, port.commit,
                  found_until=recovered.pending[-1].index if recovered.has_lost_commits else 0)
    leader.settle(leading)
