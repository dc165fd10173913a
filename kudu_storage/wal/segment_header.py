"""Builds the header of a new log segment: tablet id, compression codec and schema."""
from dataclasses import dataclass
from typing import Final

from kudu_storage.common.limits import SEGMENT_HEADER_BYTES_MAX
from kudu_storage.common.protos import pb
from kudu_storage.common.sizes import whole_number
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.wal.segment_writers import SegmentWriter

_SEQUENCE_BYTES_MAX: Final = 11
_SCHEMA_VERSION_MAX: Final = (1 << 32) - 1
# The least that a tablet can have: a log of opaque entries has no rows.
OPAQUE_SCHEMA: Final = Schema((ColumnSchema("index", types.BY_NAME["INT64"], is_key=True, id=10),))


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """A LogSegmentHeaderPB without its sequence number. `schema` comes from schema_fields()."""

    tablet_id: bytes
    codec: int
    schema: bytes
    writer: SegmentWriter | None = None
    is_sole_voter: bool = False

    def parts(self) -> tuple[bytes, bytes]:
        """Return the bytes before and after the sequence number. Raises InvalidArgument if they do not fit into a
        header.
        """
        header = pb.LogSegmentHeaderPB.FromString(self.schema)
        before = pb.LogSegmentHeaderPB(tablet_id=self.tablet_id)
        if self.codec > 1:
            header.compression_codec = self.codec
        extras = b"" if self.writer is None else self.writer.header_field(is_sole_voter=self.is_sole_voter)
        parts = before.SerializePartialToString(), header.SerializePartialToString() + extras
        if sum(map(len, parts)) > SEGMENT_HEADER_BYTES_MAX - _SEQUENCE_BYTES_MAX:
            raise InvalidArgument(f"a schema of {len(parts[1])} bytes does not fit into a segment header")
        return parts


def schema_fields(schema: Schema, version: int) -> bytes:
    """Serialise a LogSegmentHeaderPB that has only the schema fields. Raises InvalidArgument."""
    version = whole_number(version, "a schema's version")
    if not 0 <= version <= _SCHEMA_VERSION_MAX:
        raise InvalidArgument(f"{version} is not a valid schema version")
    header = pb.LogSegmentHeaderPB(schema_version=version)
    schema.to_pb(header.schema)
    return bytes(header.SerializePartialToString())
