"""The client, with kudu-python's API: `import kudu_storage.client as kudu`. Its schemas serve embedded tablets too.

    client = kudu.connect("127.0.0.1", 7051)
    table = client.table("metrics")
    frame = table.scanner().add_predicate(table["host"] == "a").to_polars()

Schemas and constants are cheap to import. The modules that talk to servers are loaded on first use.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from kudu_storage.client.errors import (
    KuduBadStatus,
    KuduException,
    KuduInvalidArgument,
    KuduNotFound,
    KuduNotSupported,
)
from kudu_storage.client.schema import (
    ColumnSpec,
    KuduType,
    SchemaBuilder,
    binary,
    bool_,
    date,
    decimal,
    double,
    float_,
    int8,
    int16,
    int32,
    int64,
    schema_builder,
    string,
    unixtime_micros,
    varchar,
)
from kudu_storage.common.version import __version__
from kudu_storage.schema.alterer import ColumnChange, SchemaAlterer
from kudu_storage.schema.builder import (
    COMPRESSION_DEFAULT,
    COMPRESSION_LZ4,
    COMPRESSION_NONE,
    COMPRESSION_SNAPPY,
    COMPRESSION_ZLIB,
    ENCODING_AUTO,
    ENCODING_BIT_SHUFFLE,
    ENCODING_DICT,
    ENCODING_PLAIN,
    ENCODING_PREFIX,
    ENCODING_RLE,
)
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.schemas import schema_builder_from

if TYPE_CHECKING:
    from kudu_storage.client import client, compat, errors, schema, util, version
    from kudu_storage.client.as_kudu import install_as_kudu
    from kudu_storage.client.client import (
        CLIENT_SUPPORTS_DECIMAL,
        CLIENT_SUPPORTS_PANDAS,
        CLOSEST_REPLICA,
        ENCRYPTION_OPTIONAL,
        ENCRYPTION_REQUIRED,
        ENCRYPTION_REQUIRED_REMOTE,
        EXCLUSIVE_BOUND,
        FIRST_REPLICA,
        INCLUSIVE_BOUND,
        LEADER_ONLY,
        Client,
        Delete,
        DeleteIgnore,
        Insert,
        InsertIgnore,
        KuduError,
        Partitioning,
        Predicate,
        RangePartition,
        Scanner,
        ScanToken,
        ScanTokenBuilder,
        Session,
        Table,
        TimeDelta,
        Update,
        UpdateIgnore,
        Upsert,
        UpsertIgnore,
    )
    from kudu_storage.client.connect_call import connect, scan_polars
    from kudu_storage.client.time_delta import timedelta

# The names of the types that are Python's own as well.
bool = bool_
float = float_
double_ = double
string_ = string
FLUSH_AUTO_SYNC, FLUSH_AUTO_BACKGROUND, FLUSH_MANUAL = "sync", "background", "manual"
READ_LATEST, READ_AT_SNAPSHOT, READ_YOUR_WRITES = "latest", "snapshot", "read_your_writes"

# Where the other names are.
_MODULES: Final = ("client", "compat", "errors", "schema", "util", "version")
_OF_CLIENT: Final = (
    "CLIENT_SUPPORTS_DECIMAL", "CLIENT_SUPPORTS_PANDAS", "CLOSEST_REPLICA", "ENCRYPTION_OPTIONAL",
    "ENCRYPTION_REQUIRED", "ENCRYPTION_REQUIRED_REMOTE", "EXCLUSIVE_BOUND", "FIRST_REPLICA", "INCLUSIVE_BOUND",
    "LEADER_ONLY", "Client", "Delete", "DeleteIgnore", "Insert", "InsertIgnore", "KuduError", "Partitioning",
    "Predicate", "RangePartition", "ScanToken", "ScanTokenBuilder", "Scanner", "Session", "Table", "TimeDelta",
    "Update", "UpdateIgnore", "Upsert", "UpsertIgnore",
)
_LAZY: Final = {**dict.fromkeys(_OF_CLIENT, "client"), "connect": "connect_call", "scan_polars": "connect_call",
                "install_as_kudu": "as_kudu", "timedelta": "time_delta"}

__all__ = [
    "CLIENT_SUPPORTS_DECIMAL",
    "CLIENT_SUPPORTS_PANDAS",
    "CLOSEST_REPLICA",
    "COMPRESSION_DEFAULT",
    "COMPRESSION_LZ4",
    "COMPRESSION_NONE",
    "COMPRESSION_SNAPPY",
    "COMPRESSION_ZLIB",
    "ENCODING_AUTO",
    "ENCODING_BIT_SHUFFLE",
    "ENCODING_DICT",
    "ENCODING_PLAIN",
    "ENCODING_PREFIX",
    "ENCODING_RLE",
    "ENCRYPTION_OPTIONAL",
    "ENCRYPTION_REQUIRED",
    "ENCRYPTION_REQUIRED_REMOTE",
    "EXCLUSIVE_BOUND",
    "FIRST_REPLICA",
    "FLUSH_AUTO_BACKGROUND",
    "FLUSH_AUTO_SYNC",
    "FLUSH_MANUAL",
    "INCLUSIVE_BOUND",
    "LEADER_ONLY",
    "READ_AT_SNAPSHOT",
    "READ_LATEST",
    "READ_YOUR_WRITES",
    "Client",
    "ColumnChange",
    "ColumnSchema",
    "ColumnSpec",
    "Delete",
    "DeleteIgnore",
    "Insert",
    "InsertIgnore",
    "KuduBadStatus",
    "KuduError",
    "KuduException",
    "KuduInvalidArgument",
    "KuduNotFound",
    "KuduNotSupported",
    "KuduType",
    "Partitioning",
    "Predicate",
    "RangePartition",
    "ScanToken",
    "ScanTokenBuilder",
    "Scanner",
    "Schema",
    "SchemaAlterer",
    "SchemaBuilder",
    "Session",
    "Table",
    "TimeDelta",
    "Update",
    "UpdateIgnore",
    "Upsert",
    "UpsertIgnore",
    "__version__",
    "binary",
    "bool",
    "bool_",
    "client",
    "compat",
    "connect",
    "date",
    "decimal",
    "double",
    "double_",
    "errors",
    "float",
    "float_",
    "install_as_kudu",
    "int8",
    "int16",
    "int32",
    "int64",
    "scan_polars",
    "schema",
    "schema_builder",
    "schema_builder_from",
    "string",
    "string_",
    "timedelta",
    "unixtime_micros",
    "util",
    "varchar",
    "version",
]


def __getattr__(name: str) -> Any:
    import importlib

    if name in _MODULES:
        return importlib.import_module(f"{__name__}.{name}")
    if name in _LAZY:
        found = globals()[name] = getattr(importlib.import_module(f"{__name__}.{_LAZY[name]}"), name)
        return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    """List the public names, including those that are not loaded yet."""
    return list(__all__)
