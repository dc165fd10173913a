"""Finds a table's replica in the directory of a stopped node, so that it can be read as a tablet. Read-only."""
import contextlib
from pathlib import Path

from kudu_storage._native.stores import BlockCache
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.errors import CorruptionError, DirectoryLocked, InvalidArgument, NoSuchBlock, NotFound, Unsupported
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.byte_locks import is_locked
from kudu_storage.fs.files.layout import CATALOG_TABLET, NODE_MASTER, NODE_TSERVER, superblocks_in
from kudu_storage.fs.node_directory import node_roots
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock
lazy from kudu_storage.tablet.backends.catalog_rows import TABLE_ENTRY, catalog_entries, is_live
lazy from kudu_storage.tablet.backends.view import take_rows


def check_not_a_node(directory: Path) -> None:
    """Raise InvalidArgument for a node's directory, whose replicas only the node may write."""
    if node_roots(directory):
        raise InvalidArgument("this directory belongs to a node, so its tables cannot be written as tablets",
                              path=str(directory), advice="Node.open(), or read_only=True while the node is stopped")


def replica_in_node(given: ServerRoots, tablet_id: str | None, table_name: str | None) -> tuple[ServerRoots, str]:
    """Return the roots of the node's tablet server and the id of a table's only tablet.

    Raises DirectoryLocked if the node is running, NotFound, or InvalidArgument unless exactly one tablet matches.
    """
    directory = given.wal_root
    roots, path = server_roots(directory / NODE_TSERVER), str(directory)
    if given != server_roots(directory):
        raise InvalidArgument("a node has all of its files in one directory", path=path,
                              advice="leave out fs_data_dirs and fs_metadata_dir")
    found = [one for one in map(read_superblock, superblocks_in(roots.metadata_root)) if one.is_ready]
    if _is_running(roots):
        raise DirectoryLocked("the node in this directory is running", path=path,
                              advice="Node.open(), which connects to it, or stop the node first")
    if tablet_id is not None:
        return roots, tablet_id
    dropped = _dropped_tables(server_roots(directory / NODE_MASTER))
    found = [one for one in found if one.table_id not in dropped]
    names = sorted({one.table_name for one in found})
    if table_name is None and len(names) > 1:
        raise InvalidArgument(f"this node has {len(names)} tables", path=path,
                              advice="a table_name, one of " + ", ".join(names[:20]))
    found = [one for one in found if table_name in (None, one.table_name)]
    if not found:
        raise NotFound("this node has no table" + ("" if table_name is None else f" {table_name!r}"), path=path,
                       advice="one of " + ", ".join(names[:20]) if names else "another node's directory")
    partition = found[0].partition
    if len(found) > 1 or partition.hash_buckets or partition.start or partition.end:
        raise InvalidArgument(f"table {found[0].table_name!r} is partitioned, and a Tablet is only one tablet",
                              path=path, advice=f"{command('sql', directory)} to read all of it, or a tablet_id, one "
                                                "of " + ", ".join(one.tablet_id for one in found[:20]))
    return roots, found[0].tablet_id


def _is_running(roots: ServerRoots) -> bool:
    """Test the lock without taking it, which would keep the node from starting."""
    path = kinds.DATA_INSTANCE.path(roots.wal_root)
    with disk_errors("cannot find out whether the node is running", path), open(path, "rb") as file:
        return is_locked(file.fileno(), 0)


def _dropped_tables(master: ServerRoots) -> set[str]:
    """Return the ids of dropped and soft-deleted tables, whose replicas a tablet server may still have.

    The tables of a node that has lost its catalog stay readable.
    """
    with contextlib.suppress(NotFound, CorruptionError, NoSuchBlock, Unsupported), \
            contextlib.closing(take_rows(master, CATALOG_TABLET, BlockCache(0), None)) as rows:
        return {table_id for table_id, table in catalog_entries(rows, TABLE_ENTRY, pb.SysTablesEntryPB)
                if not is_live(table)}
    return set()
