"""The client, with kudu-python's API: `import kudu_storage.client as kudu`. Its schemas serve embedded tablets too.

    client = kudu.connect("127.0.0.1", 7051)
    table = client.table("metrics")
    frame = table.scanner().add_predicate(table["host"] == "a").to_polars()

Schemas and constants are cheap to import. The modules that talk to servers are loaded on first use.
"""
import sys
from types import ModuleType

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
lazy from kudu_storage.client import as_kudu, client, compat, errors, schema, util, version
lazy from kudu_storage.client.client import (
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
lazy from kudu_storage.client.connect_call import connect, scan_polars
lazy from kudu_storage.client.time_delta import timedelta

# The names of the types that are Python's own as well.
bool = bool_
float = float_
double_ = double
string_ = string
FLUSH_AUTO_SYNC, FLUSH_AUTO_BACKGROUND, FLUSH_MANUAL = "sync", "background", "manual"
READ_LATEST, READ_AT_SNAPSHOT, READ_YOUR_WRITES = "latest", "snapshot", "read_your_writes"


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


def install_as_kudu() -> ModuleType:
    """Make `import kudu` in this process import this package in place of kudu-python.

    Call it before the first `import kudu`. Constants are numbers there, and schemas are refused where kudu-python
    refuses them, in build(). Clients get `strict_values=False` by default.
    """
    return as_kudu.install(sys.modules[__name__])
