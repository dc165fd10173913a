"""The names in a directory of backups, and where that directory is.

    ROOT/TABLE_ID-TABLE_NAME/TO_MS/.kudu-metadata.json      the table's definition, and the times of the backup
                                   .kudu-storage.json       the manifest, which Kudu's job does not write
                                   part-*.parquet           the rows
                                   .unfinished-*            in a remote store, a marker

Spark takes every file whose name begins with neither a dot nor an underscore for a part.
"""
import datetime
import re
from typing import Final
from urllib.parse import quote_plus, unquote_plus

from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.times import utc_text

METADATA: Final = ".kudu-metadata.json"
MANIFEST: Final = ".kudu-storage.json"
MARKER_PREFIX: Final = ".unfinished-"
OUR_PART_SUFFIX: Final = ".kudu-storage.parquet"
TABLE_DIRECTORY: Final = re.compile(r"(?P<id>[0-9a-f]{32})-(?P<name>.+)")
BACKUP_DIRECTORY: Final = re.compile(r"[1-9][0-9]{0,13}")
_NAME_BYTES_MAX: Final = 255 - 33       # what a file name has left beside the table's ID


def table_directory(table_id: str, table_name: str) -> str:
    return f"{table_id}-{encoded_name(table_name)}"


def encoded_name(table_name: str) -> str:
    """Encode a table's name as Java's URLEncoder does, and cut it to fit into a directory's name."""
    return quote_plus(table_name, safe="*").replace("~", "%7E")[:_NAME_BYTES_MAX]


def decoded_name(encoded: str) -> str | None:
    """Return the name of a table from that of its directory, or None if it may have been cut."""
    return unquote_plus(encoded) if len(encoded) < _NAME_BYTES_MAX else None


def part_name(number: int, tablet_id: str) -> str:
    return f"part-{number:05d}-{tablet_id}{OUR_PART_SUFFIX}"


def timestamp_of(ms: int) -> int:
    """Convert milliseconds since 1970 to a hybrid time."""
    return from_micros(ms * 1000)


def time_of(ms: int) -> datetime.datetime:
    """Convert milliseconds since 1970 to a time in UTC."""
    return datetime.datetime.fromtimestamp(0, datetime.UTC) + datetime.timedelta(milliseconds=ms)


def time_text(ms: int) -> str:
    """Format a time as `table restore --at` takes it."""
    return utc_text(ms / 1000, "milliseconds")
