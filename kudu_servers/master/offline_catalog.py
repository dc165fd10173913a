"""Writes reconstructed tables into the system catalog of a stopped master. Does blocking I/O; opens no socket.

- Entries are appended to the catalog's log without a COMMIT, in a term of their own. The master is the only voter, so
  it commits them when it starts, before it loads the catalog.
- A new catalog is built in a temporary directory and installed by tablet copy. A crash leaves no replica, or one that
  is COPYING, which no master serves and the next run replaces.
- An existing catalog is changed by one operation, which is atomic.
- A table that keeps its ID keeps the entries of its dropped tablets, which an absent server may still have.
"""
import asyncio
import os
import tempfile
from collections.abc import Sequence
from typing import Final

from kudu_servers.master.rules.entries import GONE, TableState
from kudu_servers.master.rules.range_policies import stored_policy, with_policy
from kudu_servers.master.rules.rebuilding import Rebuilt, from_before_rebuild, marker_id
from kudu_servers.master.state.sys_catalog import Change, Entry, new_superblock, parse_entries, write_request
from kudu_servers.tablet_copy.local import copy_local_tablet
from kudu_servers.tablet_manager.files import MASTERS_TABLET, ReplicaFiles
from kudu_storage.common.hybrid_time import now
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, InvalidArgument, NotFound, ReplicaPresent, Unsupported
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import OPID_INDEX_NONE, read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.file_system import all_roots, contents, format_file_system, locked, server_instance
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, WALS
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.offline import stopped_server
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import from_message, read_superblock
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import copy_settings
from kudu_storage.tablet.bootstrap.log_replay import replay_files
from kudu_storage.tablet.replica.copy.held_files import StoppedReplica
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.log_scan import scan_log

_EMPTY: Final = "the specified fs directories must be empty"
_ENTRIES_PER_OPERATION: Final = 1000
_KEPT_FIELDS: Final = ("owner", "comment", "extra_config", "create_timestamp")


def _is_formatted(roots: ServerRoots) -> bool:
    return any(exists(root / INSTANCE) for root in all_roots(roots))


def check_no_catalog(roots: ServerRoots) -> None:
    """Raise an error unless the directories are empty, or those of a stopped master that has no catalog."""
    if not _is_formatted(roots):
        if used := [root for root in all_roots(roots) if contents(root)]:
            raise InvalidArgument(_EMPTY, path=str(used[0]), advice="new directories")
        return
    server_instance(roots)
    with locked(roots):
        for files in roots.tablets():
            if files.tablet_id != MASTERS_TABLET:
                raise InvalidArgument("this directory belongs to a tablet server", path=str(roots.wal_root),
                                      advice="new directories")
            if files.superblock_path is not None and read_superblock(files.superblock_path).is_ready:
                raise ReplicaPresent(f"{_EMPTY}, but they hold a catalog", path=str(roots.wal_root),
                                     advice="new directories, or --tables to rebuild some tables of this catalog")


def check_own_catalog(roots: ServerRoots) -> None:
    """Raise an error unless the directories hold the catalog of a stopped master that is the only one."""
    uuid = server_instance(roots).uuid
    with locked(roots):
        files = roots.tablet(MASTERS_TABLET)
        if files.superblock_path is None or files.cmeta_path is None or not is_dir(files.wal_dir) or \
                files.recovery_dir is not None or not read_superblock(files.superblock_path).is_ready:
            raise NotFound("these directories do not hold a complete catalog", path=str(roots.wal_root),
                           advice="start and stop the master once, or leave out --tables and use new directories")
        if [peer.uuid for peer in read_consensus_metadata(files.cmeta_path).voters] != [uuid]:
            raise Unsupported("--tables needs the catalog of a single master", path=str(files.cmeta_path),
                              advice="`master remove` for the other masters first")


def create_catalog(roots: ServerRoots, rebuilt: Rebuilt, *, disk: Disk | None = None,
                   key: WrappedKey | None = None) -> None:
    """Format new directories with `key`, and install a catalog with these tables for a single master."""
    changes = _additions(rebuilt)
    requests = [write_request(changes[first:first + _ENTRIES_PER_OPERATION], _check_size)
                for first in range(0, len(changes), _ENTRIES_PER_OPERATION)]
    if not _is_formatted(roots):
        for root in all_roots(roots):
            os.makedirs(root.parent, exist_ok=True)
        format_file_system(roots, disk=disk, key=key)
    uuid = server_instance(roots).uuid
    with tempfile.TemporaryDirectory() as temporary:
        staging = server_roots(os.path.join(temporary, "catalog"))
        format_file_system(staging, uuid=uuid, key=server_instance(roots).key)
        with stopped_server(staging, read_only=False) as blocks:
            ReplicaFiles(staging, blocks).create(MASTERS_TABLET, new_superblock(), pb.RaftConfigPB(
                opid_index=OPID_INDEX_NONE, peers=[{"permanent_uuid": uuid.encode(), "member_type": "VOTER"}]))
            _append(staging, requests)
        asyncio.run(copy_local_tablet(StoppedReplica(staging, MASTERS_TABLET), "", roots, disk=disk))


def update_catalog(roots: ServerRoots, rebuilt: Rebuilt) -> None:
    """Replace the tables of these names or IDs in an existing catalog. They keep their owners and settings."""
    with stopped_server(roots, read_only=False) as blocks:
        replay = replay_files(roots.tablet(MASTERS_TABLET), include_pending=True, blocks=blocks, with_checksum=False)
        if replay.tablet is None or replay.report.problems:
            raise BadFormat(f"cannot read the catalog: {'; '.join(map(str, replay.report.problems))}",
                            path=str(roots.wal_root), advice="leave out --tables and use new directories")
        tables, tablets = (parse_entries(kind, replay.tablet.scan()) for kind in (Entry.TABLE, Entry.TABLET))
        by_name = {table.name: table for table in rebuilt.tables.values()}
        replaced = {table_id: old for table_id, old in tables.items()
                    if table_id in rebuilt.tables or (old.name in by_name and old.state != TableState.REMOVED)}
        for table_id, old in replaced.items():
            kept = {field.name: value for field, value in old.ListFields() if field.name in _KEPT_FIELDS}
            new = rebuilt.tables.get(table_id) or by_name[old.name]
            new.MergeFrom(pb.SysTablesEntryPB(**kept))
            if table_id in rebuilt.tables:      # another table of the same name must not lose ranges to it
                new.CopyFrom(with_policy(new, stored_policy(old)))
            else:       # its columns may have other IDs
                copy_settings(old.extra_config, new.extra_config, Schema(()))
        written = rebuilt.tablets.keys() | rebuilt.markers.keys()
        obsolete_markers = set(map(marker_id, rebuilt.tablets))

        def stays(tablet_id: bytes, old: pb.SysTabletsEntryPB) -> bool:
            """Keep a dropped tablet, whose replicas masters delete, unless it is left out or its table returns."""
            return old.state in GONE and old.table_id in rebuilt.tables and tablet_id not in obsolete_markers \
                and marker_id(tablet_id) not in rebuilt.markers and not old.state_msg.startswith(b"Table deleted")

        _append(roots, [write_request([
            *((Entry.TABLET, tablet_id, from_before_rebuild(old) if stays(tablet_id, old) else None)
              for tablet_id, old in tablets.items() if old.table_id in replaced and tablet_id not in written),
            *((Entry.TABLE, table_id, None) for table_id in replaced.keys() - rebuilt.tables.keys()),
            *_additions(rebuilt)], _check_size)])


def _additions(rebuilt: Rebuilt) -> list[Change]:
    return [*((Entry.TABLE, *item) for item in rebuilt.tables.items()),
            *((Entry.TABLET, *item) for item in (rebuilt.tablets | rebuilt.markers).items())]


def _check_size(kind: Entry, size_bytes: int) -> None:
    if size_bytes > CELL_BYTES_DEFAULT_MAX:
        raise Unsupported(f"a {kind.name.lower()}'s entry in the catalog would need {size_bytes} bytes, more than the "
                          "default of --max_cell_size_bytes")


def _append(roots: ServerRoots, requests: Sequence[pb.WriteRequestPB]) -> None:
    """Begin a term as the catalog's only voter, and durably log the writes in it."""
    cmeta_path = roots.metadata_root / CONSENSUS_META / MASTERS_TABLET
    with open_log(roots.wal_root / WALS / MASTERS_TABLET, create=True, tablet_id=MASTERS_TABLET,
                  schema=from_message(new_superblock()).schema) as log:
        cmeta = read_consensus_metadata(cmeta_path).message
        cmeta.current_term, cmeta.voted_for = max(cmeta.current_term, log.last.term) + 1, server_instance(roots).uuid
        write_consensus_metadata(cmeta_path, cmeta)
        timestamp = max(scan_log(log.path).timestamp + 1, now())
        messages = [pb.ReplicateMsg(op_type="NO_OP", noop_request={}),
                    *(pb.ReplicateMsg(op_type="WRITE_OP", write_request=request) for request in requests)]
        for offset, message in enumerate(messages):
            message.id.term, message.id.index = cmeta.current_term, log.last.index + 1
            message.timestamp = timestamp + offset
            log.append_replicate(message).wait()
