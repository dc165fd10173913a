"""The manifest of a backup: the checksums of its files, and what Kudu's metadata has no field for.

It is a JSON object, which holds the manifest proper and the CRC-32C of its canonical form. Kudu's job neither writes
nor reads it. The applied points and the files' SHA-256 digests have keys and checksums of their own, because earlier
releases reject a manifest with more fields. An encrypted backup seals the object (client/backup/encryption.py).
"""
import hashlib
import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import BinaryIO, Final

from kudu_storage._native.base import crc32c
from kudu_storage.client.backup.metadata import cell_of_text, text_of_cell
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import BadChecksum, BadFormat, NewerVersion
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.changes.checkpoints import applied_points_of

_VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class FileSum:
    """The size and the checksums of a file. Backups of release 0.4.0 and earlier have no SHA-256."""

    size_bytes: int
    crc32c: int
    sha256: str = ""

    def matches(self, found: FileSum) -> bool:
        """Return whether a file with the sums that were `found` is this one."""
        return found == replace(self, sha256=self.sha256 or found.sha256)


class Summer:
    """Computes a FileSum piece by piece."""

    def __init__(self, data: bytes = b"") -> None:
        self._size_bytes, self._crc32c, self._sha256 = len(data), crc32c(data), hashlib.sha256(data)

    def add(self, data: bytes) -> None:
        self._size_bytes, self._crc32c = self._size_bytes + len(data), crc32c(data, self._crc32c)
        self._sha256.update(data)

    def add_rest(self, file: BinaryIO) -> None:
        while chunk := file.read(256 << 10):
            self.add(chunk)

    def sum(self) -> FileSum:
        return FileSum(self._size_bytes, self._crc32c, self._sha256.hexdigest())


@dataclass(frozen=True, slots=True)
class Manifest:
    """The manifest of one backup. Columns are given by their names.

    Attributes:
        files: All other files of the backup, by name.
        read_defaults: The value that each column has in rows older than the column. Altering a default leaves it.
        highest_column_id: The highest ID that a backup of the table has seen, perhaps of a column dropped since.
        applied: For each tablet whose server tells it, a point that covers the backup.
    """

    files: Mapping[str, FileSum]
    extra_configs: Mapping[str, str]
    immutable_columns: list[str]
    read_defaults: Mapping[str, str]
    highest_column_id: int
    applied: Mapping[str, AppliedPoint] = field(default_factory=dict)

    @classmethod
    def of(cls, table: TableInfo, files: Mapping[str, FileSum], highest_column_id: int,
           applied: Mapping[str, AppliedPoint]) -> Manifest:
        return cls(files, table.extra_configs, [column.name for column in table.schema if column.immutable],
                   {column.name: text_of_cell(column, column.read_default) for column in table.schema
                    if column.read_default is not None}, highest_column_id, applied)

    def completed(self, table: TableInfo) -> TableInfo:
        """Return the table of the backup's metadata, with the attributes that only the manifest has."""
        def complete(column: ColumnSchema) -> ColumnSchema:
            default = self.read_defaults.get(column.name)
            return replace(column, immutable=column.name in self.immutable_columns,
                           read_default=None if default is None else cell_of_text(column, default))

        return replace(table, schema=Schema(tuple(map(complete, table.schema))), extra_configs=dict(self.extra_configs))

    def encode(self) -> bytes:
        fields = asdict(self)
        applied = fields.pop("applied")
        digests = {name: sums.pop("sha256") for name, sums in fields["files"].items()}
        return json.dumps({"version": _VERSION, "crc32c": checksum_of(fields), "manifest": fields,
                           "applied_crc32c": checksum_of(applied), "applied": applied,
                           "sha256": _digest([fields, applied, digests]), "digests": digests}, indent=2).encode()

    @classmethod
    def decode(cls, contents: bytes) -> Manifest:
        """Parse the file's contents. Raises CorruptionError."""
        try:
            found = json.loads(contents)
            version, checksum, fields = found["version"], found["crc32c"], found["manifest"]
        except (ValueError, LookupError, TypeError, RecursionError) as error:
            raise BadFormat(f"this is not the manifest of a backup: {type(error).__name__}: {error}") from None
        if version != _VERSION:
            raise NewerVersion(f"the manifest has version {version!r}, and this release cannot read it")
        applied, digests = found.get("applied", {}), found.get("digests", {})
        digest = _digest([fields, applied, digests]) if "digests" in found else None
        if checksum != checksum_of(fields) or found.get("applied_crc32c", checksum_of({})) != checksum_of(applied) \
                or found.get("sha256") != digest:
            raise BadChecksum("the manifest does not match its checksum")
        files = {name: FileSum(**sums, sha256=digests.get(name, "")) for name, sums in fields["files"].items()}
        return cls(**{**fields, "files": files, "applied": applied_points_of(applied)})


def checksum_of(fields: object) -> int:
    """Return the CRC-32C of a JSON value's canonical form."""
    return crc32c(json.dumps(fields, sort_keys=True).encode())


def _digest(fields: object) -> str:
    return hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()
