"""`kudu-storage backup`: an online backup of an embedded log or of the tablets in a directory."""
import contextlib

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.keys import given_provider, with_keys
from kudu_storage.cli.progress import StatusLine
from kudu_storage.common.limits import MIB
lazy from kudu_storage.common.backup_results import BackupProgress
lazy from kudu_storage.fs.roots import server_roots
lazy from kudu_storage.recovery.backup.directory import back_up


@click.command(cls=FlagCommand)
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
@click.argument("out", metavar="OUT")
@click.option("--table", "tables", multiple=True, metavar="NAME",
              help="Table to back up. May be repeated. Default: all tables.")
@click.option("--fs_data_dirs", "--fs-data-dirs", default="", metavar="DIRS",
              help="Comma-separated data directories. Default: DIR.")
@click.option("--fs_metadata_dir", "--fs-metadata-dir", default="", metavar="DIR",
              help="Directory that holds consensus-meta and tablet-meta. Default: DIR.")
@click.option("--quiet", is_flag=True, help="Print only errors and warnings.")
@with_keys
def backup(directory: str, out: str, tables: tuple[str, ...], fs_data_dirs: str, fs_metadata_dir: str,
           quiet: bool) -> None:
    """Back up the log or the tablets in DIR to the directory OUT, while they are being written.

    OUT must be new, empty, or an earlier backup of DIR, of which unchanged files are kept. The new backup is verified
    and then replaces the earlier one atomically. It opens as DIR does, with the same key.

    For dated backups, also at a URL, use `kudu-storage archive backup`. For the tables of a cluster, use
    `kudu-storage table backup`.
    """
    with contextlib.closing(BackupLine(quiet=quiet)) as line:
        result = back_up(server_roots(directory, fs_data_dirs, fs_metadata_dir), out, tables or None, given_provider(),
                         line)
    for tablet_id in result.dropped_tablets:
        click.echo(f"warning: tablet {tablet_id} is no longer in the source, and was removed from the backup", err=True)
    if not quiet:
        count = len(result.tablets)
        what = "the log" if not count else "1 tablet" if count == 1 else f"{count} tablets"
        end = f" up to operation {result.last}" if count <= 1 else ""
        when = "" if result.time is None else f", last written at {result.time:%Y-%m-%dT%H:%M:%S.%fZ}"
        click.echo(f"Backed up and verified {what}{end}{when}: {result.path}\n"
                   f"Copied {_mib(result.copied_bytes)}, and kept {_mib(result.reused_bytes)} of the previous backup.")


class BackupLine(StatusLine):
    def __call__(self, progress: BackupProgress) -> None:
        if self.is_due():
            share = progress.done_bytes / progress.total_bytes if progress.total_bytes else 1.0
            self.show(f"{progress.phase}: {share:4.0%}, {_mib(progress.done_bytes)} of {_mib(progress.total_bytes)}")


def _mib(size_bytes: int) -> str:
    return f"{size_bytes / MIB:,.1f} MiB"
