"""`kudu-storage local_replica ...`: commands that inspect the replicas of a stopped server.

Directories are given by the real tool's flags, or by one DIR after the other arguments. The commands in this file only
read. Exit codes: 0 for success, 1 if a problem was found, 2 for usage errors.
"""
import sys
from pathlib import Path
lazy import contextlib
lazy import json
lazy import time
lazy from itertools import islice

import click

from kudu_storage.cli.file_rows import read_options, show_reading, with_read_options
from kudu_storage.cli.flags import FlagCommand, FlagGroup
from kudu_storage.cli.hybrid_time import HybridTime
from kudu_storage.cli.local_replica.cmeta import cmeta
from kudu_storage.cli.local_replica.compare import compare
from kudu_storage.cli.local_replica.copy import copy_from_local, copy_from_remote
from kudu_storage.cli.local_replica.delete import delete
from kudu_storage.cli.roots import MISSING_FILE_ADVICE, find_roots, with_history_age, with_roots
from kudu_storage.cli.row_files import row_file, with_csv_options, with_strings_as_binary
from kudu_storage.cli.table import FORMATS
lazy from kudu_storage.cli.block_lists import SIZE_HEADERS, block_ids_text, size_rows
lazy from kudu_storage.cli.local_replica.replica_info import info_json, info_lines
lazy from kudu_storage.cli.local_replica.rowset_dump import key_lines, row_lines
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.cli.table import table_text
lazy from kudu_storage.common.protos.text import debug_string
lazy from kudu_storage.errors import InvalidArgument, KuduStorageError, NotFound
lazy from kudu_storage.fs.blocks import BlockManager, open_block_manager
lazy from kudu_storage.fs.files.layout import TabletFiles
lazy from kudu_storage.fs.files.presence import is_dir
lazy from kudu_storage.fs.superblock import Superblock, read_superblock
lazy from kudu_storage.replay.replica_info import replica_info
lazy from kudu_storage.schema.cell_text import schema_text
lazy from kudu_storage.tablet.backends.which_tablet import choose
lazy from kudu_storage.tablet.bootstrap.log_replay import ReplayOptions, replay_files
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
lazy from kudu_storage.wal.tools.log_dump import dump_log


@click.group("local_replica", cls=FlagGroup)
def local_replica() -> None:
    """Inspect, copy and repair the tablet replicas in a stopped server's directories."""


@local_replica.command("list")
@with_roots
@click.option("--list_detail", "--list-detail", is_flag=True, help="Also print each tablet's metadata.")
def list_replicas(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
                  list_detail: bool) -> None:
    """Print the IDs of the tablet replicas, sorted."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    failed = False
    for files in roots.tablets():
        click.echo(f"Tablet: {files.tablet_id}" if list_detail else files.tablet_id)
        if files.superblock_path is None:
            click.echo(f"{files.tablet_id}: there is no tablet-meta file; the kudu tool would not list this replica",
                       err=True)
        elif list_detail:
            failed |= not _try_meta(files)
    sys.exit(1 if failed else 0)


def _try_meta(files: TabletFiles) -> bool:
    """Print one tablet's metadata; what is wrong with it must not hide the others."""
    try:
        _print_meta(files, "  ")
    except KuduStorageError as error:
        click.echo(f"{type(error).__name__}: {error}", err=True)
        return False
    return True


def _print_meta(files: TabletFiles, indent: str) -> None:
    found = _superblock_of(files)
    ByteExactOutput().write(
        f"{indent}Partition: {found.partition_schema.describe(found.partition)}\n"
        f"{indent}Table name: {found.table_name} Table id: {found.table_id}\n"
        f"{indent}Schema (version={found.schema_version}): {schema_text(found.schema)}\n"
        f"Superblock:\n{debug_string(found.message)}\n")


@local_replica.command("info")
@click.argument("tablet")
@with_roots
@click.option("--format", "form", type=click.Choice(["text", "json"]), default="text", show_default=True,
              help="Output format.")
def info(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
         form: str) -> None:
    """Print a TABLET's rowset layout, its log anchors, and the maintenance operations that would run."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    files = roots.tablet(tablet)
    with contextlib.ExitStack() as stack:
        blocks: BlockManager | None = None
        with contextlib.suppress(NotFound):         # a log alone tells something too
            blocks = open_block_manager(roots.data_roots, read_only=True)
            stack.callback(blocks.close)
        found = replica_info(files, blocks, now=time.time())
    out = ByteExactOutput()
    if form == "json":
        out.write(json.dumps(info_json(found)) + "\n")
    else:
        out.write("".join(f"{line}\n" for line in info_lines(found)))
    sys.exit(1 if found.problems else 0)


@local_replica.group()
def dump() -> None:
    """Print the contents of a replica's files in the format of the kudu tool."""


@dump.command()
@click.argument("tablet")
@with_roots
def meta(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str) -> None:
    """Print the partition, schema and superblock of a TABLET."""
    _print_meta(find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir).tablet(tablet), "")


@dump.command()
@click.argument("tablet")
@with_roots
@click.option("--print_entries", "--print-entries", default="decoded", show_default=True,
              help="How to print entries, as in the kudu tool: true|decoded, false|no, pb or id.")
@click.option("--print_meta/--noprint_meta", "--print-meta/--no-print-meta", default=True, show_default=True,
              help="Print each segment's header and footer.")
@click.option("--truncate_data", "--truncate-data", type=click.IntRange(min=0), default=100, show_default=True,
              help="Truncate data fields to this many bytes; 0 disables truncation.")
def wals(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
         print_entries: str, print_meta: bool, truncate_data: int) -> None:
    """Print all WAL segments of a TABLET, in order."""
    files = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir).tablet(tablet)
    path = files.wal_dir
    if files.recovery_dir is not None:
        other = "it is printed instead" if not is_dir(path) else "to print it too, use `wal dump` on its segments"
        click.echo(f"{files.recovery_dir}: this recovery directory holds the old WAL of an unfinished bootstrap; "
                   f"{other}",
                   err=True)
        path = path if is_dir(path) else files.recovery_dir
    problems = dump_log(path, sys.stdout, print_entries=print_entries, print_meta=print_meta,
                        truncate_data=truncate_data)
    for problem in problems:
        click.echo(str(problem), err=True)
    sys.exit(1 if problems else 0)


@dump.command("block_ids")
@click.argument("tablet")
@with_roots
def block_ids(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str) -> None:
    """Print the IDs of all data and delta blocks of a TABLET."""
    files = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir).tablet(tablet)
    ByteExactOutput().write(block_ids_text(_superblock_of(files)))


@dump.command("data_dirs")
@click.argument("tablet")
@with_roots
def data_dirs(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str) -> None:
    """Print the data directories in which a TABLET stores its blocks."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    group = _superblock_of(roots.tablet(tablet)).message.data_dir_group.uuids
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        paths = sorted(str(blocks.directories.by_uuid(uuid.decode("latin-1")).path) for uuid in group)
    ByteExactOutput().write("".join(f"{path}\n" for path in paths))


@dump.command("rowset", cls=FlagCommand)
@click.argument("tablet")
@with_roots
@click.option("--dump_metadata/--nodump_metadata", "--dump-metadata/--no-dump-metadata", default=True,
              show_default=True, help="Print each rowset's metadata first.")
@click.option("--dump_all_columns/--nodump_all_columns", "--dump-all-columns/--no-dump-all-columns", default=True,
              show_default=True, help="Print all columns and deltas of each row, rather than only its key.")
@click.option("--dump_primary_key_bounds_only", "--dump-primary-key-bounds-only", is_flag=True,
              help="With --dump_all_columns=false, print only the first and the last key.")
@click.option("--use_readable_format", "--use-readable-format", is_flag=True,
              help="With --dump_all_columns=false, print keys as text instead of encoded bytes.")
@click.option("--nrows", type=int, default=-1, show_default=True,
              help="Maximum number of rows to print; a negative number prints all rows.")
@click.option("--rowset_index", "--rowset-index", type=int, default=-1, help="Print only the rowset with this ID.")
def rowset(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
           dump_metadata: bool, dump_all_columns: bool, dump_primary_key_bounds_only: bool, use_readable_format: bool,
           nrows: int, rowset_index: int) -> None:
    """Print the flushed rowsets of a TABLET: base cells of each row with its UNDO and REDO deltas."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    superblock = _superblock_of(roots.tablet(tablet))
    out = ByteExactOutput()
    if not superblock.message.rowsets:
        out.write(f"No rowsets found on disk for tablet {tablet}\n")
        return
    chosen = [r for r in superblock.message.rowsets if rowset_index in (-1, r.id)]
    if not chosen:
        raise InvalidArgument(f"no rowset {rowset_index} in tablet {tablet}",
                              advice="one of " + ", ".join(str(r.id) for r in superblock.rowsets))
    left = sys.maxsize if nrows < 0 else nrows
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        for message in chosen:
            if rowset_index == -1:
                out.write(f"\nDumping rowset {message.id}\n{'-' * 70}\n")
            if dump_metadata:
                out.write(f"  RowSet metadata: {debug_string(message)}\n\n")
            if left <= 0:
                continue
            opened = DiskRowSet.open(message, blocks, superblock.schema)
            lines = row_lines(opened, superblock.schema) if dump_all_columns else \
                key_lines(opened, superblock.schema, readable=use_readable_format,
                          bounds_only=dump_primary_key_bounds_only)
            # The real tool prints both bounds or none.
            for line in islice(lines, 2 if dump_primary_key_bounds_only and not dump_all_columns else left):
                out.write(line + "\n")
                left -= 1


@local_replica.command("export", cls=FlagCommand)
@click.argument("tablet")
@with_roots
@click.option("--format", "form", type=click.Choice(["parquet", "arrow", "csv", "jsonl"]),
              help="Output format. Default: inferred from the --out file name, otherwise csv.")
@click.option("--out", type=click.Path(path_type=Path), help="Write to this file instead of standard output.")
@with_csv_options
@with_strings_as_binary
@click.option("--at", type=HybridTime(), metavar="TIMESTAMP", help="Apply only operations before this hybrid time.")
@with_history_age
@click.option("--columns", default="", metavar="NAMES", help="Comma-separated columns to export. Default: all columns.")
def export(tablet: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
           form: str | None, out: Path | None, csv_raw: bool, csv_bom: bool, at: int | None,
           history_seconds: int | None, columns: str, strings_as_binary: bool) -> None:
    """Export the rows of a TABLET, from its rowsets and its WAL, in primary key order.

    If a problem is found, nothing is written unless the rows up to that point are intact; see `kudu-storage replay`.
    """
    rows = row_file(out, form, "csv", csv_raw=csv_raw, csv_bom=csv_bom, strings_as_binary=strings_as_binary)
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        result = replay_files(roots.tablet(tablet), at=at, blocks=blocks, history_seconds=history_seconds)
        for problem in result.report.problems:
            click.echo(f"problem: {problem}", err=True)
        if not result.report.problems and (doubt := ReplayOptions().doubt_about(result.report)):
            raise doubt
        for note in filter(None, [result.report.time_note(), *result.report.notes()]):
            click.echo(note, err=True)
        if result.tablet is not None:
            names = [name for name in columns.split(",") if name] or None
            schema = result.tablet.schema if names is None else result.tablet.schema.project(names)
            rows.write(result.tablet.scan(names), schema)
            click.echo(f"{result.report.rows} rows, checksum {result.report.checksum}", err=True)
    sys.exit(1 if result.report.problems else 0)


@local_replica.command("check_rows", cls=FlagCommand)
@click.argument("file", type=click.Path(path_type=Path))
@with_roots
@click.option("--tablet", metavar="ID", help="ID of the tablet, if the directory holds several.")
@with_read_options
@click.option("--errors", type=click.IntRange(min=0), default=10, show_default=True,
              help="Number of unreadable rows to skip before stopping.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
def check_rows(file: Path, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
               tablet: str | None, format: str | None, errors: int, quiet: bool, **how: object) -> None:
    """Show how a FILE of rows would be parsed for a tablet's schema, and which rows are invalid. Writes nothing."""
    options = read_options(how, errors_max=errors)
    files = choose(find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir), tablet, None)
    sys.exit(0 if show_reading(file, _superblock_of(files).schema, format, options, quiet=quiet) else 1)


def _superblock_of(files: TabletFiles) -> Superblock:
    if files.superblock_path is None:
        raise NotFound(f"tablet {files.tablet_id} has no tablet-meta file", path=str(files.wal_dir),
                       advice=MISSING_FILE_ADVICE)
    return read_superblock(files.superblock_path)


@click.command("data_size")
@click.argument("tablet_id_pattern")
@with_roots
@click.option("--format", "form", type=click.Choice(FORMATS), default="pretty", show_default=True,
              help="Output format.")
def data_size(tablet_id_pattern: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
              form: str) -> None:
    """Summarize the on-disk size of the replicas whose IDs match a pattern (* and ? are wildcards)."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    with open_block_manager(roots.data_roots, read_only=True) as manager:
        rows = size_rows(roots, tablet_id_pattern, manager.live_blocks())
    ByteExactOutput().write(table_text(SIZE_HEADERS, rows, form))


# The real tool has it in the first place; beside the other summaries people look for it in the second.
local_replica.add_command(data_size)
dump.add_command(data_size)
for added in (cmeta, compare, copy_from_local, copy_from_remote, delete):
    local_replica.add_command(added)
