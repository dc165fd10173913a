"""`kudu-storage archive ...`: the commands of a repository. The work is in kudu_storage.archive."""
import contextlib
import dataclasses
import json
import os
import sys
from collections.abc import Iterable, Iterator
from datetime import datetime

import click

from kudu_storage.cli.backup import BackupLine
from kudu_storage.cli.flags import ARGUMENTS, FlagGroup
from kudu_storage.cli.hybrid_time import GivenTime, TimeAsGiven
from kudu_storage.cli.keys import given_provider, with_keys, with_old_keys
from kudu_storage.cli.progress import StatusLine
from kudu_storage.cli.units import Age
from kudu_storage.common.report_text import counted
from kudu_storage.common.sizes import size_text
from kudu_storage.errors import LossNotAccepted, NotFound
lazy from kudu_storage.archive import BranchInfo, list_backups
lazy from kudu_storage.archive import backup as run_backup
lazy from kudu_storage.archive import check as run_check
lazy from kudu_storage.archive import choose as run_choose
lazy from kudu_storage.archive import delete as run_delete
lazy from kudu_storage.archive import expire as run_expire
lazy from kudu_storage.archive import restore as run_restore
lazy from kudu_storage.common.shell import command
lazy from kudu_storage.fs.object_stores.paths import address_of, for_commands
lazy from kudu_storage.recovery.rebuilds.rebuilding import RebuildProgress

_QUIET = click.option("--quiet", is_flag=True, help="Print only errors and warnings.")
_BRANCH = click.option("--branch", metavar="ID", help="Branch to use instead of the current one, as `list` shows it.")
_SCRATCH = click.option("--scratch-dir", "--scratch_dir", type=click.Path(exists=True, file_okay=False),
                        help="Directory with space for a temporary copy of the data. Default: TMPDIR or /var/tmp.")


@click.group(cls=FlagGroup)
def archive() -> None:
    """Keep dated backups of embedded logs and tablets beside their archived segments.

    LOCATION is the directory or URL that the option `archive` of the log or the tablets names.
    """


@archive.command()
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
@click.argument("location")
@click.option("--name", help="Name of the backups. Default: the one that DIR was given, or its last part.")
@click.option("--take-over", "--take_over", is_flag=True,
              help="Make DIR the service of that name, although it does not continue it.")
@click.option("--fs_data_dirs", "--fs-data-dirs", default="", metavar="DIRS",
              help="Comma-separated data directories. Default: DIR.")
@click.option("--fs_metadata_dir", "--fs-metadata-dir", default="", metavar="DIR",
              help="Directory that holds consensus-meta and tablet-meta. Default: DIR.")
@_SCRATCH
@_QUIET
@with_keys
def backup(directory: str, location: str, name: str | None, take_over: bool, fs_data_dirs: str, fs_metadata_dir: str,
           scratch_dir: str | None, quiet: bool) -> None:
    """Add a backup of the log or the tablets in DIR, while they are written.

    It stores only what the previous backup lacks, and is verified.
    """
    with contextlib.closing(BackupLine(quiet=quiet)) as line:
        report = run_backup(directory, location, name=name, key=given_provider(), fs_data_dirs=fs_data_dirs,
                            fs_metadata_dir=fs_metadata_dir, scratch_dir=scratch_dir, progress=line,
                            take_over=take_over)
    _complain(report.name, warnings=report.warnings)
    if not quiet:
        _say(f"{report.name}: stored and verified backup {report.backup.id}: {size_text(report.backup.size_bytes)}, "
             f"of which {size_text(report.backup.new_bytes)} are new")


@archive.command("list")
@click.argument("location")
@click.argument("name", required=False)
@click.option("--report", type=click.Choice(["text", "json"]), default="text", show_default=True,
              help="Format of the report on standard output.")
@with_old_keys
@with_keys
def list_(location: str, name: str | None, report: str, old_keys: list[bytes]) -> None:
    """Show the backups, the times that can be restored, and any gaps or forks."""
    branches = list_backups(location, name, key=given_provider(), old_keys=old_keys)
    if report == "json":
        click.echo(json.dumps([dataclasses.asdict(branch) for branch in branches], default=_time))
        return
    for line in (line for branch in branches for line in _lines_of(branch)):
        _say(line)


def _lines_of(branch: BranchInfo) -> Iterator[str]:
    yield f"{branch.name}: branch {branch.branch}, {branch.state}{f', in {branch.place}' if branch.place else ''}"
    if branch.state == "forked":
        yield "  problem: it has writes that the service may lack; name the real one with `kudu-storage archive choose`"
    yield from (f"  problem: {problem}" for problem in branch.problems)
    yield from [f"  {kind} {one.id}: {size_text(one.size_bytes)}, {size_text(one.new_bytes)} new"
                for kind, backups in (("automatic backup", branch.automatic_backups), ("backup", branch.backups))
                for one in backups] or ["  no backups"]
    for log in branch.logs:
        table = "" if log.table_name is None else f"table {log.table_name}, "
        yield f"  {table}log {log.tablet_id}: {counted(log.segment_count, 'archived segment')}"
        yield from (f"    restores {_time(span.first)} to {_time(span.last)}" for span in log.spans)
        yield from (f"    problem: {problem}" for problem in log.problems)


@archive.command()
@click.argument("location")
@click.argument("name", required=False)
@click.option("--max-age", "--max_age", type=Age(), help="Fail if the newest backup is older than this, such as 25h.")
@click.option("--max-lag", "--max_lag", type=Age(),
              help="Fail if a restore would lack writes that are older than this, such as 5min. On another host than "
                   "the service's, a log that is quiet for longer fails too.")
@click.option("--latest", is_flag=True, help="Check only the latest state, and not the earlier backups and segments.")
@_BRANCH
@_SCRATCH
@_QUIET
@with_old_keys
@with_keys
def check(location: str, name: str | None, max_age: float | None, max_lag: float | None, latest: bool,
          branch: str | None, scratch_dir: str | None, quiet: bool, old_keys: list[bytes]) -> None:
    """Prove that a restore would work, and exit with 1 otherwise.

    It restores the latest state into a temporary directory, and verifies all files that earlier times need.
    """
    try:
        reports = run_check(location, name, max_age=max_age, max_lag=max_lag, latest=latest, branch=branch,
                            key=given_provider(), old_keys=old_keys, scratch_dir=scratch_dir)
    except NotFound as error:
        _say(f"problem: {error}", err=True)
        sys.exit(1)
    for report in reports:
        _complain(report.name, report.problems, report.warnings)
        if report.count is not None and not report.problems and not quiet:
            when = "" if report.last_time is None else f", last written at {_time(report.last_time)}"
            _say(f"{report.name}: a restore works: {report.count:,} rows or entries{when}")
    sys.exit(1 if any(report.problems for report in reports) else 0)


@archive.command()
@click.argument("location")
@click.argument("name", required=False)
@click.option("--keep", type=click.IntRange(1), metavar="NUMBER", help="Keep this many backups of each name.")
@click.option("--keep-within", "--keep_within", type=Age(),
              help="Keep what restores any time within this age before the newest backup, such as 30d.")
@click.option("--dry-run", "--dry_run", is_flag=True, help="Only print what would be deleted.")
@_QUIET
@with_old_keys
@with_keys
def expire(location: str, name: str | None, keep: int | None, keep_within: float | None, dry_run: bool, quiet: bool,
           old_keys: list[bytes]) -> None:
    """Delete the backups and segments that neither --keep nor --keep-within needs.

    A corrupt backup does not count, and makes the exit code 1. Backups outside LOCATION are not considered.
    """
    if keep is None and keep_within is None:
        raise click.UsageError("say what to keep, with --keep, --keep-within or both")
    reports = run_expire(location, name, keep=keep, keep_within=keep_within, dry_run=dry_run, key=given_provider(),
                         old_keys=old_keys)
    verb = "would delete" if dry_run else "deleted"
    for report in reports:
        _complain(report.name, report.problems)
        if not quiet:
            _say(f"{report.name}: {verb} {counted(len(report.deleted), 'backup')} and "
                 f"{counted(report.segment_count, 'segment')}, leaving {counted(len(report.kept), 'backup')}")
            for backup_id in report.deleted:
                _say(f"  {verb} backup {backup_id}")
    sys.exit(1 if any(report.problems for report in reports) else 0)


@archive.command()
@click.argument("location")
@click.argument("name")
@click.argument("out", required=False)
@click.option("--at", type=TimeAsGiven(), help="Restore as of this time, such as 2026-11-23T14:59:24Z. Default: all.")
@click.option("--table", "tables", multiple=True, metavar="NAME",
              help="Table to restore. May be repeated. Default: all tables.")
@_BRANCH
@click.option("--surviving", type=click.Path(exists=True, file_okay=False),
              help="The directory that was backed up, for the segments that it has not archived. Default: that "
                   "directory, if it is still at its path.")
@click.option("--repository-only", "--repository_only", is_flag=True, help="Do not read a surviving directory.")
@click.option("--take-over", "--take_over", is_flag=True,
              help="Let OUT become the service with its first write or backup, although it has another path.")
@click.option("--allow-short-log", "--allow_short_log", is_flag=True,
              help="Accept a log that ends before --at, as a quiet one does, and an archive whose end is missing. "
                   "It implies --accept-loss.")
@click.option("--accept-loss", "--accept_loss", is_flag=True,
              help="Restore even if the result may lack acknowledged writes, as when the original directory is there "
                   "but cannot be used. Otherwise that is refused.")
@_QUIET
@with_old_keys
@with_keys
def restore(location: str, name: str, out: str | None, at: GivenTime | None, tables: tuple[str, ...],
            branch: str | None, surviving: str | None, repository_only: bool, take_over: bool, allow_short_log: bool,
            accept_loss: bool, quiet: bool, old_keys: list[bytes]) -> None:
    """Restore the log or the tables called NAME into the directory OUT.

    OUT must be empty or new, and defaults to NAME in the working directory. The result is verified.
    """
    if at is not None and (doubt := at.doubt()):
        raise click.UsageError(f"a restore needs an unambiguous time: {doubt}")
    if surviving is not None and repository_only:
        raise click.UsageError("specify either --surviving or --repository-only, not both")
    if out is None and ("/" in name or name in ("", ".", "..") or os.path.lexists(name)):
        raise click.UsageError(f"specify OUT, because {name!r} is not the name of a new directory")
    with contextlib.closing(_RestoreLine(quiet=quiet)) as line, _advising_to_accept(location):
        report = run_restore(location, name, name if out is None else out, at=at and at.timestamp,
                             tables=tables or None, branch=branch, surviving=surviving or not repository_only,
                             take_over=take_over, allow_short_log=allow_short_log, key=given_provider(),
                             old_keys=old_keys, progress=line, accept_loss=accept_loss)
    _complain(report.name, warnings=report.warnings)
    if not quiet:
        base = "its first segment" if report.backup_id is None else f"backup {report.backup_id}"
        _say(f"{report.name}: restored branch {report.branch} from {base}"
             + (f", with the newer segments in {report.surviving}" if report.surviving else ""))
        for note in (note for result in report.results for note in result.notes):
            _say(f"  {note}")
        if take_over:
            _say("It is the service once it is written with the archive, or backed up.")


@archive.command()
@click.argument("location")
@click.argument("branch")
@with_old_keys
@with_keys
def choose(location: str, branch: str, old_keys: list[bytes]) -> None:
    """Record which BRANCH is the real service.

    BRANCH is an id that `list` or an error shows. Nothing is deleted until the other branches expire.
    """
    for name in run_choose(location, branch, key=given_provider(), old_keys=old_keys):
        _say(f"{name}: branch {branch} is now the current one")


@archive.command()
@click.argument("location")
@click.argument("name")
@click.option("--dry-run", "--dry_run", is_flag=True, help="Only print what would be deleted.")
@with_old_keys
@with_keys
def delete(location: str, name: str, dry_run: bool, old_keys: list[bytes]) -> None:
    """Delete all backups and archived segments of a NAME that is no longer in use.

    It cannot be undone. What another name needs stays.
    """
    report = run_delete(location, name, dry_run=dry_run, key=given_provider(), old_keys=old_keys)
    _say(f"{report.name}: {'would delete' if dry_run else 'deleted'} {counted(len(report.deleted), 'backup')} and "
         f"{counted(report.segment_count, 'segment')}")


@contextlib.contextmanager
def _advising_to_accept(location: str) -> Iterator[None]:
    """Let a restore that is refused for its losses name the command that accepts them."""
    try:
        yield
    except LossNotAccepted as error:
        given = click.get_current_context().meta[ARGUMENTS]
        public = for_commands(location) if address_of(location) else location       # It repeats no credentials.
        again = command("archive", "restore", "--accept-loss", *(public if one == location else one for one in given))
        error.advice = f"{again} restores the rest"
        raise


class _RestoreLine(StatusLine):
    def __call__(self, progress: RebuildProgress) -> None:
        if self.is_due():
            self.show(f"{progress.step}: {progress.done:,}" + (f" of {progress.total:,}" if progress.total else ""))


def _complain(name: str, problems: Iterable[str] = (), warnings: Iterable[str] = ()) -> None:
    for kind, lines in (("warning", warnings), ("problem", problems)):
        for line in lines:
            _say(f"{kind}: {name}: {line}", err=True)


def _say(line: str, *, err: bool = False) -> None:
    """Print one line, whatever characters its names have."""
    click.echo("".join(one if one.isprintable() else repr(one)[1:-1] for one in line), err=err)


def _time(time: datetime) -> str:
    return f"{time:%Y-%m-%dT%H:%M:%S.%fZ}"
