"""`kudu-storage scrub`: one pass over the files of a log, of tablets, of a Raft replica or of a server."""
import sys

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.keys import require_log_key
from kudu_storage.cli.roots import find_roots, with_roots
from kudu_storage.cli.units import Bytes
lazy from consensus.replica.scrub import snapshot_items
lazy from consensus.replica.snapshots import snapshot_path
lazy from kudu_storage.common.limits import MIB
lazy from kudu_storage.common.report_text import counted
lazy from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS
lazy from kudu_storage.fs.files.presence import is_dir
lazy from kudu_storage.fs.node_directory import node_roots
lazy from kudu_storage.fs.roots import ServerRoots
lazy from kudu_storage.tablet.scrub.offline import OfflineScrub
lazy from kudu_storage.wal.missing_log import is_log, no_log
lazy from kudu_storage.wal.way_out import archives_of, is_embedded, repair_command


@click.command(cls=FlagCommand)
@with_roots
@click.option("--rate", type=Bytes(1), metavar="BYTES",
              help="Bytes to read per second, such as 8MiB. Default: no limit.")
def scrub(directory: str | None, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, rate: int | None) -> None:
    """Read all segments, blocks, snapshots and metadata in DIR from the disk, and verify their checksums.

    DIR holds a log, embedded tablets, a Raft replica, a server or a node. This command changes nothing. The exit code
    is 0 only if everything was read and is intact, and 1 if a file is corrupt, missing or unreadable.
    """
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    servers = [find_roots(str(root), "", fs_data_dirs, fs_metadata_dir) for root in node_roots(roots.wal_root)]
    sys.exit(1 if sum(_scrub(one, rate, bool(fs_data_dirs or fs_metadata_dir)) for one in servers or [roots]) else 0)


def _scrub(roots: ServerRoots, rate: int | None, has_other_roots: bool) -> int:
    """Return the number of problems."""
    root = roots.wal_root
    if not any(is_dir(root / name) for name in (WALS, CONSENSUS_META, TABLET_META)):
        if not is_dir(root) or not is_log(root):
            raise no_log(root, f"the directory that holds {WALS}")
        if has_other_roots:
            raise click.UsageError("--fs_data_dirs and --fs_metadata_dir do not apply to the directory of a log")
        require_log_key(root)
        run, what = OfflineScrub([str(root)], rate, click.echo), "the log"
        run.check_log(root)
    else:
        found = roots.tablets()
        run = OfflineScrub([str(files.wal_dir) for files in found], rate, click.echo)
        run.check_instances(roots)
        if is_dir(root / "snapshots") and not is_dir(roots.metadata_root / TABLET_META):
            what = counted(len(found), "Raft replica")
            if not found:
                raise no_log(root / WALS)
            for files in found:
                indexes = [one.min_index for one in run.check_member(roots, files).segments if one.min_index]
                run.check(snapshot_items(snapshot_path(str(root), files.tablet_id), min(indexes, default=1) > 1))
        else:
            what = counted(len(found), "tablet")
            run.check_tablets(roots, found)
    click.echo(f"Read {run.reader.read_bytes / MIB:,.1f} MiB of {what}: {counted(run.problem_count, 'problem')} found.")
    if run.problem_count and is_embedded(root):
        click.echo(f"Once no program has it open, {repair_command(roots, sources=archives_of(roots))} repairs it, or "
                   "says what would be lost.", err=True)
    return run.problem_count
