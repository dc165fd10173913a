"""The command `kudu-storage local_replica delete`."""
import contextlib
from collections.abc import Iterator, Sequence

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.progress import StatusLine
from kudu_storage.cli.roots import find_roots, with_root_flags
from kudu_storage.cli.unsafe import announce, with_dry_run
lazy from kudu_servers.tablet_manager.files import ReplicaFiles
lazy from kudu_servers.tablet_manager.offline import Deletion, plan_deletions
lazy from kudu_storage.errors import InvalidArgument
lazy from kudu_storage.fs.files.layout import WALS
lazy from kudu_storage.fs.offline import stopped_server
lazy from kudu_storage.fs.roots import ServerRoots
lazy from kudu_storage.wal.archive.deletion import record_deletion
lazy from kudu_storage.wal.archive_record import read_record


@click.command("delete", cls=OnlineCommand)
@click.argument("tablets", metavar="TABLET[,TABLET...]")
@with_root_flags
@click.option("--clean_unsafe", is_flag=True,
              help="Leave no tombstone. This also deletes the replica's Raft votes, so it could vote twice in a term.")
@click.option("--ignore_nonexistent", is_flag=True, help="Do not fail if a TABLET matches no replica.")
@click.option("--tables", default="", metavar="NAMES",
              help="Delete only replicas of these comma-separated tables; * and ? are wildcards.")
@with_dry_run
def delete(tablets: str, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, clean_unsafe: bool,
           ignore_nonexistent: bool, tables: str, dry_run: bool) -> None:
    """Delete replicas from a stopped server, leaving tombstones. In TABLET, * and ? are wildcards.

    Rows that no other replica has are lost. If the command is interrupted, run it again.
    """
    patterns = [pattern for pattern in tablets.split(",") if pattern]
    if not patterns:
        raise InvalidArgument("no tablet identifiers provided")
    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    with stopped_server(roots, read_only=dry_run) as blocks:
        files = ReplicaFiles(roots, blocks)
        planned = plan_deletions(roots, files, patterns, tables=tables, clean=clean_unsafe,
                                 ignore_nonexistent=ignore_nonexistent)
        if not announce(*_losses(planned, clean_unsafe), dry_run=dry_run):
            return
        line = StatusLine()
        try:
            for done, deletion in enumerate(planned):
                if line.is_due():
                    line.show(f"deleted {done} of {len(planned)} tablet replicas")
                with _telling_archive(deletion, roots):
                    files.remove(deletion.tablet_id, deletion.state, deletion.last)
        finally:
            line.close()
    click.echo(f"deleted {len(planned)} tablet replicas.", err=True)


@contextlib.contextmanager
def _telling_archive(deletion: Deletion, roots: ServerRoots) -> Iterator[None]:
    """Keep a restore from bringing back a tablet whose only replica the block deletes, or else warn."""
    log, record = str(roots.wal_root / WALS / deletion.tablet_id), None
    with contextlib.suppress(OSError):      # A replica that cannot be read can still be deleted.
        record = read_record(log)
    yield
    with contextlib.suppress(OSError):
        if record is None or not deletion.is_only_voter or record_deletion(log, record):
            return
    click.echo(f"warning: the archive does not know that tablet {deletion.tablet_id} is deleted, so a restore brings "
               "it back until the next `kudu-storage archive backup`", err=True)


def _losses(planned: Sequence[Deletion], clean: bool) -> Iterator[str]:
    for deletion in planned:
        yield (f"{'Deleting' if clean else 'Tombstoning'} the replica of tablet {deletion.tablet_id} of table "
               f"{deletion.table_name!r}." + " It is the only one, so all rows of the tablet are lost."
               * deletion.is_only_voter)
    if planned:
        yield "Rows that no other replica has are lost." + " So are the replicas' Raft votes." * clean
