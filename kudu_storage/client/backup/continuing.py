"""What is needed to continue from a backup: its checkpoint, and enough of the table's history."""
import asyncio
import datetime
import os

from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import Backups, StoredBackup, backups_in
from kudu_storage.client.backup.encryption import Keys
from kudu_storage.client.backup.restoring import chain_to_restore
from kudu_storage.client.cluster.change_feed import is_ancient
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.table_scan import TableScan
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec
from kudu_storage.common.hybrid_time import hybrid_time_of, to_micros
from kudu_storage.errors import CheckpointExpired, KuduInvalidArgument, NotFound
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.object_stores.paths import Location, root_of
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.checkpoints import Checkpoint, Position, checkpoint_of
from kudu_storage.table.changes.rounds import newest_column_id
lazy from kudu_storage.client.client import Table


def backup_checkpoint(directory: str | os.PathLike[str], table_name: str | None = None, *,
                      at: datetime.datetime | int | None = None, key: bytes | None = None) -> Checkpoint:
    """Return the checkpoint of a consumer that holds the rows of a backup, for `changes(since=...)` of its table.

    The arguments choose the backup as those of restore_table() do.

    Raises:
        InvalidArgument: `directory` is an unsupported address, or it has several tables and none was named.
        NotFound: The directory has no such backup.
        CorruptionError: The backup, or one that it depends on, lacks a file.
        MissingKey: The backup is encrypted, and `key` is not its key.
        DiskError: The backups could not be read.
    """
    at_ms = None if at is None else to_micros(hybrid_time_of(at)) // 1000
    return checkpoint_after(chain_to_restore(root_of(directory), table_name, at_ms, Keys(provider_of(key)))[-1])


def checkpoint_after(backup: StoredBackup, later: Schema | None = None) -> Checkpoint:
    """Return the checkpoint of a backup's rows, which have their own columns or those of the table's `later` schema."""
    definition, manifest = backup.metadata.definition, backup.manifest
    table, schema = definition.table, later or definition.table.schema
    column_id_max = max(newest_column_id(schema), newest_column_id(table.schema),
                        -1 if manifest is None else manifest.highest_column_id)
    return checkpoint_of(Position(table.id, table.name, schema, column_id_max,
                                  layout.timestamp_of(backup.metadata.to_ms), definition.ranges(),
                                  applied={} if manifest is None else manifest.applied))


def backups_of_table(root: Location, table: Table) -> Backups:
    """Return the backups of this very table, whatever its name was. Raises NotFound or DiskError."""
    if not (backups := backups_in(root, table.id).get(table.id)):
        raise NotFound(f"there is no backup of table {table.name!r} with ID {table.id}", path=str(root))
    return backups


def require_history(table: Table, backup: StoredBackup, timeout_s: float) -> None:
    """Raise CheckpointExpired unless the table's changes since the backup are still known."""
    if not has_history(table, backup, 0, timeout_s):
        raise CheckpointExpired(f"the backup of {layout.time_text(backup.metadata.to_ms)} is older than the history of "
                                f"table {table.name!r}", advice="`table backup --full`")


def has_history(table: Table, backup: StoredBackup, margin_s: float, timeout_s: float) -> bool:
    """Return whether the changes since the backup will still be known in `margin_s` seconds. Raises ClusterError.

    They will if the tablets serve a snapshot from that long before the backup now. Unlike the servers' flags, this
    needs no superuser, and it covers the table's own setting.
    """
    async def probe() -> None:
        cluster = table.client.cluster
        found = await cluster.locations.map_of(table.info, Deadline(timeout_s),
                                               newer_than=asyncio.get_running_loop().time())
        spec = ScanSpec(Schema(()), read_mode=AT_SNAPSHOT, limit=1, limits_each_tablet=True, timeout_s=timeout_s,
                        snapshot=layout.timestamp_of(max(backup.metadata.to_ms - round(margin_s * 1000), 1)))
        scan = TableScan(cluster, found.table, spec, tablets=[
            tablet for tablet in found.tablets if tablet.id in backup.metadata.definition.tablets])
        try:
            while await scan.next_batch() is not None:
                pass
        finally:
            await scan.close()

    try:
        table.client.run(probe())
    except KuduInvalidArgument as error:
        if is_ancient(error):
            return False
        raise
    return True
