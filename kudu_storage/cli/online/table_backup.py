"""`kudu-storage table backup` and `table restore`."""
from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from kudu_storage.cli.hybrid_time import HybridTime
from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.common.hybrid_time import to_micros

if TYPE_CHECKING:
    from kudu_storage.client.cluster.addresses import Address

_MILLISECOND_DIGITS_MAX: Final = 14     # a hybrid time with no more digits is in the first hours of 1970
_with_directory = click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
_with_quiet = click.option("--quiet", is_flag=True, help="Do not show progress.")


class _Milliseconds(HybridTime):
    """A time, in milliseconds since 1970. It may be given as such, as a backup's directory is named."""

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if str(value).isdecimal() and len(str(value)) <= _MILLISECOND_DIGITS_MAX:
            return int(str(value))
        return to_micros(super().convert(value, param, ctx)) // 1000


@click.command("backup", cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@_with_directory
@click.option("--full", is_flag=True, help="Write all rows, even if DIR has an earlier backup of the table.")
@_with_quiet
@with_connection
def backup(masters: tuple[Address, ...], table_name: str, directory: Path, full: bool, quiet: bool,
           connection: Connection) -> None:
    """Back up a TABLE into DIR: all rows the first time, and then the changes since the last backup.

    The layout is that of Kudu's backup job. DIR can hold the backups of many tables.
    """
    from kudu_storage.backup import backup_table
    from kudu_storage.backup.layout import time_text
    from kudu_storage.cli.progress import RowProgress

    with connection.client(masters) as client, closing(RowProgress(table_name, quiet=quiet)) as line:
        done = backup_table(client.table(table_name), directory, full=full, timeout=connection.timeout_s, progress=line)
    kind, rows = ("a full", "rows") if done.since is None else ("an incremental", "changed rows")
    click.echo(f"Wrote {kind} backup of {table_name} as of {time_text(int(done.path.name))}, with {done.rows} {rows}, "
               f"to {click.format_filename(done.path)}")


@click.command("restore", cls=OnlineCommand)
@_with_directory
@with_masters
@click.option("--table", "table_name", metavar="NAME",
              help="Name that the table had in the backup. Needed only if DIR has backups of several tables.")
@click.option("--new_table_name", metavar="NAME", help="Name of the restored table. Default: its name in the backup.")
@click.option("--at", "at_ms", type=_Milliseconds(), metavar="TIME",
              help="Restore the last backup at or before this time, such as 2026-11-23T14:59:24Z, or the name of a "
                   "backup's directory. Default: the newest backup.")
@click.option("--replication_factor", type=click.IntRange(1), metavar="NUMBER",
              help="Replication factor of the restored table. Default: that in the backup.")
@click.option("--restore_owner/--norestore_owner", default=True,
              help="Give the table the owner that it had. Otherwise the current user owns it.")
@_with_quiet
@with_connection
def restore(directory: Path, masters: tuple[Address, ...], table_name: str | None, new_table_name: str | None,
            at_ms: int | None, replication_factor: int | None, restore_owner: bool, quiet: bool,
            connection: Connection) -> None:
    """Create a table from its backups in DIR, which `table backup` or Kudu's backup job wrote.

    The table appears under its name only when it is complete.
    """
    from kudu_storage.backup.layout import time_text
    from kudu_storage.backup.restoring import chain_to_restore, restore_chain
    from kudu_storage.backup.rows import RowCount
    from kudu_storage.cli.progress import RowProgress

    chain = chain_to_restore(directory, table_name, at_ms)
    last = chain[-1].metadata
    with connection.client(masters) as client, closing(RowProgress(last.definition.table.name, quiet=quiet)) as line:
        table = restore_chain(client, chain, new_table_name=new_table_name, n_replicas=replication_factor,
                              restore_owner=restore_owner, timeout_s=connection.timeout_s, count=RowCount(line))
    increments = f" and {len(chain) - 1} incremental {'one' if len(chain) == 2 else 'ones'}" if chain[1:] else ""
    click.echo(f"Restored {table.name} as of {time_text(last.to_ms)}, from a full backup{increments}")
