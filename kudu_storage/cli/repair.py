"""`kudu-storage repair`: fixes a stopped log or embedded tablets in place."""
import dataclasses
import sys

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.keys import given_provider, with_keys
lazy from kudu_storage.errors import MissingKey
lazy from kudu_storage.fs.files.key_providers import provider_of
lazy from kudu_storage.fs.roots import server_roots
lazy from kudu_storage.keys import read_key_file
lazy from kudu_storage.recovery.repair.api import run_repair
lazy from kudu_storage.recovery.repair.request import Request
lazy from kudu_storage.recovery.repairing import StoredBackups
lazy from kudu_storage.wal.tools.repair_steps import Keep, Step


@click.command(cls=FlagCommand)
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
@click.option("--from", "sources", multiple=True, metavar="SOURCE",
              help="Take corrupt or missing entries and rows from this repository, backup or archive, besides the "
                   "log's own archive if that is a directory. It can be repeated.")
@click.option("--accept-loss", "--accept_loss", is_flag=True,
              help="Go on without the data that cannot be recovered. Otherwise it is only listed.")
@click.option("--keep", type=click.Choice(["oldest", "newest"]),
              help="The entries that a log with a gap keeps: those before it, or those after it. Default: the part "
                   "with more unread entries.")
@click.option("--table-name", "--table_name", metavar="NAME",
              help="Name of a table whose tablet metadata is lost. Default: table.")
@click.option("--recreate-missing", "--recreate_missing", is_flag=True,
              help="Take a missing data or metadata directory for lost, and not for being elsewhere.")
@click.option("--dry-run", "--dry_run", is_flag=True, help="Print the first steps, and change nothing.")
@click.option("--fs_data_dirs", "--fs-data-dirs", default="", metavar="DIRS",
              help="Comma-separated data directories. Default: DIR.")
@click.option("--fs_metadata_dir", "--fs-metadata-dir", default="", metavar="DIR",
              help="Directory that holds consensus-meta and tablet-meta. Default: DIR.")
@with_keys
def repair(directory: str, sources: tuple[str, ...], accept_loss: bool, keep: Keep | None, table_name: str | None,
           recreate_missing: bool, dry_run: bool, fs_data_dirs: str, fs_metadata_dir: str) -> None:
    """Repair the stopped log or the embedded tablets in DIR, in place.

    It makes again what can be derived, takes what other copies have, and sets aside every file that it replaces. It
    names what cannot be read, and gives that up only with --accept-loss. After an interruption, run it again. The exit
    code is 0 only if the store opens.
    """
    def say(step: Step) -> None:
        click.echo(step.text + "".join(f"\n  This gives up {loss}." for loss in step.losses))

    request = Request(server_roots(directory, fs_data_dirs, fs_metadata_dir), sources, keep, table_name,
                      given_provider(), recreate_missing, StoredBackups())
    try:
        result = run_repair(request, accept_loss=accept_loss, dry_run=dry_run, on_step=say)
    except MissingKey:
        if request.provider is not None or not sys.stdin.isatty():
            raise
        key = read_key_file(click.prompt("File that holds the key", err=True))
        result = run_repair(dataclasses.replace(request, provider=provider_of(key)), accept_loss=accept_loss,
                            dry_run=dry_run, on_step=say)
    for path in result.set_aside:
        click.echo(f"The earlier files are in {path}, until you delete them.")
    if result.steps and dry_run:
        click.echo("Nothing was changed.")
        sys.exit(1)
    if result.losses:
        click.echo("The store is repaired, with the losses above. Back it up now, to a new path or a repository.")
    else:
        click.echo("The store is repaired, and no data was lost." if result.steps else "The store is intact.")
