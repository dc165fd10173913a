"""Converts the directory of stopped embedded tablets into that of a first node. Does blocking I/O; opens no socket.

- Whatever a node cannot keep is refused before any file changes.
- The tablets are opened once, so that each operation has its COMMIT. A server would apply the others with its own
  limits on cells and keys, and could reject a row that was acknowledged.
- A marker is durable before the first file moves, and is removed once the catalog is durable. While it exists, the
  directory opens neither as a tablet nor as a node, and each later step can be repeated.
- The instance file moves last. Releases that do not know the marker then find a root that has lost its directories, or
  a directory that is not empty, and create no table in either.
"""
import os
from pathlib import Path
from typing import Final

from kudu_servers.node.lone_catalog import catalog_of, rebuild_catalog
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros, now, to_datetime
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.embedded.tablet import Tablet
from kudu_storage.errors import InvalidArgument, NotFound, Unsupported
from kudu_storage.fs import Disk
from kudu_storage.fs.blocks.directories import DATA, read_directory_instance
from kudu_storage.fs.file_system import alone_below, locked, server_instance, superblock_paths
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import (
    BACKUPS,
    CATALOG_TABLET,
    CONSENSUS_META,
    INSTANCE,
    NODE_MASTER,
    NODE_TSERVER,
    TABLET_META,
    WALS,
)
from kudu_storage.fs.files.presence import exists, is_dir, is_symlink
from kudu_storage.fs.node_directory import check_not_being_adopted, node_roots
from kudu_storage.fs.offline import stopped_server
from kudu_storage.fs.ownership import check_owner
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX
from kudu_storage.schema.rules import check_table_name
from kudu_storage.tablet.backends.openable import openable_superblock
from kudu_storage.tablet.replica.lifecycle.read_times import ReadTimes
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.consumer_positions import consumer_names
from kudu_storage.wal.missing_log import is_log

_DIRECTORIES: Final = (DATA, WALS, TABLET_META, CONSENSUS_META)
# An entry is one cell of the catalog, and has two schemas while its table is altered. The rest is for a new name.
_ENTRY_BYTES_MAX: Final = CELL_BYTES_DEFAULT_MAX // 2 - 512
_COPY_ROWS: Final = "create the table on a new node, and write the tablet's scan() into it"


def check_not_a_tablet(directory: str) -> None:
    """Raise InvalidArgument if the directory holds another kind of store, which a new node would seem to replace."""
    path = Path(os.path.abspath(directory))
    check_not_being_adopted(path)
    if any(exists(path / name) for name in (INSTANCE, WALS, TABLET_META, CONSENSUS_META)):
        if is_dir(path / "snapshots") and not is_dir(path / TABLET_META):
            raise InvalidArgument("this directory belongs to a RaftReplica", path=str(path), advice="a new directory")
        raise InvalidArgument("this directory belongs to a Tablet or a server, not to a node", path=str(path),
                              advice="Node.from_tablet() to convert a Tablet's directory, or a new directory")
    with disk_errors("cannot list the directory", str(path)):
        if is_dir(path) and (is_log(path) or exists(path / BACKUPS)):
            raise InvalidArgument("this directory holds a Log or a repository of backups, not a node", path=str(path),
                                  advice="a new directory")


def adopt_tablet(directory: str, *, table_name: str | None = None, disk: Disk | None = None) -> None:
    """Convert the directory in place, with all of its tables, or finish an interrupted conversion.

    It does nothing to a node's directory, even while the node runs. Concurrent callers wait for the first.

    Args:
        table_name: The name that the only table gets. Of several tables, one must have this name already.

    Raises:
        NotFound: The directory has neither a tablet nor a node.
        Unsupported: A tablet uses something that a node lacks.
        DirectoryLocked: A tablet is open for writing.
    """
    roots, writing = server_roots(directory), Disk() if disk is None else disk
    top, marker = roots.wal_root, kinds.ADOPTION.path(roots.wal_root)
    if not is_dir(top):
        raise NotFound("no such directory", path=str(top), advice="Node.open() to start a node without a tablet")
    with disk_errors("cannot convert the directory", str(top)), alone_below(top):
        if not exists(marker):
            if node_roots(top) or exists(kinds.NODE.path(top)):
                return
            _settle(roots, _adoptable(roots, table_name), table_name, disk)
            with locked(roots):
                writing.close(writing.open(marker, os.O_WRONLY | os.O_CREAT))
        writing.sync_dir(str(top))      # The marker is durable before the first file moves.
        _move(top, top / NODE_TSERVER, writing)
        _keep_read_times(server_roots(top / NODE_TSERVER), writing)
        rebuild_catalog(str(top), disk=writing)
        writing.sync_dir(str(top))      # A killed caller may have left the catalog's rename unsynced.
        writing.unlink(marker)
        writing.sync_dir(str(top))


def _adoptable(roots: ServerRoots, table_name: str | None) -> list[Superblock]:
    """Return the tablets' superblocks, if a node can keep all that they have."""
    top = roots.wal_root
    if not exists(top / INSTANCE):
        raise NotFound("no tablet in this directory", path=str(top),
                       advice="the path that Tablet.open() is given, or Node.open() to start a node without a tablet")
    check_owner(roots)
    if server_instance(roots).key is not None:
        raise Unsupported("the tablet is encrypted, and a node cannot take over its key", path=str(top),
                          advice=f"{_COPY_ROWS}; or run a cluster with --encrypt_data_at_rest")
    if any(not is_dir(one) or is_symlink(one) or os.path.ismount(one) for one in map(top.joinpath, _DIRECTORIES)) \
            or len(read_directory_instance(Path(kinds.DATA_INSTANCE.path(top))).dir_set.all_uuids) > 1:
        raise Unsupported("not all of the tablet's files are in this directory, and a node has only one", path=str(top),
                          advice="kudu_storage.backup_directory() to copy them into one, and convert that")
    for name in (NODE_MASTER, NODE_TSERVER):
        if exists(top / name, follow_symlinks=False):
            raise InvalidArgument("a node needs this name for a directory of its own", path=str(top / name),
                                  advice="move it out of the tablet's directory")
    with stopped_server(roots, read_only=True) as blocks:
        found = [one for one in map(read_superblock, superblock_paths(roots)) if one.is_ready]
        for one in found:
            _check_tablet(roots, one)
        _check_tables(list(catalog_of(roots, blocks).tables.values()), table_name, str(top))
    return found


def _check_tables(tables: list[pb.SysTablesEntryPB], table_name: str | None, path: str) -> None:
    names = sorted(table.name.decode() for table in tables)
    if not names:
        raise NotFound("no tablet in this directory", path=path, advice="Node.open() with a new directory")
    if table_name is not None:
        check_table_name(table_name)
        if len(names) > 1 and table_name not in names:
            raise InvalidArgument(f"this directory has the tables {', '.join(names)}, and each keeps its name",
                                  path=path, advice="no name, or rename a table with its alterer first")
    for table in tables:
        if table.ByteSize() > _ENTRY_BYTES_MAX:
            raise Unsupported(f"the schema of table {table.name.decode()!r} takes {table.ByteSize()} bytes, and a "
                              f"node's catalog has room for {_ENTRY_BYTES_MAX}", path=path,
                              advice="shorten the columns' comments or defaults with the tablet's alterer")


def _check_tablet(roots: ServerRoots, superblock: Superblock) -> None:
    files, path, partition = roots.tablet(superblock.tablet_id), str(roots.wal_root), superblock.partition
    table, log = f"table {superblock.table_name!r}", str(files.wal_dir)
    if files.tablet_id == CATALOG_TABLET or partition.hash_buckets or partition.start or partition.end:
        raise Unsupported("this directory belongs to a cluster's server", path=path, advice="a Tablet's directory")
    openable_superblock(files, server_instance(roots).uuid)
    with Tablet.open(path, files.tablet_id, read_only=True) as view:
        newest = max(view.now(), ReadTimes(log).bound)
    if (archive := read_record(log)) is not None:
        raise Unsupported(f"{table} archives its log to {archive.location}, and a node does not", path=path,
                          advice=f"{command('wal', 'reset_archive', log)}, and back up the node as a cluster")
    if consumers := consumer_names(log):
        raise Unsupported(f"the log of {table} has the consumers {', '.join(consumers)}, but a node's tables "
                          "cannot have consumers", path=path,
                          advice="the tablet's log.drop_consumer(), and later the table's changes()")
    if newest > now() + from_micros(AHEAD_US_MAX):
        raise Unsupported(f"{table} has used timestamps up to {to_datetime(newest):%Y-%m-%d %H:%M:%S} UTC, and nodes "
                          "accept none that are so far ahead of their clocks", path=path,
                          advice=f"correct this machine's clock, or wait until then; or {_COPY_ROWS}")


def _settle(roots: ServerRoots, tablets: list[Superblock], table_name: str | None, disk: Disk | None) -> None:
    """Commit what a crash has left pending, and rename the only table."""
    for one in tablets:
        with Tablet.open(roots.wal_root, one.tablet_id, maintenance="manual", disk=disk) as tablet:
            if table_name is not None and table_name != tablet.table_name and len(tablets) == 1:
                alterer = tablet.new_table_alterer()
                alterer.rename(table_name)
                alterer.alter()


def _move(top: Path, root: Path, disk: Disk) -> None:
    """Move the store's files into the root. Those of the user stay where they are."""
    if not is_dir(root):
        disk.make_dir(str(root))
        root.chmod(top.stat().st_mode)
    disk.sync_dir(str(top))
    others = [name for name in sorted(os.listdir(top))
              if kinds.kind_of(kinds.Place.ROOT, name) in (kinds.SET_ASIDE, kinds.CLOCK_BOUND, kinds.RESTORED,
                                                           kinds.BACKUP, kinds.OWNER_LOCK, kinds.OWNER_SOCKET)]
    # The instance file moves last, so that earlier releases create no table here.
    for name in (*_DIRECTORIES, *others, INSTANCE):
        if exists(top / name, follow_symlinks=False):
            disk.rename(str(top / name), str(root / name))
        disk.sync_dir(str(root))
        disk.sync_dir(str(top))


def _keep_read_times(roots: ServerRoots, disk: Disk) -> None:
    """Let the server's clock start above all snapshots that the tablets have served."""
    clock = ReadTimes(str(roots.wal_root), disk, name=kinds.CLOCK_BOUND.name, ahead=0)
    clock.promise(max(ReadTimes(str(files.wal_dir)).bound for files in roots.tablets()))
