"""The names in a directory of backups. Pure.

    ROOT/TABLE_ID-TABLE_NAME/TO_MS/.kudu-metadata.json      the table's definition, and the times of the backup
                                   .kudu-storage.json       the manifest, which Kudu's job does not write
                                   part-*.parquet           the rows

Spark takes every file whose name begins with neither a dot nor an underscore for a part.
"""
from __future__ import annotations

import datetime
import os
import re
from pathlib import Path
from typing import Final
from urllib.parse import quote_plus, unquote_plus

from kudu_storage.errors import InvalidArgument

METADATA: Final = ".kudu-metadata.json"
MANIFEST: Final = ".kudu-storage.json"
OUR_PART_SUFFIX: Final = ".kudu-storage.parquet"
TABLE_DIRECTORY: Final = re.compile(r"(?P<id>[0-9a-f]{32})-(?P<name>.+)")
BACKUP_DIRECTORY: Final = re.compile(r"[1-9][0-9]{0,13}")
_NAME_BYTES_MAX: Final = 255 - 33       # what a file name has left beside the table's ID
# A URL, of which pathlib keeps one slash, or a host's directory as scp and rsync write it.
_ADDRESS: Final = re.compile(r"[\w+.@-]+:/")


def root_of(directory: str | os.PathLike[str]) -> Path:
    """Return the root of the backups. Raises InvalidArgument for what would silently mean another local directory."""
    text = os.fspath(directory)
    if not text:
        raise InvalidArgument("the name of the backups' directory is empty", advice="'.' for the current directory")
    if _ADDRESS.match(text):
        raise InvalidArgument(
            f"{text!r} is a URL or a remote address, but backups need a mounted file system: HDFS and object "
            "stores are not supported", advice="the absolute path of a local or mounted directory")
    return Path(text)


def encoded_name(table_name: str) -> str:
    """Encode a table's name as Java's URLEncoder does, and cut it to fit into a directory's name."""
    return quote_plus(table_name, safe="*").replace("~", "%7E")[:_NAME_BYTES_MAX]


def decoded_name(encoded: str) -> str | None:
    """Return the name of a table from that of its directory, or None if it may have been cut."""
    return unquote_plus(encoded) if len(encoded) < _NAME_BYTES_MAX else None


def part_name(number: int, tablet_id: str) -> str:
    return f"part-{number:05d}-{tablet_id}{OUR_PART_SUFFIX}"


def time_of(ms: int) -> datetime.datetime:
    """Convert milliseconds since 1970 to a time in UTC."""
    return datetime.datetime.fromtimestamp(0, datetime.UTC) + datetime.timedelta(milliseconds=ms)


def time_text(ms: int) -> str:
    """Format a time as `table restore --at` takes it."""
    return time_of(ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")
