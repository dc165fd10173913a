"""Finds the servers whose files are in or below some directories. Read-only.

All roots of a server have an `instance` file with its uuid, and each shows its role by what it holds. So the WAL,
metadata and data roots of many servers can be given in any order, or by a directory above them.
"""
import logging
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kudu_storage.errors import CorruptionError, DiskError, InvalidArgument, NotFound
from kudu_storage.fs.blocks.directories import DATA, INSTANCE_FILE
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, TABLET_META, WALS
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.server_keys import find_key
from kudu_storage.fs.instance import read_instance
from kudu_storage.fs.roots import ServerRoots

_log = logging.getLogger(__name__)
_DEPTH_MAX: Final = 3       # as in HOSTS/db-1/tserver/wal


@dataclass(frozen=True, slots=True)
class Server:
    """The roots of one server. `uuid` is None if its instance file is missing or corrupt."""

    uuid: str | None
    roots: ServerRoots
    is_encrypted: bool = False


def find_servers(directories: Iterable[Path]) -> list[Server]:
    """Return the servers that have tablet metadata in these directories.

    Raises:
        NotFound: A directory does not exist or has no server's files, or no server has tablet metadata.
        InvalidArgument: There are two copies of one server's files.
        MissingKey, WrongKey: A server's files are encrypted.
    """
    by_server: dict[str | Path, dict[Path, None]] = {}
    for directory in directories:
        found = list(_roots_in(directory, _DEPTH_MAX))
        if not found:
            raise NotFound("this directory has no files of a server or an embedded tablet", path=str(directory),
                           advice="a server's --fs_wal_dir and --fs_data_dirs, or a directory that holds them")
        for root in found:
            by_server.setdefault(_uuid_at(root) or root, {})[root] = None
    servers, strays = [], []
    for uuid, roots in by_server.items():
        wal_root, metadata_root = (_only_root_with(kind, roots) for kind in (WALS, TABLET_META))
        if metadata_root is None:
            strays.append(NotFound(f"none of the directories has this server's {TABLET_META}",
                                   path=str(next(iter(roots))), advice="add its --fs_wal_dir or --fs_metadata_dir"))
            continue
        data_roots = tuple(filter(_is_data_root, roots)) or (metadata_root,)
        servers.append(Server(uuid if isinstance(uuid, str) else None,
                              ServerRoots(wal_root or metadata_root, data_roots, metadata_root),
                              find_key(metadata_root / TABLET_META) is not None))
    if strays and not servers:
        raise strays[0]
    for stray in strays:
        _log.warning("%s", stray)
    return servers


def _roots_in(directory: Path, depth: int) -> Iterator[Path]:
    try:
        with os.scandir(os.path.join(directory, os.curdir)) as entries:     # It fails without permission to search.
            names = {entry.name for entry in entries if os.path.isdir(entry)}
    except OSError as error:
        if depth < _DEPTH_MAX:
            if directory.name != "lost+found" and not isinstance(error, FileNotFoundError):
                _log.warning("%s: cannot look for tables in this directory: %s", directory, error.strerror)
            return
        kind = NotFound if isinstance(error, FileNotFoundError | NotADirectoryError) else DiskError
        raise kind(f"cannot list the directory: {error.strerror}", path=str(directory)) from error
    own = names & {WALS, TABLET_META, CONSENSUS_META} | ({DATA} if _is_data_root(directory) else set())
    if own:
        yield directory.resolve()
    for name in sorted(names - own) if depth else ():
        if not name.startswith("."):
            yield from _roots_in(directory / name, depth - 1)


def _is_data_root(directory: Path) -> bool:
    return os.path.isfile(directory / DATA / INSTANCE_FILE)


def _uuid_at(root: Path) -> str | None:
    try:
        return read_instance(root / INSTANCE).uuid
    except (NotFound, CorruptionError):
        return None


def _only_root_with(kind: str, roots: Iterable[Path]) -> Path | None:
    having = [root for root in roots if is_dir(root / kind)]
    if len(having) > 1:
        raise InvalidArgument(f"{having[0]} and {having[1]} are copies of the same server's directory",
                              advice="name only one of them")
    return having[0] if having else None
