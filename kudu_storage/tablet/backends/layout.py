"""Creates the files of a new embedded tablet, and formats its file system if necessary.

The consensus metadata is written first, then the log with the first term's NO_OP, then the superblock. A server finds a
tablet by its superblock, so a crash in between leaves no tablet, only unreferenced files.
"""
import contextlib
import os
from collections.abc import Iterator, Sequence

from kudu_storage._native.base import Disk
from kudu_storage.common import hybrid_time
from kudu_storage.common.arguments import text
from kudu_storage.common.opid import OpId
from kudu_storage.common.sizes import whole_number
from kudu_storage.errors import CorruptionError, DiskError, InvalidArgument, NotFound, Unsupported, WrongType
from kudu_storage.fs.consensus_metadata import sole_voter_metadata, write_consensus_metadata
from kudu_storage.fs.file_system import all_roots, format_file_system, server_instance, superblock_paths
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, is_tablet_id
from kudu_storage.fs.files.permissions import keep_others_out
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import read_superblock, unpartitioned_superblock, write_superblock
from kudu_storage.fs.tenancy import open_tenant
from kudu_storage.schema.builder import with_column_ids
from kudu_storage.schema.rules import check_new_table
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import store_version_column_id, version_column_in
from kudu_storage.table.history import checked_history_seconds
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.writes.log_messages import no_op, no_op_commit
from kudu_storage.wal.log.opening import open_log

FIRST_TERM = 1
DATA_DIRS_PER_TABLET = 3        # Kudu's --fs_target_data_dirs_per_tablet


@contextlib.contextmanager
def new_tablet(roots: ServerRoots, schema: Schema, *, table_name: str, tablet_id: str | None = None,
               compression: str = "lz4", history_seconds: int = HISTORY_SECONDS_DEFAULT,
               data_dir_count: int = DATA_DIRS_PER_TABLET, disk: Disk | None = None,
               version_column: str | None = None, provider: KeyProvider | None = None) -> Iterator[str]:
    """Durably create a tablet and yield its id. The roots must be empty, new, or a file system without that table.

    The block store stays open until the `with` block ends, for the caller that opens the tablet.

    Args:
        data_dir_count: The number of data directories that its blocks spread over; 0 means all.
    """
    tablet_id = os.urandom(16).hex() if tablet_id is None else text(tablet_id, "a tablet's id")
    if not is_tablet_id(tablet_id):
        raise InvalidArgument(f"{tablet_id!r} is not a valid tablet id", advice="32 hexadecimal digits in lower case")
    history_seconds = checked_history_seconds(history_seconds)
    if not isinstance(schema, Schema):
        raise WrongType(f"schema must be a Schema, not {schema!r:.80}", advice="the result of schema_builder().build()")
    check_new_table(schema, table_name)
    if any(column.auto_incrementing for column in schema):
        raise Unsupported("an embedded tablet cannot have a non-unique primary key",
                          advice="primary_key(); non_unique_primary_key() is for tables of a cluster")
    if (data_dir_count := whole_number(data_dir_count, "the number of a tablet's data directories")) < 0:
        raise InvalidArgument(f"a tablet cannot have {data_dir_count} data directories",
                              advice="1 or more, or 0 for all")
    stored = with_column_ids(schema)
    version_id = None if version_column is None else version_column_in(stored, version_column).id
    writing = Disk() if disk is None else disk
    _prepare(roots, provider, writing)
    uuid = server_instance(roots).uuid
    with open_tenant(roots, disk=disk) as tenant:
        with tenant.changing:
            _refuse_twice(roots, tablet_id, table_name)
            write_consensus_metadata(roots.metadata_root / CONSENSUS_META / tablet_id,
                                     sole_voter_metadata(uuid, FIRST_TERM), disk=writing)
            begin_log(str(roots.wal_root / WALS / tablet_id), tablet_id, stored, 0, OpId(FIRST_TERM, 1),
                      hybrid_time.now(), compression, writing)
            _write_superblock(roots, tablet_id, stored, table_name, tenant.blocks.create_group(data_dir_count),
                              history_seconds, version_id, writing)
        yield tablet_id


def _prepare(roots: ServerRoots, provider: KeyProvider | None, disk: Disk) -> None:
    for root in all_roots(roots):
        try:
            os.makedirs(root.parent, exist_ok=True)
        except OSError as error:
            raise DiskError(f"cannot create the directory: {error.strerror}", path=str(root.parent)) from error
    if not _is_laid_out(roots):
        try:
            format_file_system(roots, disk=disk, key=None if provider is None else provider.generate())
        except InvalidArgument:
            if not _is_laid_out(roots):     # else another thread or process was quicker
                raise
    if not superblock_paths(roots):
        for root in all_roots(roots):
            keep_others_out(root)
    roots.unlock(provider)


def _is_laid_out(roots: ServerRoots) -> bool:
    try:
        server_instance(roots)
    except NotFound:
        return False
    return True


def _refuse_twice(roots: ServerRoots, tablet_id: str, table_name: str) -> None:
    for path in superblock_paths(roots):
        try:
            there = read_superblock(path)
        except (CorruptionError, Unsupported):      # of another tablet: it is not in the way
            if path.name != tablet_id:
                continue
            raise
        if path.name == tablet_id or (there.is_ready and there.table_name == table_name):
            raise InvalidArgument(f"tablet {path.name} of table {there.table_name!r} already exists",
                                  path=str(roots.wal_root), advice="Tablet.open(), or another table_name")
    log = roots.wal_root / WALS / tablet_id
    if exists(log):        # its metadata may lie elsewhere, or be lost; or a creation was cut short
        raise InvalidArgument(f"a log of tablet {tablet_id} already exists, without tablet metadata", path=str(log),
                              advice="another tablet_id, or fs_metadata_dir if the metadata is elsewhere")


def begin_log(directory: str, tablet_id: str, schema: Schema, schema_version: int, first: OpId, timestamp: int,
              compression: str, disk: Disk) -> None:
    """Create a log that has a committed NO_OP."""
    disk.make_dir(directory)
    disk.sync_dir(os.path.dirname(directory))
    with open_log(directory, create=True, tablet_id=tablet_id, schema=schema, schema_version=schema_version,
                  begin=OpId(0, first.index - 1), compression=compression, disk=disk) as log:
        log.append_replicate(no_op(first, timestamp))
        log.append_commit(no_op_commit(first)).wait()


def _write_superblock(roots: ServerRoots, tablet_id: str, schema: Schema, table_name: str,
                      data_dirs: Sequence[str], history_seconds: int, version_id: int | None, disk: Disk) -> None:
    message = unpartitioned_superblock(tablet_id, os.urandom(16).hex(), table_name, schema, history_seconds)
    store_version_column_id(message.extra_config, version_id)
    message.data_dir_group.uuids.extend(uuid.encode() for uuid in data_dirs)
    write_superblock(roots.metadata_root / TABLET_META / tablet_id, message, disk=disk)
