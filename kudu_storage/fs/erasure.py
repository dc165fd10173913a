"""Empties the directories of a server that has lost some of them, so that it can start as a new one. Does blocking I/O.

- Nothing is deleted unless all that the directories contain belongs to one server.
- The instance files go first. So no server starts with its old UUID and only a part of its votes and logs.
"""
import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from kudu_storage._native.base import Disk
from kudu_storage.common.shell import command
from kudu_storage.errors import CorruptionError, InvalidArgument, MissingKey
from kudu_storage.fs.blocks.directories import DATA, INSTANCE_FILE, lock_instance
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.file_system import all_roots, contents
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, TABLET_META, WALS, is_tablet_id
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.instance import read_instance
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.set_aside import SET_ASIDE, remove_tree

_DIRECTORIES = (WALS, TABLET_META, CONSENSUS_META, DATA)
# In those: what is named after a tablet or a container, a directory of the file block manager, and the small files.
_OWN_NAME = re.compile(rf"\.?[0-9a-f]{{32}}(\..*)?|[0-9a-f]{{2}}|\.?({INSTANCE_FILE}|kudu-storage\.).*|.*\.kudutmp.*")


def erase_command(roots: ServerRoots, *, force: bool = False) -> str:
    return command("fs", "erase", *["--force"] * force, *roots.flags())


def is_erasable(roots: ServerRoots) -> bool:
    """Return whether the directories have files of one server, and nothing else."""
    try:
        check_erasable(roots, force=True)
    except (InvalidArgument, OSError):
        return False
    return any(map(contents, all_roots(roots)))


def check_erasable(roots: ServerRoots, *, force: bool) -> None:
    """Raise InvalidArgument unless all is one server's and, without `force`, all replicas are known to have peers."""
    uuids = set()
    for root in all_roots(roots):
        for name in _foreign_names(root):
            raise InvalidArgument(f"the directory contains {name!r}, which this command does not delete",
                                  path=str(root), advice="move it elsewhere first")
        with contextlib.suppress(CorruptionError, FileNotFoundError):
            uuids.add(read_instance(root / INSTANCE).uuid)
    if len(uuids) > 1:
        raise InvalidArgument(f"the directories belong to different servers: {', '.join(sorted(uuids))}",
                              path=str(roots.wal_root), advice="directories that all belong to one server")
    for doubt in () if force else _doubts(roots):
        raise InvalidArgument(doubt, path=str(roots.metadata_root),
                              advice=f"give its rows up with {erase_command(roots, force=True)}")


def _foreign_names(root: Path) -> Iterator[str]:
    for name in contents(root):
        if name in _DIRECTORIES and is_dir(root / name):
            yield from (f"{name}/{one}" for one in sorted(os.listdir(root / name)) if not _OWN_NAME.fullmatch(one))
        elif name != SET_ASIDE and kinds.kind_of(kinds.Place.ROOT, name) is None:
            yield name


def _doubts(roots: ServerRoots) -> Iterator[str]:
    """Yield the reasons why rows may be on this server alone."""
    known = [path for path in sorted(roots.metadata_root.glob(f"{CONSENSUS_META}/*")) if is_tablet_id(path.name)]
    yield from (f"tablet {path.name} {doubt}" for path in known if (doubt := _doubt_about_peers(path)))
    if any(names for root in all_roots(roots) for _, _, names in os.walk(root / SET_ASIDE)):
        yield f"the server has copies in {SET_ASIDE}/, whose rows may have no other replica"
    has_rows = any(any(root.glob(f"{WALS}/*")) or any(root.glob(f"{DATA}/*.data")) for root in all_roots(roots))
    is_missing = not is_dir(roots.metadata_root / CONSENSUS_META) and any(map(contents, all_roots(roots)))
    if is_missing or (has_rows and not known):
        yield ("the server has no consensus metadata, so a tablet may have no other replica; check that its "
               "disks are mounted, and that --fs_metadata_dir and --fs_wal_dir are right")


def _doubt_about_peers(consensus_path: Path) -> str | None:
    try:
        return "has no other replica" if len(read_consensus_metadata(consensus_path).peers) == 1 else None
    except MissingKey:
        return "is encrypted with a key that is not known, so it may have no other replica"
    except CorruptionError:
        return "has corrupt consensus metadata, so it may have no other replica"


@contextlib.contextmanager
def locked_for_erasure(roots: ServerRoots) -> Iterator[None]:
    """Lock the data directories that are left, also corrupt ones. Raises DirectoryLocked or OSError."""
    with contextlib.ExitStack() as locks:
        for root in all_roots(roots):
            if exists(instance := root / DATA / INSTANCE_FILE):
                locks.callback(lock_instance(instance).close)
        yield


def erase(roots: ServerRoots, disk: Disk) -> None:
    """Delete all files of a checked and locked file system. After an interruption, call it again. Raises OSError."""
    present = [root for root in all_roots(roots) if is_dir(root)]
    for root in present:        # No server may start with its old UUID and a part of its files.
        _remove(root, [INSTANCE], disk)
    for root in present:
        _remove(root, [*contents(root), *_DIRECTORIES], disk)


def _remove(root: Path, names: list[str], disk: Disk) -> None:
    for name in names:
        remove_tree(str(root / name), disk)
    disk.sync_dir(str(root))
