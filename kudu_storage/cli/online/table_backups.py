"""`kudu-storage table backups ...`: commands that list, verify, check and expire the backups in a directory."""
import sys
import time
from typing import Final

import click

from kudu_storage.cli.online.command import OnlineGroup, print_error, warn
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.table_backup import with_backup_keys, with_directory
from kudu_storage.cli.table import FORMATS, table_text
from kudu_storage.cli.units import Age
from kudu_storage.errors import DiskError, KuduStorageError, NotFound
lazy from kudu_storage.client.admin.internal_tables import is_internal
lazy from kudu_storage.client.backup.checking import Check, Hidden, hidden_tables
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.backup.expiry import Retention, expire_backups, expired_backups
lazy from kudu_storage.client.backup.inventory import Entry, State, examine, matching, tables_in
lazy from kudu_storage.client.backup.layout import time_text
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.times import duration_text
lazy from kudu_storage.fs.object_stores.paths import root_of

_EXIT_EXPIRING: Final = 4       # 2 and 3 mean wrong usage and an unreachable server in other commands


def _joined_patterns(_context: click.Context, _option: click.Parameter, values: tuple[str, ...]) -> str:
    """Refuse an empty pattern, so that a script's unset variable does not select all tables."""
    if any("" in value.split(",") for value in values):
        raise click.BadParameter("a pattern is empty; omit the option to select all tables")
    return ",".join(values)


_with_tables = click.option("--tables", "patterns", multiple=True, callback=_joined_patterns, metavar="PATTERNS",
                            help="Comma-separated names of tables, in which * and ? are wildcards. Default: all.")


@click.group("backups", cls=OnlineGroup)
def backups() -> None:
    """List, verify, check and expire backups.

    DIR is the directory or the address that `table backup` was given.
    """


@backups.command("list")
@with_directory
@_with_tables
@click.option("--format", "form", type=click.Choice(FORMATS, case_sensitive=False), default="pretty", show_default=True,
              help="Output format.")
@with_backup_keys
def list_(directory: str, patterns: str, form: str, keys: Keys) -> None:
    """List the backups in DIR. This checks the names and sizes of their files, but reads no rows."""
    root, rows, has_failed = root_of(directory), [], False
    for table_id, name in tables_in(root, patterns, keys).items():
        try:
            for entry in examine(root, table_id, keys):
                kind, size = "", ""
                if (backup := entry.backup) is not None:
                    kind, size = "incremental" if backup.is_incremental else "full", str(backup.size_bytes)
                rows.append((name, table_id, time_text(entry.to_ms), kind, size, entry.state))
                if entry.problem:
                    warn(entry.problem)
        except DiskError as error:
            print_error(error)
            has_failed = True
    click.echo(table_text(("table", "table_id", "time", "kind", "bytes", "state"), rows, form), nl=False)
    sys.exit(int(has_failed))


@backups.command()
@with_directory
@_with_tables
@with_backup_keys
def verify(directory: str, patterns: str, keys: Keys) -> None:
    """Read all backups in DIR, and exit with 1 unless each can be restored.

    This compares each file with its checksum, decodes its rows, and follows each chain to its full backup. A backup is
    ok, corrupt or unfinished, needs a key that was not given, or has a broken chain. A renamed table goes by its last
    name.
    """
    root, has_failed = root_of(directory), False
    for table_id, name in tables_in(root, patterns, keys).items():
        states = set()
        try:
            for entry in examine(root, table_id, keys, reads_rows=True):
                states.add(entry.state)
                click.echo(f"{_label(name, entry)}: {entry.state}")
                if entry.problem:
                    click.echo(entry.problem, err=True)
        except DiskError as error:
            click.echo(f"{name}: failed; its remaining backups were not verified")
            print_error(error)
            has_failed = True
            continue
        if states.isdisjoint((State.OK, State.NEEDS_KEY)):
            print_error(NotFound(f"table {name!r} has no backup that can be restored"))
        has_failed |= states - {State.UNFINISHED} != {State.OK}
    sys.exit(int(has_failed))


@backups.command()
@with_directory
@_with_tables
@click.option("--keep_full", type=click.IntRange(1), metavar="NUMBER",
              help="Keep this many full backups of each table, and all backups after the oldest of them.")
@click.option("--keep_within", "within_s", type=Age(),
              help="Keep what is needed to restore any time within this age, such as 30d.")
@click.option("--verify/--noverify", "reads_rows", default=True,
              help="Read the kept backups before deleting others. Otherwise only the sizes of their files are checked.")
@click.option("--dry_run", is_flag=True, help="Print what would be deleted, and change nothing.")
@with_backup_keys
def expire(directory: str, patterns: str, keep_full: int | None, within_s: float | None, reads_rows: bool,
           dry_run: bool, keys: Keys) -> None:
    """Delete the backups in DIR that neither --keep_full nor --keep_within keeps.

    A table's newest backup is always kept, and so is each one that a kept backup needs. Nothing is deleted of a table
    if one of its kept backups cannot be restored. The same holds if a newer backup is unfinished, or a copy of the
    table's directory lies beside it; the exit code is then 1. Only the key of the kept backups is needed. If a backup
    is a symbolic link, only the link is deleted.
    """
    if keep_full is None and within_s is None:
        raise click.UsageError("say what to keep, with --keep_full, --keep_within or both")
    retention = Retention(keep_full or 1, None if within_s is None else round((time.time() - within_s) * 1000))
    root, has_failed, run = root_of(directory), False, expired_backups if dry_run else expire_backups
    for table_id, name in tables_in(root, patterns, keys).items():
        try:
            entry = None
            for entry in run(root, table_id, retention, keys, reads_rows=reads_rows):
                click.echo(f"{_label(name, entry)}: {'would be deleted' if dry_run else 'deleted'}")
            if entry is None:
                click.echo(f"{name}: all backups are kept; a chain can expire only after a later full backup")
        except KuduStorageError as error:
            print_error(error)
            has_failed = True
    sys.exit(int(has_failed))


@backups.command()
@with_masters
@with_directory
@_with_tables
@click.option("--margin", "margin_s", type=Age(), default="2d", show_default=True,
              help="How long before a chain outlives its table's history the command begins to exit with 4.")
@click.option("--max_age", "max_age_s", type=Age(),
              help="Exit with 1 if a table's newest backup is older than this, such as 26h. Default: any age.")
@with_backup_keys
@with_connection
def check(masters: tuple[Address, ...], directory: str, patterns: str, margin_s: float, max_age_s: float | None,
          keys: Keys, connection: Connection) -> None:
    """Check that each table of the cluster has a backup in DIR that its next backup can continue.

    Exits with 1 if a table has no backup, the next one would be refused, or the user may not see all tables. Otherwise
    it exits with 4 if a chain will outlive its table's history within --margin. The margin must be shorter than the
    history minus the interval between backups. After the history is raised, the warning can come early. The check needs
    the backups' key and the privilege select, and cannot tell what Ranger hides. It skips kudu_storage_copies and
    incomplete restores.
    """
    checking, is_expiring = Check(root_of(directory), keys, margin_s, max_age_s, connection.timeout_s), False
    with connection.client(masters) as client:
        hidden = client.run(hidden_tables(client.cluster, patterns, connection.timeout_s))
        if has_failed := hidden is Hidden.YES:
            print_error(statuses.cluster_error(
                statuses.NOT_AUTHORIZED, "the policy hides some tables from this user, so they are not checked, and "
                "may have no backup", advice="the privilege select on all tables, or --tables with those to check"))
        elif hidden is Hidden.PERHAPS:
            warn("this user lacks the privilege select on some names that match, so the policy may hide tables that "
                 "have no backup")
        names = {name: name for name in client.list_tables() if not is_internal(name)}
        for name in matching(names, patterns, "the cluster has no table"):
            try:
                table = client.table(name)
                newest, verdict = checking.newest_of(table), "ok"
                if checking.is_expiring(table, newest):
                    verdict, is_expiring = f"outlives the table's history within {duration_text(margin_s)}", True
                click.echo(f"{name} {time_text(newest.metadata.to_ms)}: {verdict}")
            except KuduStorageError as error:
                click.echo(f"{name}: failed")
                print_error(error)
                has_failed = True
    sys.exit(1 if has_failed else _EXIT_EXPIRING if is_expiring else 0)


def _label(table_name: str, entry: Entry) -> str:
    return f"{table_name} {time_text(entry.to_ms)}"
