"""`kudu-storage table backup` and `table restore`."""
import functools
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

import click

from kudu_storage.cli.hybrid_time import ZONE_ADVICE, TimeAsGiven, is_clear_form
from kudu_storage.cli.keys import provider_options, take_provider
from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.errors import InvalidArgument, NotFound
lazy from kudu_storage.cli.progress import RowProgress
lazy from kudu_storage.client.backup.backing_up import write_backups
lazy from kudu_storage.client.backup.chains import StoredBackup, backups_of
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.backup.layout import time_text
lazy from kudu_storage.client.backup.restoring import chain_to_restore, restore_chain
lazy from kudu_storage.client.backup.rows import RowCount
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.fs.files.key_providers import DefaultProvider
lazy from kudu_storage.fs.object_stores.paths import Location, root_of

_MILLISECOND_DIGITS_MAX: Final = 13     # until the year 2286
with_directory = click.argument("directory", metavar="DIR", type=click.Path(file_okay=False))
_with_quiet = click.option("--quiet", is_flag=True, help="Do not show progress.")


def with_backup_keys(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that name the key of encrypted backups; the command gets them as `keys`."""
    @functools.wraps(command)
    def run(**arguments: Any) -> Any:
        provider = take_provider(arguments)
        if isinstance(provider, DefaultProvider):
            raise click.UsageError("the default key provider protects nothing; give --encryption_key_file, "
                                   "--encryption_key_cmd or --encryption_key_provider=ranger-kms")
        return command(keys=Keys(provider), **arguments)

    return provider_options("", "backups'")(run)


class Time(NamedTuple):
    """A time in milliseconds since 1970. One without a time zone is `ms` in UTC, and `local_ms` as a local time."""

    ms: int
    local_ms: int


class BackupTime(click.ParamType):  # type: ignore[type-arg]
    """A date and time, a hybrid time, or milliseconds since 1970, as a backup's directory is named."""

    name = "timestamp"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> Time:
        text = str(value)
        if text.isdecimal() and len(text) <= _MILLISECOND_DIGITS_MAX:
            return Time(int(text), int(text))
        if not is_clear_form(text):
            self.fail(f"{text!r} is neither a time such as 2026-11-23T14:59:24Z nor the name of a backup's directory",
                      param, ctx)
        given = TimeAsGiven().convert(text, param, ctx)
        return Time(to_micros(given.timestamp) // 1000, to_micros(given.local_timestamp) // 1000)


@click.command("backup", cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@with_directory
@click.option("--with_table", "other_names", multiple=True, metavar="NAME",
              help="Another table to back up as of the same time. It can be given several times.")
@click.option("--full", is_flag=True, help="Write all rows, even if DIR has an earlier backup of the table.")
@click.option("--allow_plaintext", "--allow-plaintext", is_flag=True,
              help="Without a key, back up a table that is encrypted at rest, or whose last backup is encrypted.")
@_with_quiet
@with_backup_keys
@with_connection
def backup(masters: tuple[Address, ...], table_name: str, directory: str, other_names: tuple[str, ...], full: bool,
           allow_plaintext: bool, quiet: bool, keys: Keys, connection: Connection) -> None:
    """Back up a TABLE into DIR: all rows the first time, and then the changes since the last backup.

    The layout is that of Kudu's backup job. DIR can hold the backups of many tables. It is a directory, or an address
    that begins with s3://, gs:// or hdfs://. With a key, the backup is encrypted, and Kudu's job cannot read it.
    """
    with connection.client(masters) as client, closing(RowProgress(table_name, quiet=quiet)) as line:
        tables = [client.table(name) for name in (table_name, *other_names)]
        written = write_backups(tables, directory, keys, full=full, timeout=connection.timeout_s, progress=line,
                                allow_plaintext=allow_plaintext)
    for table, done in zip(tables, written, strict=True):
        kind, rows = ("a full", "rows") if done.since is None else ("an incremental", "changed rows")
        click.echo(f"Wrote {kind} backup of {table.name} as of {time_text(int(done.path.name))}, with {done.rows} "
                   f"{rows}, to {click.format_filename(str(done.path))}")


@click.command("restore", cls=OnlineCommand)
@with_directory
@with_masters
@click.option("--table", "table_name", metavar="NAME",
              help="Name that the table had in the backup. Needed only if DIR has backups of several tables.")
@click.option("--new_table_name", metavar="NAME", help="Name of the restored table. Default: its name in the backup.")
@click.option("--at", type=BackupTime(), metavar="TIME",
              help="Restore the last backup at or before this time, such as 2026-11-23T14:59:24Z, or the name of a "
                   "backup's directory. Default: the newest backup.")
@click.option("--exact", is_flag=True, help="Fail unless the table has a backup of exactly the time of --at.")
@click.option("--replication_factor", type=click.IntRange(1), metavar="NUMBER",
              help="Replication factor of the restored table. Default: that in the backup.")
@click.option("--restore_owner/--norestore_owner", default=True,
              help="Give the table the owner that it had. Otherwise the current user owns it.")
@_with_quiet
@with_backup_keys
@with_connection
def restore(directory: str, masters: tuple[Address, ...], table_name: str | None, new_table_name: str | None,
            at: Time | None, exact: bool, replication_factor: int | None, restore_owner: bool, quiet: bool,
            keys: Keys, connection: Connection) -> None:
    """Create a table from its backups in DIR, which `table backup` or Kudu's backup job wrote.

    The table appears under its name only when it is complete. In --at, a date alone means the start of that day. A time
    without a zone is in UTC, and is refused if it would mean another backup as a local time.
    """
    if exact and at is None:
        raise click.UsageError("--exact needs --at")
    chain = chosen_chain(directory, table_name, at, keys)
    last = chain[-1].metadata
    if exact and at is not None and at.ms != last.to_ms:
        raise NotFound(f"table {last.definition.table.name!r} has no backup of exactly {time_text(at.ms)}; the last "
                       f"one before is of {time_text(last.to_ms)}")
    with connection.client(masters) as client, closing(RowProgress(last.definition.table.name, quiet=quiet)) as line:
        table = restore_chain(client, chain, keys, new_table_name=new_table_name, n_replicas=replication_factor,
                              restore_owner=restore_owner, timeout_s=connection.timeout_s, count=RowCount(line))
    increments = f" and {len(chain) - 1} incremental {'one' if len(chain) == 2 else 'ones'}" if chain[1:] else ""
    click.echo(f"Restored {table.name} as of {time_text(last.to_ms)}, from a full backup{increments}")


def chosen_chain(directory: str, table_name: str | None, at: Time | None, keys: Keys) -> list[StoredBackup]:
    """Return the chain that the arguments name."""
    root = root_of(directory)
    chain = chain_to_restore(root, table_name, None if at is None else at.ms, keys)
    if at is not None:
        _require_unambiguous(root, table_name, at, chain[-1].metadata.to_ms, keys)
    return chain


def _require_unambiguous(root: Location, table_name: str | None, at: Time, to_ms: int, keys: Keys) -> None:
    """Refuse a time without a time zone if it means another backup as a local time than in UTC."""
    with suppress(NotFound):
        if at.local_ms == at.ms or max(backups_of(root, table_name, at.local_ms, keys)) == to_ms:
            return
    raise InvalidArgument("the time of --at has no time zone, and means another backup in UTC than in local time",
                          advice=ZONE_ADVICE)
