"""Tracks a tablet's schema along a log: the initial schema, its ALTERs, and the client schemas of writes."""
from collections.abc import Sequence
from typing import Any, NamedTuple

lazy from google.protobuf.message import DecodeError

from kudu_storage._native.rows import Projection, RowLayout
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import message_class, pb
from kudu_storage.errors import BadFormat, KuduStorageError, SchemaUntrusted
from kudu_storage.fs.superblock import Superblock
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.bootstrap.log.schema_evidence import Choice, HeaderSchema, choose_initial, doubts
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.report import Problem


class AlteredSchema(NamedTuple):
    """The result of an ALTER. `table_name` and `extra_config` are None if they are unchanged."""

    layout: RowLayout
    version: int
    table_name: str | None
    extra_config: "pb.TableExtraConfigPB | None"


class LogSchemas:
    """The schemas of one log.

    Attributes:
        first: The row layout at the log's beginning.
        layout, version: The row layout and schema version at the current position.
        table_name: The name that an ALTER gave the table, or None.
        extra_config: The configuration that an ALTER gave the table, or None.
        highest_column_id: The highest id in any schema of the log, or -1.
    """

    def __init__(self, choice: Choice, headers: Sequence[HeaderSchema], stored_version: int | None = None) -> None:
        """`stored_version` is that of the superblock. Raises as RowLayout does for an impossible schema."""
        self.version = choice.version
        self.first = self.layout = RowLayout(choice.schema)
        self.highest_column_id = max((_highest_id(header.schema) for header in headers), default=-1)
        self.table_name: str | None = None
        self.extra_config: pb.TableExtraConfigPB | None = None
        self._choice = choice
        self._seen_versions = {header.version for header in headers}
        if stored_version is not None:
            self._seen_versions.add(stored_version)
        self._alters: list[Schema] = []
        self._clients: list[Schema] = []        # of writes before the first ALTER

    def projection_of(self, client: bytes, layout: RowLayout) -> Projection:
        """Return the projection of a client's SchemaPB onto a layout of this log. Raises BadFormat, Unsupported."""
        schema = Schema.from_pb(parsed("kudu.SchemaPB", client))
        projection = Projection(schema, layout)
        if layout is self.first:
            self._clients.append(schema)
        return projection

    def altered(self, request: bytes, orphan: tuple[int, int] | None) -> AlteredSchema | None:
        """Return the result of an AlterSchemaRequestPB for take(), or None if it does not change the columns.

        `orphan` is an earlier ALTER whose request the log lacks. Raises SchemaUntrusted, BadFormat, Unsupported.
        """
        message = parsed("kudu.tserver.AlterSchemaRequestPB", request)
        schema, version = Schema.from_pb(message.schema), message.schema_version
        if version == self.version and schema == self.layout.schema:
            return None         # sent twice; older servers log it twice, and do nothing the second time
        if version <= self.version:
            raise SchemaUntrusted(
                f"an ALTER sets schema version {version}, but the log was already at version {self.version}: a segment "
                "header or the tablet metadata does not belong to this log")
        if orphan is not None and not self._alters and self.has_version_before(version):
            raise SchemaUntrusted(f"an ALTER sets schema version {version} after version {self.version}; the log lacks "
                                  f"the change made by operation {OpId(*orphan)}")
        return AlteredSchema(RowLayout(schema), version,
                             message.new_table_name if message.HasField("new_table_name") else None,
                             message.new_extra_config if message.HasField("new_extra_config") else None)

    def has_version_before(self, version: int) -> bool:
        """Return whether a header or the superblock has a version between the current one and `version`.

        A gap in the numbers alone means nothing: a master sends only the latest schema to a replica that missed some.
        """
        return any(self.version < seen < version for seen in self._seen_versions)

    def take(self, altered: AlteredSchema) -> None:
        """Switch to the altered schema."""
        self.layout, self.version = altered.layout, altered.version
        self.table_name = altered.table_name or self.table_name
        if altered.extra_config is not None:
            self.extra_config = altered.extra_config
        self._alters.append(altered.layout.schema)
        self.highest_column_id = max(self.highest_column_id, _highest_id(altered.layout.schema))

    def doubts(self) -> list[str]:
        """Describe what the rows rely on that only a segment header confirms."""
        return doubts(self._choice, self._alters, self._clients, self.first.defaults_used)


def begin_schemas(segments: Sequence[Segment], superblock: Superblock | None, problems: list[Problem]
                  ) -> LogSchemas | None:
    """Determine a log's initial schema, or return None if there is none. Problems are added to `problems`."""
    headers = []
    for segment in segments:
        try:
            headers.append(HeaderSchema(segment.sequence, segment.header.schema_version,
                                        Schema.from_pb(segment.header.schema)))
        except KuduStorageError as error:
            problems.append(Problem("bad_header", segment.sequence, None, f"its schema: {error.detail}", error.advice))
    known = None if superblock is None else (superblock.schema_version, superblock.schema)
    choice = choose_initial(headers, known)
    if choice is None and known is not None and segments:
        choice = Choice(known[1], known[0], True)
    if choice is None:
        if segments:
            problems.append(Problem("schema_untrusted", None, None, "no segment header's schema can be read", None))
        return None
    for sequence in choice.outvoted:
        problems.append(Problem("bad_header", sequence, None,
                                "the header's schema (it has no checksum) differs from what the other files say",
                                "no action is needed, because the schema of the other files is used"))
    try:
        return LogSchemas(choice, headers, None if known is None else known[0])
    except KuduStorageError as error:
        problems.append(Problem(error.kind, None, None, error.detail, error.advice))
        return None


def _highest_id(schema: Schema) -> int:
    return max((column.id for column in schema if column.id is not None), default=-1)


def parsed(kind: str, data: bytes) -> Any:
    """Parse a message of the type with that full name. Raises BadFormat."""
    message: Any = message_class(kind)()
    try:
        message.ParseFromString(data)
    except DecodeError as error:
        raise BadFormat(f"{message.DESCRIPTOR.full_name} cannot be parsed: {error}") from None
    return message
