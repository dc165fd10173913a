"""`kudu-storage local_replica cmeta`: commands that inspect and rewrite a replica's consensus metadata."""
from typing import Final
lazy from contextlib import suppress
lazy from pathlib import Path

import click

from kudu_storage.cli.flags import FlagGroup
from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.roots import MISSING_FILE_ADVICE, find_roots, with_root_flags, with_roots
from kudu_storage.cli.unsafe import announce, with_dry_run
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.common.addresses import split_host_port
lazy from kudu_storage.errors import CorruptionError, InvalidArgument, NotFound
lazy from kudu_storage.fs.consensus_metadata import (
    Peer,
    back_up,
    new_consensus_metadata,
    read_consensus_metadata,
    rewrite_config,
    write_consensus_metadata,
)
lazy from kudu_storage.fs.file_system import locked
lazy from kudu_storage.fs.files.layout import CONSENSUS_META, TabletFiles, is_tablet_id
lazy from kudu_storage.fs.roots import ServerRoots
lazy from kudu_storage.tablet.replica.copy.log_end import last_logged_op_id

# Elections must still be able to increment a term.
_TERM_MAX: Final = 2**62


@click.group(cls=FlagGroup)
def cmeta() -> None:
    """Inspect a replica's consensus metadata, or rewrite it."""


@cmeta.command("print_replica_uuids")
@click.argument("tablets", metavar="TABLET[,TABLET...]")
@with_roots
def print_replica_uuids(tablets: str, directory: str | None, fs_wal_dir: str, fs_data_dirs: str,
                        fs_metadata_dir: str) -> None:
    """Print the UUIDs of all peers in the committed Raft configuration of each TABLET."""
    wanted = [tablet for tablet in tablets.split(",") if tablet]
    if not wanted:
        raise click.UsageError("no tablet was specified")
    roots = find_roots(directory, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    for tablet in wanted:
        files = roots.tablet(tablet)
        if files.cmeta_path is None:
            raise NotFound(f"tablet {tablet} has no consensus-meta file", path=str(files.wal_dir),
                           advice=MISSING_FILE_ADVICE)
        peers = read_consensus_metadata(files.cmeta_path).peers
        click.echo(f"tablet: {tablet}, peers: {' '.join(peer.uuid for peer in peers)}")


@cmeta.command("rewrite_raft_config")
@click.argument("tablet")
@click.argument("peers", metavar="UUID:HOST:PORT...", nargs=-1, required=True)
@with_root_flags
def rewrite_raft_config(tablet: str, peers: tuple[str, ...], fs_wal_dir: str, fs_data_dirs: str,
                        fs_metadata_dir: str) -> None:
    """Rewrite the Raft configuration of a TABLET's local replica, with the given servers as voters.

    The other replicas are not consulted. A backup of the old consensus metadata is kept beside the new file.
    """
    voters = [_parse_voter(peer) for peer in peers]
    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    files = roots.tablet(tablet)
    if files.cmeta_path is None:
        raise NotFound(f"tablet {tablet} has no consensus-meta file", path=str(files.wal_dir),
                       advice=MISSING_FILE_ADVICE)
    with locked(roots):
        click.echo(f"the previous configuration is in {rewrite_config(files.cmeta_path, voters, keep_old=True)}")


def _parse_voter(text: str) -> Peer:
    """Parse UUID:HOST:PORT. Raises click.BadParameter."""
    uuid, _, address = text.partition(":")
    problem = f"{text!r} is not of the form UUID:HOST:PORT"
    try:
        host, port = split_host_port(address)
    except InvalidArgument as error:
        raise click.BadParameter(problem) from error
    if not is_tablet_id(uuid) or port is None:
        raise click.BadParameter(problem)
    return Peer(uuid, "VOTER", host, port)


@cmeta.command("set_term", cls=OnlineCommand)
@click.argument("tablet")
@click.argument("term", type=click.IntRange(1, _TERM_MAX))
@with_root_flags
@with_dry_run
def set_term(tablet: str, term: int, fs_wal_dir: str, fs_data_dirs: str, fs_metadata_dir: str, dry_run: bool) -> None:
    """Raise the Raft term of a TABLET's local replica to TERM. The old file is kept beside the new one."""
    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    with locked(roots):
        path = roots.tablet(tablet).cmeta_path
        if path is None:
            raise NotFound(f"tablet {tablet} has no consensus-meta file", path=str(roots.metadata_root),
                           advice="--fs_metadata_dir=DIR, or cmeta unsafe_recreate if the file is lost")
        message = read_consensus_metadata(path).message
        if term <= message.current_term:
            raise InvalidArgument(f"specified term {term} must be higher than current term {message.current_term}")
        if announce(f"Raising the term of tablet {tablet} from {message.current_term} to {term}. No rows are lost, but "
                    "the tablet's leader steps down when the replica returns.", dry_run=dry_run):
            click.echo(f"Backed up old consensus metadata to {back_up(path)}", err=True)
            message.current_term = term
            message.ClearField("voted_for")
            write_consensus_metadata(path, message)


@cmeta.command("unsafe_recreate", cls=OnlineCommand)
@click.argument("tablet")
@click.argument("term", type=click.IntRange(0, _TERM_MAX))
@click.argument("index", type=click.IntRange(-1, 2**63 - 1))
@click.argument("peers", metavar="UUID:HOST:PORT...", nargs=-1, required=True)
@with_root_flags
@click.option("--force", is_flag=True, help="Replace an existing file, which is kept beside the new one.")
@with_dry_run
def unsafe_recreate(tablet: str, term: int, index: int, peers: tuple[str, ...], fs_wal_dir: str, fs_data_dirs: str,
                    fs_metadata_dir: str, force: bool, dry_run: bool) -> None:
    """Write new consensus metadata for a TABLET's local replica, with these servers as voters.

    TERM is the current Raft term, and INDEX the OpId index of the configuration; write `--` before an INDEX of -1.
    `cluster ksck --ksck_format=plain_full` shows both for the other replicas. The replica's vote is lost.
    """
    message = new_consensus_metadata(term, index, [_parse_voter(peer) for peer in peers])
    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    with locked(roots):
        files = roots.tablet(tablet)
        path = _path_to_recreate(roots, files, term, force)
        if announce(f"Writing consensus metadata with term {term} and {len(peers)} voters for tablet {tablet}.",
                    "The replica forgets its vote. If the term is too low or the voters are wrong, the tablet can "
                    "elect two leaders and lose acknowledged writes.", dry_run=dry_run):
            if files.cmeta_path is not None:
                click.echo(f"Backed up old consensus metadata to {back_up(path)}", err=True)
            write_consensus_metadata(path, message)


def _path_to_recreate(roots: ServerRoots, files: TabletFiles, term: int, force: bool) -> Path:
    """Return where the consensus metadata belongs. Raises an error if it should not be written with this term."""
    if files.superblock_path is None:
        raise NotFound(f"tablet {files.tablet_id} has no tablet-meta file", path=str(roots.metadata_root),
                       advice="--fs_metadata_dir=DIR")
    if files.cmeta_path is not None and not force:
        raise statuses.cluster_error(statuses.ALREADY_PRESENT, f"File {files.cmeta_path} already exists",
                                     advice="--force, to replace it")
    with suppress(CorruptionError):     # the log may be repaired next
        if (last := last_logged_op_id(files)) is not None and last.term > term:
            raise InvalidArgument(f"term {term} is lower than that of the replica's last logged operation, "
                                  f"{last.term}.{last.index}", advice=f"a term of at least {last.term}")
    return roots.metadata_root / CONSENSUS_META / files.tablet_id
