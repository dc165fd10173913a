"""Decodes log entries into protobuf messages for display. It creates an object for each entry, so replay does not use
it.

kudu_storage.wal.reader classifies corruption; this module only decodes batches. May not touch: rows in stores.
"""
from collections.abc import Iterator
from typing import Any, Final

lazy from google.protobuf.message import DecodeError

from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, CorruptionError, Unsupported
from kudu_storage.schema.row_codec import RowOperation, decode_row_operations
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.reader import Segment

# Values of kudu.log.LogEntryTypePB and kudu.consensus.OperationType.
REPLICATE: Final = 1
COMMIT: Final = 2
WRITE_OP: Final = 3
ALTER_SCHEMA_OP: Final = 4
# Clients of one tablet rarely use more than a few schemas; this only bounds the memory of a strange log.
_SCHEMAS_MAX: Final = 1000


def segment_entries(segment: Segment) -> Iterator[pb.LogEntryPB]:
    """Yield all LogEntryPBs of a segment in file order, ending normally where Kudu would.

    On corruption it raises CorruptionError after the intact entries. That includes a batch that passes its checksum but
    cannot be parsed, and a footer whose entry count is wrong.
    """
    count = 0
    for chunk in segment.scan():
        for i, (offset, _, _) in enumerate(chunk.refs()):
            batch = parse_entry_batch(chunk[i])
            if batch is None:
                if segment.malformed_status(offset) == "torn_tail":
                    return
                raise BadFormat("entry cannot be parsed", path=segment.path, segment=segment.sequence, offset=offset,
                                intact=f"{count} entries before it are intact")
            count += len(batch.entry)
            yield from batch.entry
    error = segment.entry_count_error(count)
    if error is not None:
        raise error


def parse_entry_batch(data: bytes) -> pb.LogEntryBatchPB | None:
    """Return the entries of a batch, or None if it is not a valid LogEntryBatchPB."""
    batch = pb.LogEntryBatchPB()
    try:
        batch.ParseFromString(data)
    except DecodeError:
        return None
    return batch if batch.IsInitialized() else None


class SchemaCache:
    """Caches request schemas by their serialised bytes, because the same few come with every write."""

    def __init__(self) -> None:
        self._schemas: dict[bytes, Schema] = {}

    def of(self, pb: Any) -> Schema:
        """The Schema of a SchemaPB. Raises Unsupported or BadFormat."""
        key: bytes = pb.SerializeToString()
        schema = self._schemas.get(key)
        if schema is None:
            if len(self._schemas) >= _SCHEMAS_MAX:
                self._schemas.clear()
            schema = self._schemas[key] = Schema.from_pb(pb)
        return schema


def decode_write(request: pb.WriteRequestPB, tablet_schema: Schema, schemas: SchemaCache) -> list[RowOperation]:
    """The row operations of a WriteRequestPB. Raises BadFormat, Contradiction or Unsupported."""
    counter = None
    if request.HasField("auto_incrementing_column"):
        counter = request.auto_incrementing_column.auto_incrementing_counter
    return decode_row_operations(request.row_operations.rows, request.row_operations.indirect_data,
                                 schemas.of(request.schema), tablet_schema, auto_incrementing_counter=counter)


def decode_write_of(request: pb.WriteRequestPB, candidates: list[Schema],
                    schemas: SchemaCache) -> tuple[list[RowOperation], Schema]:
    """Return the row operations, and the first candidate schema that fits the request.

    If none fits, raises what decode_write() raises for the first.
    """
    first_error: CorruptionError | Unsupported | None = None
    for schema in candidates:
        try:
            return decode_write(request, schema, schemas), schema
        except (CorruptionError, Unsupported) as error:
            first_error = first_error or error
    raise first_error or BadFormat("the write operation has no tablet schema to decode it with")


class SchemaHistory:
    """The tablet's schema at each index of a log, as its ALTER_SCHEMA operations change it.

    Call `at` for every REPLICATE in file order: one that replaces operations takes back the ALTERs among them.
    """

    def __init__(self, first: Schema) -> None:
        self._since: list[tuple[int, Schema]] = [(-1, first)]       # index of the ALTER, ascending

    def at(self, index: int) -> Schema:
        """The schema that the operation of this index is applied with."""
        return self.candidates(index)[0]

    def candidates(self, index: int) -> list[Schema]:
        """Return the schema of at(), then, newest first, those that apply if an ALTER that has no COMMIT yet fails."""
        while self._since[-1][0] >= index:
            self._since.pop()
        return [schema for _, schema in reversed(self._since)]

    def alter(self, index: int, schema: Schema) -> None:
        """Record that an ALTER was logged at this index."""
        self._since.append((index, schema))

    def refuse(self, index: int) -> None:
        """Record that the ALTER at this index was committed as failed, and so changed nothing."""
        self._since = [(i, schema) for i, schema in self._since if i != index]

    def follow(self, entry: pb.LogEntryPB) -> None:
        """Record an entry, after `at` was called for it."""
        if entry.type == REPLICATE and entry.replicate.op_type == ALTER_SCHEMA_OP:
            self.alter(entry.replicate.id.index, schema_of_alter(entry.replicate))
        elif entry.type == COMMIT and entry.commit.op_type == ALTER_SCHEMA_OP and alter_failed(entry.commit):
            self.refuse(entry.commit.commited_op_id.index)


def schema_of_alter(message: Any) -> Schema:
    """The schema that an ALTER_SCHEMA operation asks for."""
    return Schema.from_pb(message.alter_schema_request.schema)


def alter_failed(commit: pb.CommitMsg) -> bool:
    """Return whether this COMMIT of an ALTER_SCHEMA operation records a failure."""
    return any(op.HasField("failed_status") for op in commit.result.ops)
