"""`kudu-storage fs ...`: commands for a server's file system. The work is in kudu_storage.fs.

`format`, `erase`, `update_dirs`, `rotate_key` and `check --repair` write. All others are read-only, and work beside a
running server. Exit codes: 0 for success, 1 if a fatal problem was found, 2 for usage errors.
"""
import os
import sys
from pathlib import Path
from typing import Any
lazy import json

import click

from kudu_storage.cli.flags import FlagCommand, FlagGroup
from kudu_storage.cli.keys import given_provider, new_server_key, provider_options, take_provider, warn_if_default
from kudu_storage.cli.roots import find_roots, with_roots
from kudu_storage.cli.table import FORMATS
from kudu_storage.cli.unsafe import announce, with_dry_run
from kudu_storage.fs.files.presence import is_dir
lazy from kudu_storage.cli.block_lists import ListFilter, list_rows, parse_fields
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.cli.table import table_text
lazy from kudu_storage.common.protos.text import debug_string
lazy from kudu_storage.embedded.shared.status import ask_owner, status_lines
lazy from kudu_storage.errors import KuduStorageError, NoSuchBlock
lazy from kudu_storage.fs import Disk, erasure
lazy from kudu_storage.fs.blocks import BlockManager, open_block_manager
lazy from kudu_storage.fs.extension import add_data_directories, leave_lost_directories, plan_update
lazy from kudu_storage.fs.file_system import all_roots, check_file_system, format_file_system, server_instance
lazy from kudu_storage.fs.files.key_providers import DefaultProvider
lazy from kudu_storage.fs.files.layout import WALS
lazy from kudu_storage.fs.tenancy import open_tenant
lazy from kudu_storage.recovery.rebuilds.flush_evidence import outdated_superblocks
lazy from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
lazy from kudu_storage.tablet.cfile.dump import header_and_footer, value_texts
lazy from kudu_storage.tablet.replica import key_rotation as rotation
lazy from kudu_storage.wal.log_directory import LogDirectory
lazy from kudu_storage.wal.shared.participants import status_of

_CHUNK_BYTES = 1 << 20
_OWNER_TIMEOUT_S = 2.0


@click.group("fs", cls=FlagGroup)
def fs() -> None:
    """Format, check and inspect a server's file system (its WAL, data and metadata directories)."""


@fs.command("format")
@with_roots
@click.option("--uuid", help="UUID to give the server. Default: a newly generated UUID.")
@click.option("--block_manager", "--block-manager", type=click.Choice(["log", "file"]), default="log",
              show_default=True, help="Block manager that stores the data blocks.")
def format_(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, uuid: str | None,
            block_manager: str) -> None:
    """Format a new file system in empty directories. Missing directories are created."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True, unlock=False)
    format_file_system(roots, uuid=uuid, block_manager=block_manager, key=new_server_key())


@fs.command("erase")
@with_roots
@click.option("--force", is_flag=True, help="Proceed even if a tablet may have no other replica.")
@with_dry_run
def erase_(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, force: bool,
           dry_run: bool) -> None:
    """Delete all files of a stopped server whose directories are partly lost or corrupt.

    The server then starts with a new UUID, and its replicas are re-replicated. First check with `cluster doctor` that
    all tablets have a majority without it. If the command is interrupted, run it again.
    """
    if directory is not None:       # It could be only one of a running server's directories.
        raise click.UsageError("give the server's --fs_wal_dir, --fs_data_dirs and --fs_metadata_dir instead of DIR")
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True, unlock=False)
    with erasure.locked_for_erasure(roots):
        # A running server may have locked other data directories than these.
        for log in filter(is_dir, roots.wal_root.glob(f"{WALS}/*")):
            LogDirectory(str(log), True, Disk()).close()
        erasure.check_erasable(roots, force=force)
        if announce("Deleting all replicas of the server. Rows that no other server has are lost.", dry_run=dry_run):
            erasure.erase(roots, Disk())


@fs.command("rotate_key")
@with_roots
@provider_options("new_", "new cluster")
@click.option("--force", is_flag=True,
              help="Proceed even if some data directories or logs are absent. Their files become unreadable.")
def rotate_key(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, force: bool,
               **new_key: Any) -> None:
    """Replace the server key of a stopped server, or of an embedded log, tablet or replica.

    With the --new_* options, another cluster key or provider protects it from then on. If the command is interrupted,
    run it again: the directories may not open until it has finished.
    """
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True, unlock=False)
    new = take_provider(new_key, "new_") or given_provider()
    if new is None or isinstance(new, DefaultProvider):     # The directories may keep it without naming it.
        new = DefaultProvider()
    file_count = rotation.rotate_key(roots, given_provider(), new, force=force)
    warn_if_default(new)
    click.echo(f"replaced the server key of {file_count} files")


@fs.command("update_dirs")
@with_roots
@click.option("--force", is_flag=True,
              help="Proceed even if tablets use a directory that is omitted or empty. Tablets with blocks in that "
                   "directory will fail.")
@with_dry_run
def update_dirs(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, force: bool,
                dry_run: bool) -> None:
    """Add, remove or replace data directories. Stop the server first, and list every directory that it should use."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    new, endangered = plan_update(roots, force=force)
    sentences = [f"Adding {root}." for root in new if dry_run] + [
        f"Tablet {tablet} uses a directory that is lost. If it has blocks there, its replica fails, and rows that no "
        "other replica has are lost." for tablet in endangered]
    if not announce(*sentences, dry_run=dry_run):
        return
    for root in add_data_directories(roots, force=force):
        click.echo(f"added {root}")
    with open_tenant(roots) as tenant:
        leave_lost_directories(roots, tenant)


@fs.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False))
@click.option("--format", "form", type=click.Choice(["text", "json"]), default="text", show_default=True,
              help="Output format.")
def owner(directory: str, form: str) -> None:
    """Show the processes that have a tablet or a log open with shared=True, and what they may be waiting for.

    Exits with 1 if a tablet's owner does not respond within two seconds, or if a stopped process holds a log's lock.
    """
    if (log := status_of(directory)).processes:
        click.echo(json.dumps(log.to_json(), indent=2) if form == "json" else "\n".join(log.lines()))
        sys.exit(1 if log.is_held_up else 0)
    status = ask_owner(directory, _OWNER_TIMEOUT_S)
    click.echo(json.dumps(status._asdict(), indent=2) if form == "json" else "\n".join(status_lines(directory, status)))
    sys.exit(1 if status.is_shared and not status.is_responding else 0)


@fs.command()
@with_roots
@click.option("--repair", is_flag=True, help="Remove orphaned blocks and leftovers of crashes. Stop the server first.")
@click.option("--force", is_flag=True,
              help="With --repair, repair even if the metadata directory may be stale or the wrong one, or if tablets "
                   "have missing blocks.")
@click.option("--block_manager", "--block-manager", default="", metavar="KIND",
              help="Ignored; accepted for compatibility with the kudu tool. The block manager is detected.")
def check(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, repair: bool, force: bool,
          block_manager: str) -> None:
    """Check for missing, orphaned and malformed blocks, and for leftovers of crashes.

    Like Kudu's tool, it reads neither the contents of blocks nor logs and consensus metadata. --repair also rewrites
    corrupt records that no tablet needs. It deletes nothing if it finds a log without a superblock, an unreadable or
    outdated superblock, missing blocks, an unreadable data file, or another root that may need the blocks.
    """
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=repair)
    report = check_file_system(roots, repair=repair, force=force, doubts_of_logs=outdated_superblocks)
    ByteExactOutput().write(report.text())
    if report.doubts and not force:
        click.echo(f"{len(report.orphaned or ())} blocks that no tablet in {report.metadata_dir} needs, and corrupt "
                   f"records of {len(report.broken())} containers, "
                   f"{'were kept' if repair else 'would be kept by --repair'}: {'; '.join(report.doubts)}. Specify the "
                   "newest metadata directory with --fs_metadata_dir; --repair --force removes them anyway, and a "
                   "tablet that needs them loses rows",
                   err=True)
    report.raise_if_fatal()
    if repair and report.doubts and not force:
        sys.exit(1)


@fs.command("list")
@with_roots
@click.option("--columns", default="tablet-id, rowset-id, block-id, block-kind", show_default=True,
              help="Comma-separated fields to print: table, table-id, tablet-id, partition, rowset-id, block-id, "
                   "block-kind, column, column-id.")
@click.option("--table_name", "--table-name", default="", help="List only the table with this name.")
@click.option("--table_id", "--table-id", default="", help="List only the table with this ID.")
@click.option("--tablet_id", "--tablet-id", default="", help="List only the tablet with this ID.")
@click.option("--rowset_id", "--rowset-id", type=int, default=-1, help="List only the rowset with this ID.")
@click.option("--column_id", "--column-id", type=int, default=-1, help="List only blocks of the column with this ID.")
@click.option("--block_id", "--block-id", type=int, default=0, help="List only the block with this ID.")
@click.option("--format", "form", type=click.Choice(FORMATS), default="pretty", show_default=True,
              help="Output format.")
@click.option("--block_manager", "--block-manager", default="", metavar="KIND",
              help="Ignored; accepted for compatibility with the kudu tool. The block manager is detected.")
def list_(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, columns: str,
          table_name: str, table_id: str, tablet_id: str, rowset_id: int, column_id: int, block_id: int, form: str,
          block_manager: str) -> None:
    """List tablets, rowsets and blocks."""
    fields = parse_fields(columns)
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    troubles: list[KuduStorageError] = []
    wanted = ListFilter(table_name, table_id, tablet_id, rowset_id, column_id, block_id)
    rows = list_rows(roots, fields, wanted, troubles)
    ByteExactOutput().write(table_text(fields, rows, form))
    for error in troubles:
        click.echo(f"{type(error).__name__}: {error}", err=True)
    sys.exit(1 if troubles else 0)


@fs.command("locate_block")
@click.argument("block_ids", metavar="BLOCK[,BLOCK...]")
@with_roots
@click.option("--format", "form", type=click.Choice(FORMATS), default="pretty", show_default=True,
              help="Output format.")
def locate_block(block_ids: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
                 form: str) -> None:
    """Print the path of the file that holds each block."""
    wanted = [text for text in block_ids.split(",") if text]
    if not wanted:
        raise click.UsageError("at least one block id is required")
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        rows = [(text, _path_of(blocks, text)) for text in wanted]
    ByteExactOutput().write(table_text(("block id", "path"), rows, form))


def _path_of(blocks: BlockManager, block_id: str) -> str:
    if not block_id.isdecimal() or len(block_id) > 20 or int(block_id) >= 2**64:
        return "not an integer"
    try:
        with blocks.open_block(int(block_id)) as block:
            return block.path
    except NoSuchBlock:
        return "not found"


# -- dump --------------------------------------------------------------------------------------------------------------
@fs.group("dump")
def dump() -> None:
    """Print parts of a file system."""


@dump.command("uuid")
@with_roots
def dump_uuid(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str) -> None:
    """Print the server's UUID."""
    click.echo(server_instance(find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, unlock=False)).uuid)


@dump.command("tree")
@with_roots
def dump_tree(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str) -> None:
    """Print the directories and files under all file system roots, sorted."""
    out = ByteExactOutput()
    for root in all_roots(find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir, unlock=False)):
        out.write(f"File-System Root: {root}\n")
        _print_tree(out, "|-", root)


def _print_tree(out: Any, prefix: str, directory: Path) -> None:
    for name in sorted(os.listdir(directory)):
        if is_dir(directory / name):
            out.write(f"{prefix}{name}/\n")
            _print_tree(out, prefix + "---", directory / name)
        else:
            out.write(f"{prefix}{name}\n")


@dump.command("cfile", cls=FlagCommand)
@click.argument("block_id", type=click.IntRange(min=0, max=2**64 - 1))
@with_roots
@click.option("--print_meta/--noprint_meta", "--print-meta/--no-print-meta", default=True, show_default=True,
              help="Print the CFile's header and footer.")
@click.option("--print_rows/--noprint_rows", "--print-rows/--no-print-rows", default=True, show_default=True,
              help="Print the CFile's values.")
@click.option("--block_manager", "--block-manager", default="", metavar="KIND",
              help="Ignored; accepted for compatibility with the kudu tool. The block manager is detected.")
def dump_cfile(block_id: int, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
               print_meta: bool, print_rows: bool, block_manager: str) -> None:
    """Print the header, footer and values of a CFile (column file)."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    out = ByteExactOutput()
    with open_block_manager(roots.data_roots, read_only=True) as manager, manager.open_block(block_id) as block:
        reader = open_column_file(BlockSource.of(block))
        if print_meta:
            header, footer = header_and_footer(block.read, block.length)
            out.write(f"Header:\n{debug_string(header)}\nFooter:\n{debug_string(footer)}\n")
        for text in value_texts(reader) if print_rows else ():
            out.write(text + "\n")


@dump.command("block")
@click.argument("block_id", type=click.IntRange(min=0, max=2**64 - 1))
@with_roots
@click.option("--block_manager", "--block-manager", default="", metavar="KIND",
              help="Ignored; accepted for compatibility with the kudu tool. The block manager is detected.")
def dump_block(block_id: int, directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
               block_manager: str) -> None:
    """Write the raw bytes of a block to standard output."""
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    with open_block_manager(roots.data_roots, read_only=True) as manager, manager.open_block(block_id) as block:
        sys.stdout.flush()
        for offset in range(0, block.length, _CHUNK_BYTES):
            sys.stdout.buffer.write(block.read(offset, min(_CHUNK_BYTES, block.length - offset)))
        sys.stdout.buffer.flush()
