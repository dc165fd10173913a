"""Reads from a write's COMMIT which of its rows were rejected, for a writer that has missed the response."""
from typing import Any

from kudu_storage._native.rows import RowBatch
from kudu_storage._native.tablet import FailedRow
from kudu_storage._native.wal import parse_batch
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import RowOperation, decode_row_operations
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.reader import list_segments, open_listed


def logged_failures(log: BaseLog, op_id: OpId, batch: RowBatch) -> list[FailedRow] | None:
    """Return the rejected rows of the write that holds `batch`, or None if the log does not have its COMMIT."""
    commit = _find_commit(log, op_id)
    if commit is None:
        return None
    failed = [(number, result.failed_status) for number, result in enumerate(commit.result.ops)
              if result.HasField("failed_status")]
    if not failed:
        return []
    schema, (_, rows, indirect_data) = batch.client_schema, batch.encoded()
    operations = decode_row_operations(rows, indirect_data, schema, schema)
    return [FailedRow(number, status.code, status.message, _key_of(operations[number], schema))
            for number, status in failed]


def _find_commit(log: BaseLog, op_id: OpId) -> Any:
    # The search for these bytes spares the parsing of nearly all other batches.
    encoded_id = pb.OpId(term=op_id.term, index=op_id.index).SerializeToString()
    earlier = {facts.sequence for facts in log.segments()
               if not facts.is_open and facts.last_index is not None and facts.last_index < op_id.index}
    for file in list_segments(log.path):
        if file.sequence in earlier or (segment := open_listed(file)) is None:
            continue
        with segment:
            scanner = segment.scanner()
            while (chunk := scanner.next_chunk()) is not None:
                for entry in (entry for batch in chunk if encoded_id in batch for entry in parse_batch(batch)):
                    if entry["type"] == "COMMIT" and entry["id"] == op_id and entry["message"] is not None:
                        return pb.CommitMsg.FromString(entry["message"])
    return None


def _key_of(operation: RowOperation, schema: Schema) -> bytes:
    try:
        return encode_key(schema, operation.key_cells(schema), bytes_max=None)
    except BadFormat:       # The row was rejected because it has no complete key.
        return b""
