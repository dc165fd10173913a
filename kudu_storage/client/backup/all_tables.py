"""Backs up and restores all tables of a cluster at one snapshot, by composing the backups of single tables.

The backups that have one time form a set. Nothing else records a set, so one that lacks a table of the set before it
may have been cut short, and needs a choice.
"""
import os
import time
from collections.abc import Collection
from typing import Final

from kudu_storage.client.admin.internal_tables import is_internal, temporary_name
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.backing_up import Backup, write_backups
from kudu_storage.client.backup.chains import backups_in, table_name_of
from kudu_storage.client.backup.encryption import Keys
from kudu_storage.client.backup.restoring import chain_to_restore, restore_chain
from kudu_storage.client.backup.rows import RowCount
from kudu_storage.client.client import Client, Table
from kudu_storage.common.arguments import items
from kudu_storage.errors import InvalidArgument, NotFound
from kudu_storage.fs.object_stores.paths import Location, root_of

TIMEOUT_S: Final = 60.0
REPLACED_KEPT_S: Final = 7 * 24 * 3600


def back_up_all(client: Client, directory: str | os.PathLike[str], keys: Keys, *, full: bool,
                allow_plaintext: bool) -> dict[str, Backup]:
    if not (names := sorted(name for name in client.list_tables() if not is_internal(name))):
        raise NotFound("there is no table to back up")
    backups = write_backups([_opened(client, name) for name in names], directory, keys, full=full, timeout=TIMEOUT_S,
                            progress=None, allow_plaintext=allow_plaintext)
    return dict(zip(names, backups, strict=True))


def restore_all(client: Client, directory: str | os.PathLike[str], keys: Keys, *, at_ms: int | None,
                tables: Collection[str] | None, replace: bool) -> list[str]:
    """No table gets its name before all are complete. After a failure, the call can be repeated with `replace`."""
    at_ms, names = _last_set(root := root_of(directory), keys, at_ms, tables)
    if (taken := [name for name in names if client.table_exists(name)]) and not replace:
        raise InvalidArgument(f"these tables exist already: {', '.join(taken)}", intact="nothing was changed",
                              advice="replace=True or --replace, which keeps them as soft-deleted tables for a week")
    for name, chain in [(name, chain_to_restore(root, name, at_ms, keys)) for name in names]:
        if client.table_exists(temporary_name(name)):
            client.soft_delete_table(temporary_name(name), 0)
        restore_chain(client, chain, keys, new_table_name=temporary_name(name), n_replicas=None, restore_owner=False,
                      timeout_s=TIMEOUT_S, count=RowCount(None))
    suffix = time.strftime(".replaced.%Y%m%dT%H%M%SZ.", time.gmtime())
    for name in names:
        former = _opened(client, name) if client.table_exists(name) else None
        if former is not None:
            former = former.new_table_alterer().rename(name[:50] + suffix + former.id[:8]).alter()
        _opened(client, temporary_name(name)).new_table_alterer().rename(name).alter()
        if former is not None:
            client.soft_delete_table(former.name, REPLACED_KEPT_S)
    return names


def _opened(client: Client, name: str) -> Table:
    """Unlike a node's table, it does not follow its name."""
    return Table(client, client.table(name).info.unbound)


def _last_set(root: Location, keys: Keys, at_ms: int | None, wanted: Collection[str] | None) -> tuple[int, list[str]]:
    """Return the time of the last set up to `at_ms`, and the names of the tables to restore."""
    sets: dict[int, dict[str, Location]] = {}       # by time, and by table ID
    for table_id, backups in backups_in(root).items():
        for time_ms, path in backups.items():
            if at_ms is None or time_ms <= at_ms:
                sets.setdefault(time_ms, {})[table_id] = path
    if not sets:
        raise NotFound(f"the directory has no complete backup{'' if at_ms is None else ' up to that time'}",
                       path=str(root))
    *earlier, last = sorted(sets)
    names = {table_name_of(path, None, keys) for path in sets[last].values()}
    expected = set(items(wanted, "tables", "a list of names")) if wanted is not None else {
        table_name_of(path, None, keys) for before in earlier[-1:] for table_id, path in sets[before].items()
        if table_id not in sets[last]}
    if lacking := sorted(expected - names):
        raise NotFound(f"the backup of {layout.time_text(last)} has {', '.join(sorted(names))} but lacks "
                       f"{', '.join(lacking)}: they were dropped before, or it was cut short", path=str(root),
                       advice="tables= or --table with those to restore, or an earlier time in at= or --at")
    return last, sorted(names if wanted is None else expected)
