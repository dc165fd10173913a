"""The commands `kudu-storage local_replica copy_from_remote` and `copy_from_local`."""
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final
lazy import asyncio

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.keys import with_keys
from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.progress import StatusLine
from kudu_storage.cli.roots import find_roots, with_root_flags
from kudu_storage.cli.tls_options import take_tls, with_tls
from kudu_storage.cli.units import Bytes
lazy from consensus.transport.addresses import join_address
lazy from kudu_servers.tablet_copy.client import CopyOptions, CopyProgress, CopyReport, copy_tablet
lazy from kudu_servers.tablet_copy.local import copy_local_tablet, plan_copies
lazy from kudu_servers.tablet_copy.throttler import Throttler
lazy from kudu_storage.common.addresses import split_host_port
lazy from kudu_storage.errors import InvalidArgument
lazy from kudu_storage.fs.file_system import all_roots, server_instance
lazy from kudu_storage.fs.offline import stopped_server
lazy from kudu_storage.tablet.replica.copy.held_files import StoppedReplica

_PORT: Final = 7050
_MIB: Final = 1 << 20


@click.command("copy_from_remote", cls=FlagCommand)
@click.argument("tablets", metavar="TABLET[,TABLET...]")
@click.argument("source", metavar="HOST[:PORT]")
@with_root_flags
@click.option("--tombstone", is_flag=True, help="Tombstone the replica if the tablet copy fails, as Kudu's tool does. "
              "By default, downloaded files are kept and the same command resumes the copy.")
@click.option("--tablet_copy_throttler_bytes_per_sec", "bytes_per_s", type=Bytes(0, 2**63 - 1), default=0,
              metavar="BYTES", help="Maximum rate of the download, in bytes per second. Default: no limit.")
@click.option("--tablet_copy_throttler_burst_factor", "burst_factor", type=click.FloatRange(0), default=1.0,
              show_default=True, metavar="NUMBER",
              help="Factor by which the download may exceed its maximum rate for 100 ms, after it has stayed below it.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_tls
def copy_from_remote(tablets: str, source: str, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str,
                     tombstone: bool, bytes_per_s: int, burst_factor: float, quiet: bool, **others: Any) -> None:
    """Copy tablets from a running server into the directories of a stopped one.

    The replica keeps the source's Raft configuration: use `cmeta rewrite_raft_config` to change it.
    """
    wanted = [tablet for tablet in tablets.split(",") if tablet]
    if not wanted:
        raise click.UsageError("at least one tablet id is required")
    tls = take_tls(others)
    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    host, port = split_host_port(source)
    address = join_address(host, port or _PORT)
    options = CopyOptions(keep=not tombstone, throttler=Throttler(bytes_per_s, burst_factor))
    for tablet in wanted:
        _run(tablet, quiet, partial(copy_tablet, tablet, address, roots, options=options, tls=tls))


def _with_prefixed_roots(command: Callable[..., Any]) -> Callable[..., Any]:
    for prefix, side in (("dst", "Destination"), ("src", "Source")):
        for name, metavar, text in (
                ("metadata_dir", "DIR", "directory with the tablet metadata. Default: the WAL directory."),
                ("data_dirs", "DIRS", "comma-separated data directories. Default: the WAL directory."),
                ("wal_dir", "DIR", "directory with the write-ahead logs.")):
            required: dict[str, Any] = {"required": True} if name == "wal_dir" else {"default": ""}
            command = click.option(f"--{prefix}_fs_{name}", metavar=metavar, help=f"{side}: {text}",
                                   **required)(command)
    return command


@click.command("copy_from_local", cls=OnlineCommand)
@click.argument("tablets", metavar="TABLET[,TABLET...]")
@_with_prefixed_roots
@click.option("--num_threads", type=int, expose_value=False, metavar="NUMBER",
              help="Ignored; accepted for compatibility with the kudu tool.")
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_keys
def copy_from_local(tablets: str, src_fs_wal_dir: str, src_fs_data_dirs: str, src_fs_metadata_dir: str,
                    dst_fs_wal_dir: str, dst_fs_data_dirs: str, dst_fs_metadata_dir: str, quiet: bool) -> None:
    """Copy tablets between the directories of two stopped servers. In TABLET, * and ? are wildcards.

    The destination must be formatted. The replicas keep their Raft configurations, and the source does not change. If
    the command is interrupted, run it again to resume.
    """
    patterns = [pattern for pattern in tablets.split(",") if pattern]
    if not patterns:
        raise InvalidArgument("no tablet identifiers provided")
    source = find_roots(None, src_fs_wal_dir, src_fs_data_dirs, src_fs_metadata_dir)
    destination = find_roots(None, dst_fs_wal_dir, dst_fs_data_dirs, dst_fs_metadata_dir, to_write=True)
    if shared := {root.resolve() for root in all_roots(source)} & {root.resolve() for root in all_roots(destination)}:
        raise InvalidArgument("the source and the destination share a directory", path=str(min(shared)))
    with stopped_server(source, read_only=True) as blocks, stopped_server(destination, read_only=False):
        plan, uuid = plan_copies(source, destination, patterns), server_instance(source).uuid
        for tablet in plan.copied:
            click.echo(f"{tablet}: already copied")
        for tablet in plan.missing:
            _run(tablet, quiet, partial(copy_local_tablet, StoppedReplica(source, tablet, blocks), uuid, destination))


def _run(tablet: str, quiet: bool, copy: Callable[..., Coroutine[Any, Any, CopyReport]]) -> None:
    """Run one copy, show its progress, and print its result."""
    line = StatusLine(quiet=quiet)

    def print_progress(progress: CopyProgress) -> None:
        if line.is_due():
            speed = progress.bytes_fetched / line.elapsed_s / _MIB
            line.show(f"{tablet}: {progress.files_done} of {progress.files_total} files, "
                      f"{progress.bytes_fetched / _MIB:.1f} MiB, {speed:.1f} MiB/s")

    try:
        report = asyncio.run(copy(progress=print_progress))
    finally:
        line.close()
    kept = f", {report.files_kept} of them kept from an earlier attempt" if report.files_kept else ""
    click.echo(f"{tablet}: {report.files} files{kept}, {report.bytes_fetched / _MIB:.1f} MiB fetched")
