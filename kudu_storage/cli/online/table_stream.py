"""`kudu-storage table changes`: prints a table's change stream as JSON lines."""
import json
import sys
from typing import BinaryIO, Final

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.online.table_backup import BackupTime, Time, chosen_chain, with_backup_keys
from kudu_storage.cli.row_files import with_strings_as_binary
from kudu_storage.common.limits import MIB
from kudu_storage.errors import CheckpointExpired, InvalidCheckpoint
lazy from kudu_storage.client.backup.continuing import checkpoint_after
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.table.changes.json_lines import json_lines

_CHECKPOINT_BYTES_MAX: Final = 64 * MIB     # a tablet takes some 45 bytes


@click.command("changes", cls=OnlineCommand)
@with_masters
@click.argument("table_name", metavar="TABLE")
@click.option("--since", metavar="CHECKPOINT", help="Continue from a checkpoint that an earlier run has printed.")
@click.option("--since_file", type=click.File("rb"), metavar="FILE",
              help="Continue from the checkpoint in this file. The command does not change the file.")
@click.option("--from_backup", metavar="DIR", help="Print the changes since the table's newest backup in DIR.")
@click.option("--at", type=BackupTime(), metavar="TIME",
              help="With --from_backup, take the last backup at or before this time.")
@click.option("--follow", is_flag=True, help="Wait for further changes until interrupted.")
@with_strings_as_binary
@with_backup_keys
@with_connection
def changes(masters: tuple[Address, ...], table_name: str, since: str | None, since_file: BinaryIO | None,
            from_backup: str | None, at: Time | None, follow: bool, strings_as_binary: bool, keys: Keys,
            connection: Connection) -> None:
    """Print the rows of a TABLE and then its changes, as one JSON object on each line.

    The field "event" is schema, range_added, range_dropped, upsert, delete or checkpoint. To continue later, store
    each checkpoint after the lines before it have been applied.
    """
    if sum(start is not None for start in (since, since_file, from_backup)) > 1:
        raise click.UsageError("only one of --since, --since_file and --from_backup can be given")
    if at is not None and from_backup is None:
        raise click.UsageError("--at needs --from_backup")
    if keys.are_given and from_backup is None:
        raise click.UsageError("a key needs --from_backup")
    if since_file is not None:
        data = since_file.read(_CHECKPOINT_BYTES_MAX)
        since = data.decode(json.detect_encoding(data), errors="replace")
    elif from_backup is not None:
        since = checkpoint_after(chosen_chain(from_backup, table_name, at, keys)[-1])
    with connection.client(masters) as client:
        table = client.table(table_name)
        try:
            with table.changes(since, follow=follow, timeout=connection.timeout_s) as events:
                for event in events:
                    sys.stdout.buffer.writelines(json_lines(event, table.info.partition_schema, strings_as_binary))
                    sys.stdout.buffer.flush()
        except (InvalidCheckpoint, CheckpointExpired) as error:
            error.advice = error.advice and error.advice.replace("since=None", "a run without a starting point")
            raise
