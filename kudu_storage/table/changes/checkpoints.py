"""A change stream's position, and its form as text. Pure.

    changes1.<timestamp>.<the position as JSON, compressed with zlib, in URL-safe base64>

The checksum of zlib covers the position, which repeats the timestamp. A checkpoint holds the table's schema and range
bounds, but no rows and no credentials.
"""
import base64
import datetime
import json
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from google.protobuf.message import DecodeError

from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, to_datetime
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidCheckpoint, Unsupported, WrongType
from kudu_storage.schema.schema import Schema

# A range partition, as the encoded range columns of its start and end. An empty bound is open.
Bounds = tuple[bytes, bytes]

_FORMAT: Final = "changes1"
_JSON_BYTES_MAX: Final = 64 * MIB


@dataclass(frozen=True, slots=True)
class Position:
    """What a consumer holds, and the round that it may have begun to apply.

    Attributes:
        schema: The consumer's columns, with their IDs. None before the first snapshot is complete.
        column_id_max: The highest column ID that the consumer has had, also among dropped columns.
        timestamp: The hybrid time of the consumer's snapshot.
        tablets: The tablets of that snapshot, by ID.
        until: The hybrid time at which the next round ends, or 0 if that is not decided.
        new_tablets: The tablets that the next round reads in addition.
        new_column_id_max: The highest column ID in the next round's schema.
        applied: For each tablet whose server tells it, a point that covers all that the consumer may have got.
    """

    table_id: str
    table_name: str = ""
    schema: Schema | None = None
    column_id_max: int = -1
    timestamp: int = 0
    tablets: Mapping[str, Bounds] = field(default_factory=dict)
    until: int = 0
    new_tablets: Mapping[str, Bounds] = field(default_factory=dict)
    new_column_id_max: int = -1
    applied: Mapping[str, AppliedPoint] = field(default_factory=dict)


class Checkpoint(str):
    """A consumer that has applied all earlier events holds exactly the table's snapshot at `timestamp`.

    It is a line of ASCII text. Store it before you apply the next event, and pass it to `changes(since=...)` to
    continue from here. `Checkpoint(text)` gives stored text its attributes back.

    Raises:
        InvalidCheckpoint: The text is not an intact checkpoint.
    """

    __slots__ = ()

    def __new__(cls, text: str) -> Checkpoint:
        position_of(text)
        return super().__new__(cls, text.strip())

    @property
    def timestamp(self) -> int:
        """The hybrid time of the snapshot."""
        return int(self.split(".", 2)[1])

    @property
    def time(self) -> datetime.datetime:
        """The time of the snapshot, in UTC."""
        return to_datetime(self.timestamp)

    def __repr__(self) -> str:
        return f"<Checkpoint at {self.time:%Y-%m-%d %H:%M:%S.%f} UTC>"


def checkpoint_of(position: Position) -> Checkpoint:
    """Encode a position that has a schema."""
    assert position.schema is not None
    schema = pb.SchemaPB()
    position.schema.to_pb(schema)
    fields = {"table_id": position.table_id, "table_name": position.table_name,
              "schema": schema.SerializeToString().hex(), "column_id_max": position.column_id_max,
              "timestamp": position.timestamp, "tablets": _tablets_json(position.tablets),
              "until": position.until, "new_tablets": _tablets_json(position.new_tablets),
              "new_column_id_max": position.new_column_id_max, "applied": dict(position.applied)}
    packed = base64.urlsafe_b64encode(zlib.compress(json.dumps(fields).encode(), 1)).decode()
    return str.__new__(Checkpoint, f"{_FORMAT}.{position.timestamp}.{packed}")


def position_of(text: str) -> Position:
    """Decode a checkpoint. Raises InvalidCheckpoint or WrongType."""
    if not isinstance(text, str):
        raise WrongType(f"a checkpoint must be text, not {text!r:.80}", advice="a Checkpoint that changes() yielded")
    try:
        format_, timestamp, packed = text.strip().split(".")
        inflater = zlib.decompressobj()
        fields = json.loads(inflater.decompress(base64.b64decode(packed, b"-_", validate=True), _JSON_BYTES_MAX))
        position = Position(
            str(fields["table_id"]), str(fields["table_name"]),
            Schema.from_pb(pb.SchemaPB.FromString(bytes.fromhex(fields["schema"]))), int(fields["column_id_max"]),
            int(fields["timestamp"]), _tablets_of(fields["tablets"]), int(fields["until"]),
            _tablets_of(fields["new_tablets"]), int(fields["new_column_id_max"]),
            applied_points_of(fields.get("applied", {})))
        if (format_ == _FORMAT and inflater.eof and not inflater.unused_data and timestamp == str(position.timestamp)
                and 0 <= position.timestamp <= (position.until or position.timestamp) <= TIMESTAMP_MAX):
            return position
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError, zlib.error, DecodeError, Unsupported):
        pass
    raise InvalidCheckpoint(f"{text[:40]!r}{'...' * (len(text) > 40)} is not a checkpoint of a change stream, or is "
                            "truncated or corrupt", advice="the complete text of a Checkpoint, or since=None to begin "
                            "with a snapshot")


def applied_points_of(entries: Any) -> dict[str, AppliedPoint]:
    """Convert applied points by tablet ID back from JSON. Raises ValueError or TypeError."""
    points = {str(tablet_id): AppliedPoint(int(index), int(timestamp))
              for tablet_id, (index, timestamp) in dict(entries).items()}
    if not all(0 <= index < 2**63 and 0 <= timestamp <= TIMESTAMP_MAX for index, timestamp in points.values()):
        raise ValueError("an applied point is out of range")
    return points


def _tablets_json(tablets: Mapping[str, Bounds]) -> list[tuple[str, str, str]]:
    return [(tablet_id, start.hex(), end.hex()) for tablet_id, (start, end) in tablets.items()]


def _tablets_of(entries: Any) -> dict[str, Bounds]:
    return {str(tablet_id): (bytes.fromhex(start), bytes.fromhex(end)) for tablet_id, start, end in entries}
