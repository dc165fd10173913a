"""`kudu-storage wal ...`: commands that inspect write-ahead log segments. The work is in kudu_storage.wal.

Exit codes: 0 for success, 1 if a problem was found, 2 for usage errors. Only `repair` and `reset_archive` write.
Each command prints what it can read, and names the rest on standard error; the problems are the output of `verify`.
"""
import contextlib
import json
import os
import sys
import time
from pathlib import Path
from typing import NoReturn
lazy from collections.abc import Iterator, Sequence

import click
from click.core import ParameterSource

from kudu_storage.cli.flags import FlagGroup
from kudu_storage.cli.hybrid_time import time_bound
from kudu_storage.cli.keys import require_log_key, with_file_keys, with_old_keys
from kudu_storage.cli.row_files import row_file, with_csv_options, with_strings_as_binary
from kudu_storage.cli.units import FractionalSeconds
lazy from kudu_storage._native.wal import parse_batch
lazy from kudu_storage.fs import Disk
lazy from kudu_storage.fs.files import kinds
lazy from kudu_storage.fs.files.layout import WALS
lazy from kudu_storage.fs.files.presence import is_dir
lazy from kudu_storage.fs.object_stores.paths import address_prefix
lazy from kudu_storage.keys import read_key_file, readable_with
lazy from kudu_storage.recovery.rebuilds import flush_evidence
lazy from kudu_storage.recovery.repairing import StoredBackups
lazy from kudu_storage.wal.archive.history.download import downloaded
lazy from kudu_storage.wal.archive_record import forget_archive, read_record
lazy from kudu_storage.wal.missing_log import is_log, no_log
lazy from kudu_storage.wal.report import Problem, SegmentReport
lazy from kudu_storage.wal.segment_check import Batches
lazy from kudu_storage.wal.tools.dump import dump_segment
lazy from kudu_storage.wal.tools.export import export as run_export
lazy from kudu_storage.wal.tools.grep import grep as run_grep
lazy from kudu_storage.wal.tools.offline_log import OfflineLog
lazy from kudu_storage.wal.tools.repair import repair as run_repair
lazy from kudu_storage.wal.tools.stat import stat as run_stat
lazy from kudu_storage.wal.tools.tail import tail as run_tail
lazy from kudu_storage.wal.tools.verify import verify as run_verify
lazy from kudu_storage.wal.way_out import way_out


class _LogPath(click.Path):
    """A log directory or one segment. Any other path is rejected with a message on what it is, and where a log is."""

    def __init__(self, *, to_come: bool = False, file_okay: bool = True, dir_okay: bool = True) -> None:
        """`to_come` accepts an empty directory, because its log may be about to be created."""
        super().__init__(file_okay=file_okay, dir_okay=dir_okay)
        self._to_come = to_come

    def convert(self, value: str | os.PathLike[str], param: click.Parameter | None,
                ctx: click.Context | None) -> str:
        try:
            found = is_log(value) or (self._to_come and not os.listdir(value)) if os.path.isdir(value) \
                else os.path.exists(value)
        except OSError as error:
            self.fail(f"{os.fsdecode(value)}: the directory cannot be read: {error.strerror}", param, ctx)
        if not found:
            self.fail(str(no_log(value)), param, ctx)
        if not self.dir_okay and os.path.isdir(value):
            self.fail(f"{os.fsdecode(value)} is a log directory; try: a file in it, such as wal-000000001", param, ctx)
        return str(super().convert(value, param, ctx))


class _LogPathOrUrl(_LogPath):
    def convert(self, value: str | os.PathLike[str], param: click.Parameter | None,
                ctx: click.Context | None) -> str:
        return os.fspath(value) if _is_url(os.fspath(value)) else super().convert(value, param, ctx)


def _is_url(path: str) -> bool:
    return address_prefix(path) is not None and not os.path.exists(path)


_EXISTING = _LogPath()
_DIRECTORY = _LogPath(file_okay=False)
_FILE = _LogPath(dir_okay=False)
_REPORT = click.option("--report", type=click.Choice(["text", "json"]), default="text", show_default=True,
                       help="Format of the report on standard output.")


def _finish(problems: Sequence[Problem], warnings: Sequence[str] = (), *, is_ok: bool = True) -> NoReturn:
    """Name what the command could not read, and exit."""
    sys.stdout.flush()
    for line in (*(f"warning: {warning}" for warning in warnings), *map(str, problems)):
        click.echo(line, err=True)
    sys.exit(0 if is_ok and not problems else 1)


@click.group(cls=FlagGroup)
def wal() -> None:
    """Inspect write-ahead log (WAL) segments. DIR is the directory that holds one tablet's segments."""


@wal.command()
@click.argument("path", type=_FILE)
@click.option("--print_entries", "--print-entries", default="decoded", show_default=True,
              help="How to print entries, as in the kudu tool: true|decoded, false|no, pb or id.")
@click.option("--print_meta/--noprint_meta", "--print-meta/--no-print-meta", default=True, show_default=True,
              help="Print the segment's header and footer.")
@click.option("--truncate_data", "--truncate-data", type=click.IntRange(min=0), default=100, show_default=True,
              help="Truncate data fields to this many bytes; 0 disables truncation.")
@with_file_keys
def dump(path: str, print_entries: str, print_meta: bool, truncate_data: int) -> None:
    """Print one segment FILE in the format of the kudu tool."""
    dump_segment(path, sys.stdout, print_entries=print_entries, print_meta=print_meta,
                 truncate_data=truncate_data)
    # Kudu's tool ends quietly at a cut, and does not look at indexes.
    with OfflineLog(path) as log:
        list(log.check())
        _finish(log.problems, log.warnings)


@wal.command()
@click.argument("path", type=_EXISTING)
@_REPORT
@with_file_keys
def verify(path: str, report: str) -> None:
    """Read a log directory or one segment to the end and report all corruption.

    It cannot see a changed schema in a segment's header, which has no checksum. A bad file beside the segments is only
    a warning, since the log still opens.
    """
    require_log_key(path)
    result = run_verify(path, None if report == "json" else lambda segment: click.echo(segment_line(segment)))
    if report == "json":
        click.echo(json.dumps(result.to_json()))
    else:
        for problem in result.problems:
            click.echo(str(problem))
        entries = sum(s.entries for s in result.segments)
        click.echo(f"{len(result.segments)} segments, {entries} entries, {len(result.problems)} problems")
    if not result.ok and os.path.exists(kinds.LOCK.path(path)):
        click.echo(f"try: {way_out(path)}", err=True)
    _finish((), result.warnings, is_ok=result.ok)


def segment_line(segment: SegmentReport) -> str:
    """Describe a segment in one line."""
    name = "wal-?" if segment.sequence is None else f"wal-{segment.sequence:09d}"
    span = "" if segment.min_index is None else f", operations {segment.min_index} to {segment.max_index}"
    text = (f"{name}  {segment.status:<10} {segment.entries} entries ({segment.replicates} REPLICATE, "
            f"{segment.commits} COMMIT){span}, {segment.bytes} bytes, {segment.codec or 'codec unknown'}, "
            f"{'closed' if segment.footer else 'no footer'}, {segment.seconds:.3f} s")
    return f"{text}: {segment.detail}" if segment.detail else text


@wal.command()
@click.argument("path", type=_EXISTING)
@_REPORT
@with_file_keys
def stat(path: str, report: str) -> None:
    """Print statistics of a log directory or one segment: sizes, entry types, compression, rate and consumers' lag."""
    require_log_key(path)
    result = run_stat(path)
    click.echo(json.dumps(result.to_json()) if report == "json" else "\n".join(result.lines()))
    _finish(result.problems)


@wal.command()
@click.argument("path", type=_LogPathOrUrl())
@click.option("--op-type", "--op_type", help="Match only this operation type, such as WRITE or CHANGE_CONFIG_OP.")
@click.option("--index", "index_range", metavar="FIRST[-LAST]",
              help="Match only this log index, or this inclusive range of indexes.")
@click.option("--term", type=click.IntRange(min=0), help="Match only operations of this Raft term.")
@click.option("--since", metavar="TIME", callback=time_bound,
              help="Match operations at or after this hybrid time or ISO 8601 time (UTC unless it has a zone).")
@click.option("--until", metavar="TIME", callback=time_bound,
              help="Match operations before this hybrid time or ISO 8601 time (UTC unless it has a zone).")
@click.option("--key", "key", metavar="VALUE", multiple=True,
              help="Match only writes to the row with this primary key. Repeat for each key column, in order.")
@click.option("--limit", type=click.IntRange(min=1), help="Stop after this many matches.")
@with_old_keys
@with_file_keys
def grep(path: str, op_type: str | None, index_range: str | None, term: int | None, since: int | None,
         until: int | None, key: tuple[str, ...], limit: int | None, old_keys: list[bytes]) -> None:
    """Find operations in a log directory or one segment. The exit code is 1 if none match, or if part of
    the log cannot be read.

    PATH can also be the URL of an archived log. Its segments from --since to --until are downloaded to TMPDIR.
    """
    indexes, context = parse_index_range(index_range), click.get_current_context()
    for old_key in old_keys:
        context.with_resource(readable_with(old_key))
    if _is_url(path):
        path = context.with_resource(downloaded(path, since, until))
    require_log_key(path)
    found = False
    with OfflineLog(path) as log:
        for match in run_grep(log, op_type=op_type, index=indexes, term=term, since=since, until=until,
                              key=list(key) or None, limit=limit):
            found = True
            click.echo(f"wal-{match.segment:09d}  {match}")
        _finish(log.problems, log.warnings, is_ok=found)


def parse_index_range(text: str | None) -> tuple[int | None, int | None] | None:
    """"5" is 5 to 5, "5-9" both included, "5-" and "-9" are open at one end."""
    if text is None:
        return None
    first, dash, last = text.partition("-")
    if not text.strip("-") or not all(part.isdecimal() for part in (first, last) if part):
        raise click.BadParameter(f"{text!r} is not an index or a range of indexes", param_hint="--index")
    if not dash:
        return int(first), int(first)
    return int(first) if first else None, int(last) if last else None


@wal.command()
@click.argument("path", type=_EXISTING)
@click.option("--format", "form", type=click.Choice(["jsonl", "csv", "arrow", "parquet"]), default="jsonl",
              help="Output format. Default: inferred from the --out file name, otherwise jsonl.")
@click.option("--out", type=click.Path(dir_okay=False), help="Write to this file instead of standard output.")
@with_csv_options
@with_strings_as_binary
@with_file_keys
def export(path: str, form: str, out: str | None, csv_raw: bool, csv_bom: bool, strings_as_binary: bool) -> None:
    """Export every row operation and plain entry of a log directory or one segment as a table.

    If part of the log cannot be read, the rest goes to the --out name with ".incomplete" appended.
    """
    require_log_key(path)
    given = click.get_current_context().get_parameter_source("form") is not ParameterSource.DEFAULT
    rows = row_file(None if out is None else Path(out), form if given else None, form, csv_raw=csv_raw, csv_bom=csv_bom)
    with OfflineLog(path) as log:
        done = run_export(log, rows.path or sys.stdout.buffer, rows.format, raw_text=csv_raw, byte_order_mark=csv_bom,
                          strings_as_binary=strings_as_binary)
        counts = [f"{done.row_operations} row operations"] if done.row_operations or not done.plain_entries else []
        summary = " and ".join([*counts, f"{done.plain_entries} plain entries"] if done.plain_entries else counts)
        if log.problems:
            summary += "; the export is incomplete"
        if done.incomplete_path is not None:
            summary += f", so it is in {done.incomplete_path}, and {out} was not written"
        click.echo(summary, err=True)
        _finish(log.problems, log.warnings)


@wal.command()
@click.argument("directory", metavar="DIR", type=_LogPath(file_okay=False, to_come=True))
@click.option("--from-start", is_flag=True, help="Start at the first entry of the log instead of the next new one.")
@click.option("--no-follow", is_flag=True, help="Exit at the end of the log instead of waiting for new entries.")
@click.option("--interval", type=FractionalSeconds(min=0.01), default=0.5, show_default=True,
              help="Seconds between checks for new entries.")
@with_file_keys
def tail(directory: str, from_start: bool, no_follow: bool, interval: float) -> None:
    """Print entries as they are appended: segment, entry type, OpId and operation type. Stop with Ctrl-C."""
    require_log_key(directory)
    if no_follow:
        if not is_log(directory):
            raise click.BadParameter(str(no_log(directory)), param_hint="DIR")
        with OfflineLog(directory) as log:
            _print_entries(log.batches())
            _finish(log.problems, log.warnings)
    problems: list[Problem] = []

    def report(problem: Problem) -> None:
        problems.append(problem)
        click.echo(str(problem), err=True)

    def wait() -> bool:
        time.sleep(interval)
        return True

    with contextlib.suppress(KeyboardInterrupt):
        _print_entries(run_tail(directory, wait, from_start=from_start, on_problem=report))
    sys.exit(1 if problems else 0)


def _print_entries(source: Iterator[Batches]) -> None:
    for new in source:
        for line in tail_lines(new):
            click.echo(line)


def tail_lines(new: Batches) -> Iterator[str]:
    """Yield a line for each entry."""
    for batch in new:
        for entry in parse_batch(batch):
            time_text = f"@{entry['timestamp']}" if entry["type"] == "REPLICATE" else ""
            yield f"wal-{new.sequence:09d}  {entry['type']:<9} {entry['id']}{time_text} {entry['op_type']}"


@wal.command()
@click.argument("directory", metavar="DIR", type=_DIRECTORY)
@click.option("--out", type=click.Path(file_okay=False), required=True, help="New or empty directory for the copy.")
@click.option("--from", "sources", multiple=True, metavar="SOURCE",
              help="Fill corrupt or missing entries from this repository, backup, archive, or directory of another "
                   "member. It can be repeated.")
@click.option("--from_encryption_key_file", "--from-encryption-key-file", "key_files", multiple=True, metavar="FILE",
              help="File that holds the cluster key of a source, if that is not the log's. It can be repeated.")
@click.option("--fs_data_dirs", "--fs-data-dirs", default="", metavar="DIRS",
              help="With --from, the data directories of the log's tablet, if they are not in its WAL root.")
@click.option("--fs_metadata_dir", "--fs-metadata-dir", default="", metavar="DIR",
              help="With --from, the metadata directory of the log's tablet, if it is not in its WAL root.")
@_REPORT
@with_file_keys
def repair(directory: str, out: str, sources: tuple[str, ...], key_files: tuple[str, ...], fs_data_dirs: str,
           fs_metadata_dir: str, report: str) -> None:
    """Copy the intact prefix of a log to a new directory. DIR itself is never modified.

    With --from, other copies of the log fill its gaps first, and the exit code is 0 if nothing is missing then.
    `kudu-storage repair` fixes an embedded log or tablet in place.
    """
    def flushed_until() -> int | None:
        return flush_evidence.flushed_until(directory, fs_data_dirs, fs_metadata_dir)

    if not sources and (key_files or fs_data_dirs or fs_metadata_dir):
        raise click.UsageError("--from_encryption_key_file, --fs_data_dirs and --fs_metadata_dir require --from")
    if not all(sources):
        raise click.UsageError("--from must not be empty")
    require_log_key(directory)
    with contextlib.ExitStack() as stack:
        for path in key_files:
            stack.enter_context(readable_with(read_key_file(path)))
        result = run_repair(directory, out, sources=sources, backups=StoredBackups(), flushed_until=flushed_until)
    if report == "json":
        click.echo(json.dumps(result.to_json()))
    else:
        for piece in result.pieces:
            reason = f": {piece.reason}" if piece.reason else ""
            click.echo(f"{piece.name}  {piece.action:<8}  {piece.entries} entries, {piece.bytes} bytes{reason}")
        for line in *result.filled, *result.missing:
            click.echo(str(line))
        success = "nothing is known to be missing" if sources else "nothing was left out"
        click.echo(success if result.complete else "the copy is incomplete: see above")
    _finish(() if sources else result.problems, result.notes, is_ok=result.complete)


@wal.command("reset_archive")
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
def reset_archive(directory: str) -> None:
    """Make a log, or the logs of all tablets in DIR, forget their archive.

    Each then accepts the archive that it is opened with, or none, and log GC goes on. The logs may be in use.
    """
    if is_log(directory):
        logs = [Path(directory)]
    elif is_dir(wals := Path(directory, WALS)):
        logs = sorted(filter(is_dir, wals.iterdir()))
    else:
        raise click.UsageError(str(no_log(directory)))
    for log in logs:
        record = read_record(log)
        forget_archive(str(log), Disk())
        click.echo(f"{log}: " + ("had no archive" if record is None else f"forgot the archive {record.location}"))
