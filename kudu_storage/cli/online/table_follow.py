"""`kudu-storage table copy --follow`: runs the copy, and shows its lag."""
import datetime
import threading
from contextlib import closing
from typing import Final

import click
from click.core import ParameterSource

from kudu_storage.cli.online.command import status_text
from kudu_storage.cli.progress import StatusLine
from kudu_storage.client.backup.following import Follower
lazy from kudu_storage.cli.online.connection import Connection
lazy from kudu_storage.client.admin.table_copy import CopySettings
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.cluster.addresses import Address

# The options of `table copy` that would make the target differ from the source, or that only one pass has a use for.
_NOT_WITH_FOLLOW: Final = ("write_type", "strict_column_id", "bytes_a_second", "read_latest", "predicates", "tablets",
                           "scan_batch_size", "num_threads", "fill_cache", "replica_selection")
_LOOK_EVERY_S: Final = 0.2


def follow_table(masters: tuple[Address, ...], table_name: str, target_masters: tuple[Address, ...], target_name: str,
                 settings: CopySettings, connection: Connection, *, from_backup: str | None, keys: Keys,
                 quiet: bool) -> None:
    """Copy changes until the process is interrupted."""
    context = click.get_current_context()
    for option in context.command.params:
        if option.name in _NOT_WITH_FOLLOW and context.get_parameter_source(option.name) is not ParameterSource.DEFAULT:
            raise click.UsageError(f"{option.opts[0]} cannot be used with --follow")
    with connection.client(masters) as source, connection.client(target_masters) as target, \
            closing(StatusLine(quiet=quiet)) as line:
        follower = Follower(source, table_name, target, target_name, settings, connection.timeout_s, from_backup, keys)
        has_ended = threading.Event()
        # The lag matters most while the copy waits for a cluster, so another thread shows it.
        showing = threading.Thread(target=_show, args=(follower, target_name, line, has_ended), daemon=True)
        showing.start()
        try:
            follower.run()
        finally:
            has_ended.set()
            showing.join()


def _show(follower: Follower, name: str, line: StatusLine, has_ended: threading.Event) -> None:
    warned = None
    while not has_ended.wait(_LOOK_EVERY_S):
        if (trouble := follower.trouble) is not None and trouble is not warned:
            line.close()
            click.echo(f"warning: trying again: {status_text(warned := trouble)}", err=True)
        if line.is_due():
            line.show(f"{name}: {lag_text(follower.copied_until, datetime.datetime.now(datetime.UTC))}, "
                      f"{follower.count.rows:,} rows written")


def lag_text(copied_until: datetime.datetime | None, now: datetime.datetime) -> str:
    """Say how far the target is behind."""
    if copied_until is None:
        return "copying the first snapshot"
    return f"lag {max((now - copied_until).total_seconds(), 0):.1f} s, complete until {copied_until:%Y-%m-%dT%H:%M:%SZ}"
