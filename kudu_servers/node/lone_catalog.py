"""Makes the catalog of a node without peers from the replicas of its tablet server. Does blocking I/O; opens no socket.

A table keeps its ID, its schema and its extra configuration. Only a master had its owner, comment and range policy.
"""
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

from kudu_servers.base.directories import is_formatted
from kudu_servers.master.offline_catalog import create_catalog
from kudu_servers.master.rules.entries import copy_of
from kudu_servers.master.rules.rebuilding import Rebuilt, Reported, rebuild
from kudu_storage.common.protos import pb
from kudu_storage.errors import Unsupported
from kudu_storage.fs import Disk
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.file_system import contents, server_instance, superblock_paths
from kudu_storage.fs.files.layout import CONSENSUS_META, NODE_MASTER, NODE_TSERVER, TabletFiles
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.staged_directory import StagedDirectory
from kudu_storage.fs.offline import stopped_server
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.tablet.bootstrap.recovered_rows import recover_rows
from kudu_storage.tablet.replica.lifecycle.recovery import schema_change_of
from kudu_storage.tablet.replica.replicated import BlockCache
from kudu_storage.tablet.stores.metadata import apply_schema_change
from kudu_storage.tablet.stores.superblock_extras import extras_of
from kudu_storage.wal.missing_log import has_segments


def rebuild_catalog(directory: str, *, disk: Disk | None = None) -> None:
    """Give a stopped node that has lost its master's root a new one, which appears complete or not at all.

    It does nothing if that root has files, or if the node has no tablet server's root either.

    Raises:
        Unsupported: A replica has other voters, or the replicas do not show which tables the node has.
        DirectoryLocked: The tablet server is running.
    """
    master, tserver = Path(os.path.abspath(directory), NODE_MASTER), server_roots(Path(directory, NODE_TSERVER))
    disk = Disk() if disk is None else disk
    if contents(master) or not is_formatted(tserver):
        return
    with stopped_server(tserver, read_only=True) as blocks, StagedDirectory(str(master), disk) as staged:
        if contents(master):        # Another process was quicker.
            return
        rebuilt = catalog_of(tserver, blocks)
        staged.begin(Permissions.of(tserver.wal_root))
        with ThreadPoolExecutor(1) as thread:       # It runs an event loop, and so may the caller's thread.
            thread.submit(create_catalog, server_roots(staged.new), rebuilt, disk=disk).result()
        staged.publish(replace=exists(master))


def catalog_of(roots: ServerRoots, blocks: BlockManager) -> Rebuilt:
    """Return the entries for a stopped tablet server's replicas. It changes no file. Raises as rebuild_catalog()."""
    uuid = server_instance(roots).uuid
    stored = [one for one in map(read_superblock, superblock_paths(roots)) if one.is_ready]
    for one in stored:
        voters = read_consensus_metadata(roots.metadata_root / CONSENSUS_META / one.tablet_id).voters
        if [peer.uuid for peer in voters] != [uuid]:
            raise Unsupported(f"table {one.table_name!r} has replicas on other nodes, which have the catalog too",
                              path=str(roots.wal_root), advice="start this node with its peers")
    replicas = sorted((_as_logged(one, roots.tablet(one.tablet_id), blocks) for one in stored),
                      key=lambda one: one.schema_version)
    rebuilt = rebuild((_reported(uuid, one) for one in replicas), lambda: uuid4().hex.encode(), num_replicas=1)
    if doubts := [*rebuilt.guesses.values(), *rebuilt.shortfalls]:
        raise Unsupported("the replicas do not show which tables there are. " + " ".join(doubts),
                          path=str(roots.wal_root),
                          advice="run a tablet server on this directory, and `kudu-storage master unsafe_rebuild`")
    for replica in replicas:        # The newest configuration comes last.
        if replica.tablet_id in rebuilt.tablets:
            table = rebuilt.tables[replica.table_id]
            table.extra_config.CopyFrom(replica.extra_config)
            table.next_column_id = max(table.next_column_id, extras_of(replica).next_column_id)
    return rebuilt


def _as_logged(superblock: Superblock, files: TabletFiles, blocks: BlockManager) -> pb.TabletSuperBlockPB:
    """Return the superblock after the alterations that a crash has left only in the log. A sole voter commits them."""
    message = copy_of(superblock.message)
    pending = recover_rows(files, blocks, BlockCache(0)).pending if has_segments(files.log_dir) else ()
    for change in map(schema_change_of, pending):
        if change is not None and change.version > message.schema_version:
            apply_schema_change(message, change)
    return message


def _reported(server: str, replica: pb.TabletSuperBlockPB) -> Reported:
    return Reported(server, pb.ListTabletsResponsePB.StatusAndSchemaPB(
        tablet_status={"tablet_id": replica.tablet_id.decode(), "table_id": replica.table_id.decode(),
                       "table_name": replica.table_name, "tablet_data_state": replica.tablet_data_state,
                       "partition": replica.partition},
        schema=replica.schema, schema_version=replica.schema_version, partition_schema=replica.partition_schema), 1)
