"""The metadata file of a backup: Kudu's TableMetadataPB in protobuf's JSON form. Pure.

Kudu's restore job rejects a field that it does not know, so whatever else a backup records is in its manifest.
Source: java/kudu-backup-common (backup.proto, TableMetadata.scala).
"""
import base64
import datetime
import json
import math
import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from decimal import Context, Decimal
from typing import Any, Final

from kudu_storage.client.backup.definition import Definition
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.errors import BadFormat, KuduStorageError, NewerVersion, Unsupported
from kudu_storage.schema.cell_text import python_value
from kudu_storage.schema.partition import BUCKET_BYTES, HashDimension, Partition, PartitionSchema, RangeHashSchema
from kudu_storage.schema.rules import DECIMAL_DIGITS_MAX
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME

_VERSION: Final = 1
_FORMAT: Final = "parquet"
# The names in Kudu's Java client, by the numbers of kudu.EncodingType and kudu.CompressionType.
_ENCODINGS: Final = ("AUTO_ENCODING", "PLAIN_ENCODING", "PREFIX_ENCODING", "GROUP_VARINT", "RLE", "DICT_ENCODING",
                     "BIT_SHUFFLE")
_COMPRESSIONS: Final = ("DEFAULT_COMPRESSION", "NO_COMPRESSION", "SNAPPY", "LZ4", "ZLIB")
_EPOCH: Final = datetime.date(1970, 1, 1)
_Json = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Metadata:
    """A backup has the changes of a table between two times, in milliseconds since 1970. A full one is from 0."""

    from_ms: int
    to_ms: int
    definition: Definition


# -- writing -----------------------------------------------------------------------------------------------------------
def encode_metadata(metadata: Metadata) -> bytes:
    """Return the contents of the metadata file."""
    table, tablets = metadata.definition.table, metadata.definition.tablets
    # Kudu's job repeats a tablet's start as its end, which is why it fails to restore past a dropped range. With the
    # true ends, it succeeds.
    return json.dumps({
        "version": _VERSION, "fromMs": str(metadata.from_ms), "toMs": str(metadata.to_ms), "dataFormat": _FORMAT,
        "tableName": table.name, "tableId": table.id, "numReplicas": table.num_replicas,
        "columns": [_column_json(column) for column in table.schema],
        "columnIds": {column.name: column.id for column in table.schema},
        "partitions": _partitions_json(table.partition_schema, tablets.values()),
        "tablets": {tablet_id: {"partitionKeyStart": _base64(partition.start),
                                "partitionKeyEnd": _base64(partition.end),
                                "hashBuckets": partition.hash_buckets} for tablet_id, partition in tablets.items()},
        "tableOwner": table.owner, "tableComment": table.comment,
    }, indent=2).encode()


def _column_json(column: ColumnSchema) -> _Json:
    found: dict[str, Any] = {
        "name": column.name, "type": "DECIMAL" if column.type.is_decimal else column.type.name,
        "isKey": column.is_key, "isNullable": column.nullable, "encoding": _ENCODINGS[column.encoding],
        "compression": _COMPRESSIONS[column.compression], "blockSize": column.cfile_block_size,
        "comment": column.comment}
    if column.type.is_decimal:
        found["typeAttributes"] = {"precision": column.precision, "scale": column.scale}
    elif column.type.name == "VARCHAR":
        found["typeAttributes"] = {"length": column.length}
    if column.write_default is not None:
        found["defaultValue"] = text_of_cell(column, column.write_default)
    if column.auto_incrementing:        # only where needed: jobs older than this field reject it
        found["isAutoIncrementing"] = True
    return found


def _partitions_json(rules: PartitionSchema, partitions: Iterable[Partition]) -> _Json:
    columns = rules.schema.columns

    def hashing(dimensions: Iterable[HashDimension]) -> list[_Json]:
        return [{"columnNames": [columns[position].name for position in one.columns], "numBuckets": one.bucket_count,
                 "seed": one.seed - (one.seed >> 31 << 32)} for one in dimensions]      # signed, as in Java

    def bound(key: bytes) -> list[_Json]:
        return [{"columnName": columns[position].name, "value": text_of_cell(columns[position], cell)}
                for position, cell in zip(rules.range_columns, rules.decode_range(key), strict=True)
                if cell is not None]

    plain, custom = [], []
    for start, end in sorted({partition.range_bounds for partition in partitions}):
        bounds = {"lowerBounds": bound(start), "upperBounds": bound(end)}
        if (dimensions := rules.dimensions_at(start)) == rules.hash_dimensions:
            plain.append(bounds)
        else:
            custom.append({"bounds": bounds, "hashPartitions": hashing(dimensions)})
    found = {"hashPartitions": hashing(rules.hash_dimensions),
             "rangePartitions": {"columnNames": [columns[position].name for position in rules.range_columns],
                                 "bounds": plain}}
    return {**found, "rangeAndHashPartitions": custom} if custom else found


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


# -- reading -----------------------------------------------------------------------------------------------------------
def decode_metadata(contents: bytes) -> Metadata:
    """Parse a metadata file, in which a field that has its default is left out. Raises CorruptionError, Unsupported."""
    try:
        return _metadata(json.loads(contents))
    except KuduStorageError:
        raise
    except (ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError) as error:
        raise BadFormat(f"this is not the metadata of a backup: {type(error).__name__}: {error}") from None


def _metadata(found: _Json) -> Metadata:
    if found["version"] != _VERSION:
        raise NewerVersion(f"the backup has version {found['version']!r}, and only version {_VERSION} can be read")
    if found["dataFormat"] != _FORMAT:
        raise Unsupported(f"the backup has the format {found['dataFormat']!r}, and only {_FORMAT} can be read")
    from_ms, to_ms = int(found.get("fromMs", 0)), int(found["toMs"])
    if not 0 <= from_ms < to_ms:
        raise BadFormat(f"the backup begins at {from_ms} ms and ends at {to_ms} ms")
    schema = Schema(tuple(_column(column, found["columnIds"]) for column in found["columns"]))
    if not schema.key_columns:
        raise BadFormat("the table has no primary key")
    rules, ranges = _partitioning(found["partitions"], schema)
    table = TableInfo(str(found["tableId"]), str(found["tableName"]), schema, rules, _int32(found["numReplicas"]),
                      str(found.get("tableOwner", "")), str(found.get("tableComment", "")))
    return Metadata(from_ms, to_ms, Definition(table, _tablets(found.get("tablets", {}), rules, ranges)))


def _int32(value: Any) -> int:
    if not -2**31 <= int(value) < 2**31:
        raise BadFormat(f"the number {value} is out of range")
    return int(value)


def _column(found: _Json, ids: _Json) -> ColumnSchema:
    name, kind, attributes = found["name"], found["type"], found.get("typeAttributes", {})
    precision, scale, length = (_int32(attributes.get(key, 0)) for key in ("precision", "scale", "length"))
    if kind == "DECIMAL":
        kind = next((known for known, digits in DECIMAL_DIGITS_MAX.items() if 0 < precision <= digits),
                    f"DECIMAL({precision})")
    if kind not in BY_NAME:
        raise Unsupported(f"column {name!r} has the type {kind}, which is not supported")
    column = ColumnSchema(
        name, BY_NAME[kind], bool(found.get("isNullable")), bool(found.get("isKey")), int(ids[name]),
        precision=precision, scale=scale, length=length, encoding=_ENCODINGS.index(found["encoding"]),
        compression=_COMPRESSIONS.index(found["compression"]), cfile_block_size=_int32(found.get("blockSize", 0)),
        auto_incrementing=bool(found.get("isAutoIncrementing")), comment=str(found.get("comment", "")))
    default = cell_of_text(column, found["defaultValue"]) if "defaultValue" in found else None
    return replace(column, read_default=default, write_default=default)


def _partitioning(found: _Json, schema: Schema) -> tuple[PartitionSchema, dict[bytes, bytes]]:
    """Return the partition schema, and the encoded end of each range by its encoded start."""
    positions = {column.name: position for position, column in enumerate(schema.key_columns)}

    def hashing(owner: _Json) -> tuple[HashDimension, ...]:
        return tuple(HashDimension(tuple(positions[name] for name in one["columnNames"]), _int32(one["numBuckets"]),
                                   int(one.get("seed", 0)) % 2**32) for one in owner.get("hashPartitions", ()))

    by_range = found.get("rangePartitions", {})
    rules = PartitionSchema(schema, hashing(found), tuple(positions[name] for name in by_range.get("columnNames", ())))

    def key(values: Iterable[_Json]) -> bytes:
        cells: list[bytes | None] = [None] * len(positions)
        for value in values:
            position = positions[value["columnName"]]
            cells[position] = cell_of_text(schema.columns[position], value.get("value", ""))
        return rules.encode_range(cells)

    def keys(bounds: _Json) -> tuple[bytes, bytes]:
        return key(bounds.get("lowerBounds", ())), key(bounds.get("upperBounds", ()))

    custom = sorted((RangeHashSchema(*keys(one.get("bounds", {})), hashing(one))
                     for one in found.get("rangeAndHashPartitions", ())), key=lambda one: one.lower)
    ranges = dict(map(keys, by_range.get("bounds", ()))) | {one.lower: one.upper for one in custom}
    return replace(rules, range_hash_schemas=tuple(custom)), ranges


def _tablets(found: _Json, rules: PartitionSchema, ranges: Mapping[bytes, bytes]) -> dict[str, Partition]:
    """Return the tablets' partitions. Their ends come from the ranges, because Kudu's job records wrong ones."""
    tablets = {}
    counts = dict.fromkeys(ranges, 0)
    for tablet_id, tablet in found.items():
        buckets = tuple(map(int, tablet.get("hashBuckets", ())))
        hashed = b"".join(bucket.to_bytes(BUCKET_BYTES, "big") for bucket in buckets)
        start = base64.b64decode(tablet.get("partitionKeyStart", ""), validate=True)[len(hashed):]
        if start not in ranges:
            raise BadFormat(f"tablet {tablet_id} is in none of the table's ranges")
        tablets[tablet_id] = Partition(buckets, hashed + start, hashed + ranges[start])
        counts[start] += 1
    for start, count in counts.items():
        if count != (wanted := math.prod(one.bucket_count for one in rules.dimensions_at(start))):
            raise BadFormat(f"the range {rules.describe_range(start, ranges[start])} has {count} tablets instead of "
                            f"{wanted}")
    return tablets


# -- defaults and bounds -----------------------------------------------------------------------------------------------
def text_of_cell(column: ColumnSchema, cell: bytes) -> str:
    """Format a raw cell as Kudu's job does."""
    if column.type.name == "BINARY":
        return _base64(cell)
    if column.type.is_binary:
        return cell.decode("utf-8", "surrogateescape")
    value: Any = python_value(column, cell)
    if column.type.name == "DATE":
        return (_EPOCH + datetime.timedelta(days=value)).isoformat()
    return str(value) if column.type.is_decimal else json.dumps(value)      # JSON spells true and NaN as Java does


def cell_of_text(column: ColumnSchema, text: str) -> bytes:
    """Parse the result of text_of_cell(). A bound may exceed its column's precision or length."""
    kind = column.type
    if kind.name == "BINARY":
        return base64.b64decode(text, validate=True)
    if kind.is_binary:
        return text.encode("utf-8", "surrogateescape")
    if kind.name == "BOOL":
        return bytes([("false", "true").index(text)])
    if kind.name in ("FLOAT", "DOUBLE"):
        return struct.pack("<f" if kind.name == "FLOAT" else "<d", float(text))
    if kind.name == "DATE":
        number = (datetime.date.fromisoformat(text) - _EPOCH).days
    else:
        number = int(Decimal(text).scaleb(column.scale, Context(prec=80, Emax=80)))
    return number.to_bytes(kind.width_bytes, "little", signed=True)
