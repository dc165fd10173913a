"""`kudu-storage replay`: rebuild rows from log segments. Parses options and prints; the work is in recovery/."""
import json
import sys
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.hybrid_time import GivenTime, TimeAsGiven
from kudu_storage.cli.keys import given_provider, require_log_key, with_file_keys
from kudu_storage.cli.progress import ProgressLine
from kudu_storage.cli.roots import with_history_age
from kudu_storage.cli.row_files import FORMATS, RowFile, row_file, with_csv_options, with_strings_as_binary
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.places import chosen_tablets, data_roots_in
from kudu_storage.tablet.bootstrap.log_replay import Replay, ReplayOptions, run_replay
lazy from kudu_storage.fs.blocks import BlockManager, open_block_manager
lazy from kudu_storage.keys import read_key_file, readable_with
lazy from kudu_storage.recovery.rebuilds.output_directory import SourcePermissions
lazy from kudu_storage.recovery.rebuilds.rebuilding import Rebuilding, RebuildProgress, other_logs_note, require_keys
lazy from kudu_storage.recovery.repository.replaying import open_archive
lazy from kudu_storage.tablet.bootstrap.replayed_tablet import merged_scan
lazy from kudu_storage.wal.archive.history.continuation import Archive


@click.command(cls=FlagCommand)
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@click.argument("tablet", required=False)
@click.option("--at", "given_time", type=TimeAsGiven(), metavar="TIMESTAMP",
              help="Apply only operations before this hybrid time.")
@click.option("--archive", metavar="ARCHIVE",
              help="Directory or URL of archived segments that continue the WAL in DIR, which is a backup.")
@click.option("--branch", "branches", multiple=True, metavar="NAME",
              help="With --archive, the branch to follow where a log's history forks. Repeat it for several tablets.")
@click.option("--fs_data_dirs", "--fs-data-dirs", default="", metavar="DIRS",
              help="Comma-separated data directories. Default: those in DIR.")
@click.option("--log-only", "--log_only", is_flag=True, help="Replay only the WAL and ignore the flushed rows.")
@with_history_age
@click.option("--fs_metadata_dir", "--fs-metadata-dir", default="", metavar="DIR",
              help="Directory that holds consensus-meta and tablet-meta, if it is not DIR.")
@click.option("--include-pending", "--include_pending", is_flag=True,
              help="Also apply operations that have no COMMIT record, as a server would once they commit.")
@click.option("--exclude-pending", "--exclude_pending", is_flag=True,
              help="Apply no operation that has no COMMIT record. Default: they are applied only if the replica is "
                   "its tablet's only voter.")
@click.option("--format", "row_format", type=click.Choice(FORMATS),
              help="Write rows in this format. Default: inferred from the --out file name.")
@click.option("--out", type=click.Path(path_type=Path), help="Write rows to this file instead of standard output.")
@with_csv_options
@with_strings_as_binary
@click.option("--report", type=click.Choice(["json", "text"]), help="Format of the report. Default: text.")
@click.option("--rebuild", "rebuild_out", type=click.Path(path_type=Path), metavar="OUT",
              help="Write complete replicas, which a server can start from, into this directory.")
@click.option("--uuid", metavar="UUID",
              help="With --rebuild, the UUID of the replicas' server, if there is no instance file.")
@click.option("--new-identity", "--new_identity", is_flag=True,
              help="With --rebuild, write new tablets that are their own only voters. This is implied by --archive, "
                   "--at and --table-name, and for segments without any metadata.")
@click.option("--table-name", "--table_name", metavar="NAME",
              help="With --rebuild, the name of the new table. Default: the name that the files record, if any.")
@click.option("--allow-short-log", "--allow_short_log", is_flag=True,
              help="Accept a log that ends before --at, as an idle tablet's does, and an archive whose last segment is "
                   "missing or not closed.")
@click.option("--old_encryption_key_file", "--old-encryption-key-file", "old_key_files", multiple=True, metavar="FILE",
              help="File that holds a cluster key which was rotated since the backup. It can be repeated.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_file_keys
def replay(directory: Path, tablet: str | None, given_time: GivenTime | None, fs_data_dirs: str, log_only: bool,
           history_seconds: int | None, fs_metadata_dir: str, include_pending: bool, exclude_pending: bool,
           row_format: str | None, out: Path | None, csv_raw: bool, csv_bom: bool, report: str | None,
           rebuild_out: Path | None, uuid: str | None, new_identity: bool, table_name: str | None, quiet: bool,
           strings_as_binary: bool, allow_short_log: bool, archive: str | None, branches: tuple[str, ...],
           old_key_files: tuple[str, ...]) -> None:
    """Rebuild the rows of one or all tablets under DIR.

    DIR is a server's WAL root, a directory that holds wals/, consensus-meta/ and tablet-meta/, or the directory of one
    tablet's WAL segments. The result covers the entire replica: flushed rows, their deltas and the WAL. If the data
    directories are not in DIR and not specified, or cannot be read, the result has only the rows that the WAL alone
    determines, and the report says so. Everything is opened read-only. The exit code is 1 if a problem was found.

    With --rebuild, each replica whose history is complete is rewritten under OUT: rowsets, superblock, consensus
    metadata and a WAL that starts where the old one ends. A replica with an incomplete history is skipped, and the
    report says what is missing. Segments without metadata are enough if they go back to operation 1. They become a new
    tablet, which cannot join the old one's peers, and so does a replica that is rebuilt as of --at.

    With --archive, DIR is a backup, and its WAL is continued with the archived segments. A gap, or a segment of another
    history, is refused by name, and then no tablet is kept. The backup of a log of plain entries is rebuilt as a log.
    """
    if log_only and fs_data_dirs:
        raise click.UsageError("specify either --log-only or --fs_data_dirs, not both")
    if include_pending and exclude_pending:
        raise click.UsageError("specify either --include-pending or --exclude-pending, not both")
    for flag, is_given in (("--uuid", uuid is not None), ("--new-identity", new_identity),
                           ("--table-name", table_name is not None)):
        if is_given and rebuild_out is None:
            raise click.UsageError(f"{flag} requires --rebuild")
    if allow_short_log and given_time is None and archive is None:
        raise click.UsageError("--allow-short-log requires --at or --archive")
    if branches and archive is None:
        raise click.UsageError("--branch requires --archive")
    if old_key_files and given_provider() is None:
        raise click.UsageError("--old_encryption_key_file requires the current key, such as --encryption_key_file")
    at = None
    if given_time is not None:
        if rebuild_out is not None and (doubt := given_time.doubt()):
            raise click.UsageError(f"--rebuild needs an unambiguous time: {doubt}")
        given_time.warn()
        at = given_time.timestamp
    rows = None
    if row_format is not None or out is not None:
        rows = row_file(out, row_format, "jsonl", csv_raw=csv_raw, csv_bom=csv_bom, strings_as_binary=strings_as_binary)
    elif csv_raw or csv_bom:
        raise click.UsageError("--csv-raw and --csv-bom require --format csv or --out FILE.csv")
    to_stdout = rows is not None and rows.path is None
    if to_stdout and report == "json":
        raise click.UsageError("rows and the report would both go to standard output: give --out FILE for the rows")
    options = ReplayOptions(at, include_pending, exclude_pending, history_seconds=history_seconds,
                            allow_short_log=allow_short_log)
    with ExitStack() as stack:
        for path in old_key_files:
            stack.enter_context(readable_with(read_key_file(path)))
        tablets = chosen_tablets(directory, tablet, fs_data_dirs, fs_metadata_dir)
        run = _Run(options, rows is not None, report or "text", quiet, has_data_dirs=bool(fs_data_dirs),
                   err=to_stdout)
        if rebuild_out is not None:
            require_keys(tablets[0], given_provider())
            run.rebuilding = Rebuilding(rebuild_out, options, archive is not None, uuid, new_identity, table_name,
                                        new_keys=given_provider() if old_key_files else None, progress=run.show_step)
            try:
                run.rebuilding.check(tablets)
            except InvalidArgument as error:
                raise click.UsageError(error.detail) from None
            stack.enter_context(run.rebuilding.writing(SourcePermissions.of(tablets, rebuild_out)))
        require_log_key(tablets[0].log_dir or tablets[0].wal_dir)
        if rows is not None:
            _one_table(tablets)
        if archive is not None:
            run.archive = stack.enter_context(open_archive(archive, run.rebuilding, branches=branches))
            run.archive.check_arguments(files.log_dir or files.wal_dir for files in tablets)
        run.blocks = None if log_only else _blocks(fs_data_dirs, tablets)
        results = run.all(tablets, are_all=tablet is None)
        if rows is not None:
            for result in results:
                if not result.report.problems and (refusal := options.doubt_about(result.report)):
                    raise refusal
            _write(results, rows)
    sys.exit(1 if run.has_refused or any(result.report.problems for result in results) else 0)


@dataclass(slots=True)
class _Run:
    """Replays and rebuilds one tablet after another. `err` sends the reports to standard error."""

    options: ReplayOptions
    keeps_rows: bool
    report_form: str
    quiet: bool
    has_data_dirs: bool
    err: bool
    blocks: "(BlockManager | None)" = None
    archive: "(Archive | None)" = None
    rebuilding: "(Rebuilding | None)" = None
    has_refused: bool = False
    _line: ProgressLine | None = None

    def all(self, tablets: list[TabletFiles], *, are_all: bool) -> list[Replay]:
        """Return the replays. A backup with an archive is rebuilt as a whole or not at all."""
        if self.rebuilding is None or self.archive is None:
            return [result for files in tablets if (result := self._one(files)) is not None]
        try:
            results = [result for files in tablets if (result := self._one(files)) is not None]
        except BaseException:
            self.rebuilding.undo()
            raise
        if self.has_refused:
            self.rebuilding.undo()
            if len(tablets) > 1:
                click.echo(f"no tablet is kept in {self.rebuilding.out}, because not all could be rebuilt; name a "
                           "TABLET to rebuild only that one", err=True)
        elif are_all and (note := other_logs_note(self.archive, tablets)):
            click.echo(f"warning: {note}", err=True)
        return results

    def _one(self, files: TabletFiles) -> Replay | None:
        """Deal with one replica or log, and return its replay if it had one."""
        self._line = ProgressLine(files.tablet_id, quiet=self.quiet)
        with closing(self._line):
            options = replace(self.options.continued(files, self.archive), progress=self._line)
            if self.rebuilding is not None:
                return self._rebuild(self.rebuilding, files, options)
            result = self._replay(files, options)
        self._print_report(result)
        if outside := result.report.time_note():
            click.echo(f"warning: tablet {files.tablet_id}: {outside}", err=True)
        return result if self.keeps_rows else Replay(None, result.report)     # Its memory goes before the next tablet.

    def _replay(self, files: TabletFiles, options: ReplayOptions) -> Replay:
        return self._or_log_alone(run_replay(files, self.blocks, options)[0], files, options)

    def _or_log_alone(self, whole: Replay, files: TabletFiles, options: ReplayOptions) -> Replay:
        """Fall back on the log alone if the data directories, which the user has not named, cannot be read."""
        if whole.tablet is not None or self.blocks is None or self.has_data_dirs or not whole.report.problems:
            return whole
        alone = run_replay(files, None, options)[0]
        return whole if alone.tablet is None else _with_problems_of(whole, alone)

    def _rebuild(self, rebuilding: Rebuilding, files: TabletFiles, options: ReplayOptions) -> Replay | None:
        result = None

        def show(replayed: Replay) -> None:
            nonlocal result
            result = self._or_log_alone(replayed, files, options)
            self._print_report(result)

        try:
            notes = rebuilding.one(files, self.blocks, options, show).notes
        except CorruptionError as error:
            self.has_refused, notes = True, (f"not rebuilt: {error}",)
        for note in notes:
            self._say(f"  {note}", err=self.err or self.report_form == "json")
        if result is not None and self.keeps_rows:      # with the latest columns, as without --rebuild
            return Replay(self._replay(files, options).tablet, result.report)
        return result and Replay(None, result.report)

    def show_step(self, progress: RebuildProgress) -> None:
        if self._line is not None:
            self._line.show_step(progress.step, progress.done, progress.total)

    def _print_report(self, result: Replay) -> None:
        report = result.report
        self._say(json.dumps(report.to_json()) if self.report_form == "json" else report.to_text(), err=self.err)

    def _say(self, text: str, *, err: bool) -> None:
        if self._line is not None:
            self._line.close()
        click.echo(text, err=err)


def _blocks(fs_data_dirs: str, tablets: list[TabletFiles]) -> BlockManager | None:
    """Open the specified data directories, or else those in DIR, whose errors must not prevent reading the logs."""
    if fs_data_dirs:
        return open_block_manager([root for root in fs_data_dirs.split(",") if root], read_only=True)
    roots = data_roots_in(tablets)
    if not roots:
        return None
    try:
        return open_block_manager(roots, read_only=True)
    except KuduStorageError as error:
        click.echo(f"the data directories cannot be read: {error}", err=True)
        return None


def _with_problems_of(whole: Replay, log: Replay) -> Replay:
    """Return the log-only replay of a replica with unreadable flushed rows, including the problems of those rows."""
    known = {str(problem) for problem in log.report.problems}
    log.report.problems[:0] = [replace(problem,
                                       advice="only the rows that the WAL determines are shown; another replica has "
                                              "all rows")
                               for problem in whole.report.problems if str(problem) not in known]
    return log


def _one_table(tablets: list[TabletFiles]) -> None:
    """Raise InvalidArgument unless all tablets are of one table, because their rows go into one file."""
    tables: dict[str, str] = {}
    for files in tablets:
        if files.superblock_path is None:
            continue
        try:
            superblock = read_superblock(files.superblock_path)
        except KuduStorageError:
            continue
        tables[superblock.table_id] = superblock.table_name
    if len(tables) > 1:
        raise InvalidArgument(f"these are tablets of {len(tables)} tables: {', '.join(sorted(tables.values()))}",
                              advice="name one TABLET, so that the rows of one table go into one file")


def _write(results: list[Replay], rows: RowFile) -> None:
    tablets = [r.tablet for r in results if r.tablet is not None]
    if not tablets:
        return
    schema, blocks = merged_scan(tablets)
    rows.write(blocks, schema)
    lacking = [r.report.tablet_id for r in results if any(p.kind == "flushed_rowsets" for p in r.report.problems)]
    if lacking:
        click.echo(f"{rows.path or 'standard output'} lacks flushed rows of {', '.join(lacking)}: --fs_data_dirs names "
                   "the directories that have them", err=True)
