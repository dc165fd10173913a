"""The file `origin` of a timeline, which says in plain JSON whose log it holds. Release 0.5.0 wrote none."""
import contextlib
import json
import os
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.files.layout import INSTANCE, TABLET_META, WALS
from kudu_storage.fs.instance import read_instance
from kudu_storage.fs.superblock import read_superblock

ORIGIN: Final = "origin"


class Origin(NamedTuple):
    """A log's directory when it began to use the timeline.

    The server and the table are empty for a plain log, or if unknown. `extra_config` is the table's serialized
    configuration in hexadecimal, and empty if it is unknown. Only releases before 0.8.0 have recorded of which
    directory this one is a restore, and the hybrid time of that.
    """

    path: str
    host: str
    server_uuid: str = ""
    table_name: str = ""
    restored_from: str = ""
    restored_at: int = 0
    extra_config: str = ""

    @classmethod
    def of(cls, log_directory: str, *, is_encrypted: bool) -> Origin:
        """The name of an encrypted table is left out."""
        path = Path(log_directory)
        origin, root = cls(os.path.realpath(path), os.uname().nodename), path.parent.parent
        if path.parent.name == WALS:
            with contextlib.suppress(KuduStorageError):     # The metadata may be in another root.
                origin = origin._replace(server_uuid=read_instance(root / INSTANCE).uuid)
                superblock = read_superblock(root / TABLET_META / path.name)
                origin = origin._replace(table_name="" if is_encrypted else superblock.table_name,
                                         extra_config=superblock.message.extra_config.SerializeToString().hex())
        return origin

    def table_config(self) -> pb.TableExtraConfigPB | None:
        """Return None if the configuration is unknown or corrupt."""
        try:
            return pb.TableExtraConfigPB.FromString(bytes.fromhex(self.extra_config)) if self.extra_config else None
        except (ValueError, DecodeError):
            return None

    def to_bytes(self) -> bytes:
        return f"{json.dumps(self._asdict())}\n".encode()


def parse_origin(data: bytes) -> Origin | None:
    """Return what the file says, or None if it is corrupt."""
    try:
        fields = {"extra_config": "", **json.loads(data)}
        origin = Origin(*(fields[name] for name in Origin._fields))
    except (ValueError, KeyError, TypeError):
        return None
    return origin if list(map(type, origin)) == list(map(type, Origin("", ""))) else None
