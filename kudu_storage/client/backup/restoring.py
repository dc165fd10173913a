"""Restores a table from a chain of backups.

- The rows are written to a table under a temporary name, which gets its own name only when it is complete. Masters
  recognize that name, so that it gives no user more privileges than the final one (privileges/policy.py).
- A restore that fails drops that table, unless it has all rows. The next restore to that name drops what is left.
"""
import datetime
import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from kudu_storage.client.admin.internal_tables import temporary_name
from kudu_storage.client.admin.policy_copy import carry_column_settings, carry_policy
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import StoredBackup, backups_of, intact_before, newest_chain
from kudu_storage.client.backup.definition import add_ranges, all_mutable, alter, create_like
from kudu_storage.client.backup.encryption import NO_KEYS, Keys
from kudu_storage.client.backup.replaying import Replay
from kudu_storage.client.backup.rows import Progress, RowCount, write_all
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.hybrid_time import hybrid_time_of, to_micros
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, CorruptionError, InvalidArgument, KuduNotFound
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.object_stores.paths import Location, root_of
from kudu_storage.table.changes.iterator import positive_seconds
lazy from kudu_storage.client.client import Client, Table
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo

_CLEAN_UP_S: Final = 10.0
_log = logging.getLogger(__name__)


def restore_table(client: Client, directory: str | os.PathLike[str], table_name: str | None = None, *,
                  new_table_name: str | None = None, at: datetime.datetime | int | None = None,
                  n_replicas: int | None = None, restore_owner: bool = True, timeout: float = 60.0,
                  progress: Progress | None = None, key: bytes | None = None) -> Table:
    """Create a table from its backups, with its schema, partitions and rows, and return it.

    Args:
        client: A client of the cluster to restore into.
        directory: The root of the backups, as given to backup_table() or to Kudu's backup job.
        table_name: The name that the table had in the backup. It is needed only if the directory has several tables.
        new_table_name: The name of the new table. The default is the name in the backup.
        at: Restore the last backup at or before this datetime with a time zone, or hybrid time. The default is the
            newest.
        n_replicas: The replication factor. The default is that in the backup.
        restore_owner: Whether the table gets the owner in the backup. Otherwise the current user owns it.
        timeout: The timeout for each request to the cluster, in seconds.
        progress: A function that is called now and then with the number of rows written so far.
        key: The key that the backups were encrypted with.

    Raises:
        InvalidArgument: `directory` is an unsupported address, or it has several tables and none was named.
        NotFound: The directory has no such backup, or the table has later backups under another name.
        CorruptionError: The backup, or one that it depends on, is missing or corrupt. No table is left.
        MissingKey: The backups are encrypted, and `key` is not their key.
        DiskError: The backups could not be read.
        KuduBadStatus: The table already exists, or the cluster did not accept it or its rows.
        MissingExtra: pyarrow is not installed.
    """
    at_ms = None if at is None else to_micros(hybrid_time_of(at)) // 1000
    keys = Keys(provider_of(key))
    chain = chain_to_restore(root_of(directory), table_name, at_ms, keys)
    return restore_chain(client, chain, keys, new_table_name=new_table_name, n_replicas=n_replicas,
                         restore_owner=restore_owner, timeout_s=positive_seconds(timeout, "timeout"),
                         count=RowCount(progress))


def chain_to_restore(root: Location, table_name: str | None, at_ms: int | None,
                     keys: Keys = NO_KEYS) -> list[StoredBackup]:
    """Find the backups to apply. If they are incomplete, the error names the newest time whose backups are not."""
    import_pyarrow()
    backups = backups_of(root, table_name, at_ms, keys)
    with _naming_an_earlier_time(backups[max(backups)], keys):
        chain = newest_chain(backups, keys)
    if keys.are_given and chain[0].key is None:
        _log.warning("a key was given, but the backup %s is not encrypted", chain[0].path)
    return chain


@contextmanager
def _naming_an_earlier_time(backup: Location, keys: Keys) -> Iterator[None]:
    """Add to the block's CorruptionError the time of an earlier backup, which does not depend on this one."""
    try:
        yield
    except CorruptionError as error:
        if error.advice is None and (to_ms := intact_before(backup, keys)) is not None:
            error.advice = f"--at {layout.time_text(to_ms)}, which restores an earlier state"
        raise


def restore_chain(client: Client, chain: Sequence[StoredBackup], keys: Keys, *, new_table_name: str | None,
                  n_replicas: int | None, restore_owner: bool, timeout_s: float, count: RowCount) -> Table:
    """Create the table of a chain. See restore_table()."""
    definition = chain[-1].metadata.definition
    stored, partitions, replay = definition.table, definition.partitions(), Replay(chain)
    name = stored.name if new_table_name is None else new_table_name
    if not name or (n_replicas is not None and n_replicas < 1):
        raise InvalidArgument("the new table needs a name and at least one replica")
    if client.table_exists(name):
        raise _name_taken(client, name, timeout_s)
    for backup in chain:
        with _naming_an_earlier_time(backup.path, keys):
            backup.verify()
    wanted = replace(stored, name=temporary_name(name), schema=all_mutable(stored.schema),
                     num_replicas=n_replicas or stored.num_replicas)
    client.run(_drop(client.cluster, wanted.name, None, timeout_s))
    table = None
    try:
        table = client.run(create_like(client.cluster, wanted, partitions, timeout_s))
        client.run(add_ranges(client.cluster, table, partitions.ranges[1:], timeout_s))
        for backup in chain:
            with _naming_an_earlier_time(backup.path, keys):
                write_all(client, table, replay.deletes(backup), "delete_ignore", timeout_s, count)
                write_all(client, table, replay.upserts(backup), "upsert", timeout_s, count)
    except BaseException as error:
        if table is None and isinstance(error, ClusterError) and error.code == statuses.ALREADY_PRESENT:
            error.advice = f"wait for the other restore of {name!r}, or --new_table_name"
            raise
        own_id = None if table is None else table.id
        left = None
        try:
            client.run(_drop(client.cluster, wanted.name, own_id, min(timeout_s, _CLEAN_UP_S)))
        except ClusterError:
            left = f"the incomplete table {wanted.name!r} may remain; the next restore of {name!r} drops it"
        if isinstance(error, ClusterError | CorruptionError):
            error.intact = left     # instead of a count of rows that are of no use now
        elif left:
            error.add_note(left)
        raise
    try:
        client.run(carry_policy(client.cluster, stored, table, timeout_s))
        # Only now, because a later backup may have a row with the same or a lower version.
        client.run(carry_column_settings(client.cluster, stored, table, timeout_s))
        return client.table_from(client.run(alter(
            client.cluster, table, _completion(stored, name, restore_owner=restore_owner), timeout_s)))
    except ClusterError as error:
        if error.code != statuses.NOT_FOUND:        # which means that a later restore has dropped it
            error.intact = f"all rows are restored, in table {wanted.name!r} unless it was renamed"
            error.advice = "`table rename_table`, before another restore to this name drops that table"
            if restore_owner and stored.owner and stored.owner != table.owner and statuses.is_denial(error):
                error.advice += f"; --norestore_owner restores without giving the table to {stored.owner!r}"
        raise


def _name_taken(client: Client, name: str, timeout_s: float) -> ClusterError:
    """Return the error for a name that is in use. A soft-deleted table keeps its name, but is not listed."""
    async def soft_deleted() -> list[str]:
        catalog, deadline = client.cluster.catalog, Deadline(timeout_s)
        listed = {one.id for one in await catalog.tables(deadline, containing=name)}
        return [one.id for one in await catalog.tables(deadline, containing=name, soft_deleted=True)
                if one.name == name and one.id not in listed]

    for table_id in client.run(soft_deleted()):
        return statuses.cluster_error(
            statuses.ALREADY_PRESENT, f"table {name!r} already exists: it is soft-deleted, and may have newer rows "
            "than the backup", advice=f"`table recall` with its ID, {table_id}, or --new_table_name")
    return statuses.cluster_error(statuses.ALREADY_PRESENT, f"table {name!r} already exists",
                                  advice="--new_table_name, or drop or rename that table first")


def _completion(stored: TableInfo, name: str, *, restore_owner: bool) -> pb.AlterTableRequestPB:
    """Return the one alteration that makes the temporary table the restored one."""
    request = pb.AlterTableRequestPB(new_table_name=name)
    if restore_owner and stored.owner:
        request.new_table_owner = stored.owner
    for column in stored.schema:
        if column.immutable and not column.is_key:
            request.alter_schema_steps.add(type=request.ALTER_COLUMN,
                                           alter_column={"delta": {"name": column.name, "immutable": True}})
    return request


async def _drop(cluster: Cluster, name: str, table_id: str | None, timeout_s: float) -> None:
    """Drop the temporary table, if there is one. With `table_id`, spare that of a restore which began later."""
    deadline = Deadline(timeout_s)
    with suppress(KuduNotFound):
        if table_id in (None, (await cluster.open_table(name, deadline)).id):
            await cluster.catalog.delete(name, deadline, reserve_s=0)
