"""The messages between a guest and its owner, which _native/guests/wire.pyx frames. Pure.

    0 body's size in bytes | 8 request id | 16 kind | 17 body

The body of a request, a result or an error is a pickle. The two processes may belong to different users, so a pickle
may name only classes and functions that compute values, and none that opens a file or runs code.
"""
import builtins
import importlib
import io
import pickle
import struct
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.tablet import is_plain_pickle, plain_pickle
from kudu_storage.errors import Unsupported

# Two releases can share a directory if they have the same number. Raise it when a message or a pickled class changes.
PROTOCOL_VERSION: Final = 2

REQUEST: Final = 1          # the name of an operation and its arguments
RESULT: Final = 2
ERROR: Final = 3
ANNOUNCEMENT: Final = 4     # three numbers, or nothing to withdraw it; a guest sends it back before a repeated request
DESCRIPTION: Final = 5      # of a tablet: its schema's version comes first
FAILURE: Final = 6          # an error for the guest's next flush()

NUMBERS: Final = struct.Struct("=QQQ")

_VALUES_BY_MODULE: Final = {
    "builtins": "bytearray bytes float int str",
    "collections": "deque",
    "datetime": "date datetime timedelta timezone",
    "decimal": "Decimal",
    "kudu_storage._native.tablet": "FailedRow",
    "kudu_storage._native.rows": "restored",
    "kudu_storage._native.wal": "_copied_entry",
    "kudu_storage.table.changes.checkpoints": "Checkpoint Position",
    "kudu_storage.table.changes.events": "Deleted RangeAdded RangeDropped SchemaChanged Upserted",
    "kudu_storage.table.changes.rounds": "Rounds",
    "kudu_storage.common.opid": "AppliedPoint OpId",
    "kudu_storage.errors": "_rebuild",
    "kudu_storage.fs.object_stores.paths": "StoreAddress",
    "kudu_storage.schema.columns": "ColumnSchema",
    "kudu_storage.schema.partition": "PartitionSchema",
    "kudu_storage.schema.schema": "Schema",
    "kudu_storage.schema.types": "by_number",
    "kudu_storage.table.conditions": "Condition ExpectedRows",
    "kudu_storage.table.predicates": "Predicate",
    "kudu_storage.table.result": "ScanResult _row",
    "kudu_storage.tablet.maintenance.operations": "Done",
    "kudu_storage.tablet.scans.open_scan": "Wanted",
    "kudu_storage.table.scan_position": "ScanPosition",
    "kudu_storage.tablet.scans.scanner": "ScanRequest",
    "kudu_storage.wal.anchors": "AnchorInfo",
    "kudu_storage.wal.archive_options": "ArchiveOptions",
    "kudu_storage.wal.consumer_positions": "ConsumerLag",
    "kudu_storage.wal.retention": "GcPlan GcResult KeptSegment Reason RetentionPolicy SegmentFacts",
}
_VALUES: Final = {(module, name) for module, names in _VALUES_BY_MODULE.items() for name in names.split()}
_ERROR_MODULES: Final = (builtins.__name__, "kudu_storage.errors")
_BASE_VALUES: Final[dict[type, Callable[[Any], object]]] = {
    str: str.__str__, int: int.__int__, float: float.__float__, bytes: bytes.__bytes__}
_BASES: Final = tuple(_BASE_VALUES)
_found: dict[tuple[str, str], Any] = {}


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: object) -> Any:
        """Send an instance of a subclass, such as a member of a StrEnum, as the built-in value that it is."""
        if not isinstance(value, _BASES) or (type(value).__module__, type(value).__name__) in _VALUES:
            return NotImplemented
        base = next(base for base in _BASES if isinstance(value, base))
        return base, (_BASE_VALUES[base](value),)


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        if (found := _found.get((module, name))) is not None:
            return found
        if (module, name) in _VALUES:
            return _found.setdefault((module, name), getattr(importlib.import_module(module), name))
        found = getattr(importlib.import_module(module), name, None) if module in _ERROR_MODULES else None
        if isinstance(found, type) and issubclass(found, Exception):
            return found
        raise Unsupported(f"a value of type {module}.{name} cannot be sent to or from a shared directory's owner",
                          advice="a built-in type")


def encode(value: object) -> bytes:
    if (plain := plain_pickle(value)) is not None:
        return plain
    _Pickler(body := io.BytesIO(), 5).dump(value)
    return body.getvalue()


def decode(body: bytes) -> Any:
    """Raises Unsupported for a class that is not allowed, and any error for bytes that are not a pickle."""
    return pickle.loads(body) if is_plain_pickle(body) else _Unpickler(io.BytesIO(body)).load()
