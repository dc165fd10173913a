"""Builds a leader's own log messages: the NO_OP of a new term, schema changes, and their COMMITs. Pure."""
from typing import Final

from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.tablet.stores.metadata import SchemaChange

# kudu.consensus.OperationType
NO_OP: Final = 1
ALTER_SCHEMA: Final = 4
_INVALID_ARGUMENT: Final = 4        # kudu.AppStatusPB.ErrorCode


def no_op(op_id: OpId, timestamp: int) -> bytes:
    """The ReplicateMsg with which a term begins."""
    message = pb.ReplicateMsg(timestamp=timestamp, op_type=NO_OP)
    message.id.term, message.id.index = op_id
    message.noop_request.SetInParent()
    return bytes(message.SerializeToString())


def no_op_commit(op_id: OpId, op_type: int = NO_OP) -> bytes:
    """The CommitMsg of an operation that has no result."""
    message = pb.CommitMsg(op_type=op_type)
    message.commited_op_id.term, message.commited_op_id.index = op_id
    return bytes(message.SerializeToString())


def alter_schema(tablet_id: str, change: SchemaChange, op_id: OpId, timestamp: int) -> bytes:
    """The ReplicateMsg of a schema change, as a tablet server builds it from its master's request."""
    message = pb.ReplicateMsg(timestamp=timestamp, op_type=ALTER_SCHEMA)
    message.id.term, message.id.index = op_id
    request = message.alter_schema_request
    request.tablet_id = tablet_id.encode()
    request.schema_version = change.version
    change.schema.to_pb(request.schema)
    if change.table_name is not None:
        request.new_table_name = change.table_name
    if change.extra_config is not None:
        request.new_extra_config.CopyFrom(change.extra_config)
    return bytes(message.SerializeToString())


def alter_commit(op_id: OpId, refused: str | None = None) -> bytes:
    """The CommitMsg of a schema change. `refused` is the reason if it changed nothing."""
    message = pb.CommitMsg(op_type=ALTER_SCHEMA)
    message.commited_op_id.term, message.commited_op_id.index = op_id
    if refused is not None:
        status = message.result.ops.add().failed_status
        status.code, status.message = _INVALID_ARGUMENT, refused
    return bytes(message.SerializeToString())


def outdated_alter_commit(op_id: OpId, asked: int, version: int) -> bytes:
    """The CommitMsg of a schema change to a version that the tablet has reached already."""
    return alter_commit(op_id, f"Skipping requested alter to schema version {asked}, tablet already version {version}")
