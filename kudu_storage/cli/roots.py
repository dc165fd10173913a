"""The options that locate a server's directories: the real tool's flags, or one DIR."""
from collections.abc import Callable
from typing import Any

import click

from kudu_storage.cli.keys import given_provider, with_keys
from kudu_storage.cli.units import Seconds
lazy from kudu_storage.fs.ownership import check_owner
lazy from kudu_storage.fs.roots import ServerRoots, server_roots, single_root

MISSING_FILE_ADVICE = "copy the file from another replica, or specify its directory with --fs_metadata_dir"


def with_roots[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options and the argument that say where the server's directories are."""
    return with_root_flags(click.argument("directory", metavar="[DIR]", required=False,
                                          type=click.Path(exists=True, file_okay=False))(command))


def with_root_flags[Command: Callable[..., Any]](command: Command) -> Command:
    """Add only the options, without the DIR argument."""
    for decorate in (
        with_keys,
        click.option("--fs_metadata_dir", "--fs-metadata-dir", default="", metavar="DIR",
                     help="Directory that holds consensus-meta and tablet-meta. Default: the WAL directory."),
        click.option("--fs_data_dirs", "--fs-data-dirs", default="", metavar="DIRS",
                     help="Comma-separated data directories. Default: the WAL directory."),
        click.option("--fs_wal_dir", "--fs-wal-dir", default="", metavar="DIR",
                     help="Directory that holds the write-ahead logs (the server's --fs_wal_dir)."),
    ):
        command = decorate(command)
    return command


def with_history_age[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the option for the server's history retention, named after the server's own flag."""
    return click.option("--tablet_history_max_age_sec", "--tablet-history-max-age-sec", "history_seconds",
                        type=Seconds(-1, (1 << 31) - 1), metavar="SECONDS",
                        help="History retention in seconds that the server ran with, which no file records; it limits "
                             "--at. Kudu's default is 604800 (900 up to Kudu 1.9); -1 means forever. Without this "
                             "option, snapshots go back as far as the files allow.")(command)


def find_roots(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, *,
               to_write: bool = False, unlock: bool = True) -> ServerRoots:
    """Resolve the options and the argument to roots. Warns about a corrupt instance file.

    With `to_write`, raises InvalidArgument if root is about to write into another user's directories, or if a key
    was given for directories that are not encrypted. With `unlock`, raises MissingKey or WrongKey for those that are.
    """
    if directory is not None and fs_wal_dir:
        raise click.UsageError("give either DIR or --fs_wal_dir")
    if directory is None and not fs_wal_dir:
        takes_one = any(parameter.name == "directory" for parameter in click.get_current_context().command.params)
        last = ", or DIR as the last argument" if takes_one else ""
        raise click.UsageError("name the server's directories: --fs_wal_dir=DIR" + last)
    if directory is not None and not fs_data_dirs and not fs_metadata_dir:
        roots = single_root(directory)
    else:
        roots = server_roots(directory or fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    for error in roots.check_instances():
        click.echo(f"warning: {error}", err=True)
    if to_write:
        check_owner(roots)
    if unlock:
        roots.unlock(given_provider() if to_write else None)
    return roots
