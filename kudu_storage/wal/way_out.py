"""Words the advice of the errors that stop a log or a tablet: one complete command. Reads only the archive's record.

A store is given by its roots. For a plain log, all of them are its directory.
"""
import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kudu_storage.common.shell import command
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import BACKUPS, WALS, tablet_id_by_path
from kudu_storage.fs.roots import ServerRoots, single_root
from kudu_storage.wal.manifest import WAY_OUT
lazy from kudu_storage.fs.object_stores.paths import address_prefix
lazy from kudu_storage.wal.archive_record import read_record
lazy from kudu_storage.wal.standing import Standing, root_of_log

LOST_ROWSET: Final = "the rows that cannot be read, unless the log or a backup has them"
KEY_HINT: Final = "it asks for the file with the key, which --encryption_key_file also names"


def repair_command(roots: ServerRoots, *options: str, sources: Sequence[str] = ()) -> str:
    root = roots.wal_root
    places = [*(["--fs_data_dirs", ",".join(map(str, roots.data_roots))] * (roots.data_roots != (root,))),
              *(["--fs_metadata_dir", str(roots.metadata_root)] * (roots.metadata_root != root))]
    return command("repair", root, *places, *(word for source in sources for word in ("--from", source)), *options)


def accepting_command(roots: ServerRoots, options: Sequence[str], sources: Sequence[str]) -> str:
    return repair_command(roots, *options, "--accept-loss", sources=sources)


def is_embedded(directory: str | os.PathLike[str]) -> bool:
    """Return whether a log's directory or a root lacks what the roots of our servers and of a RaftReplica have."""
    return not any(os.path.exists(kind.path(directory)) for kind in (kinds.CLOCK_BOUND, kinds.SNAPSHOT))


def archives_of(roots: ServerRoots) -> list[str]:
    """Return the archives that are known to have segments of a store's logs."""
    found = []
    for directory in roots.wal_root, *sorted(roots.wal_root.glob(f"{WALS}/*")):
        with contextlib.suppress(OSError):
            if (record := read_record(directory)) is not None and record.sequence:
                found.append(record.location)
    with contextlib.suppress(OSError):
        found += filter(None, [Standing.read(root_of_log(str(roots.wal_root))).repository])
    return list(dict.fromkeys(found))


def way_out(log_directory: str) -> str:
    """Return the advice for a bad segment of a log that is open."""
    is_tablet = tablet_id_by_path(log_directory) is not None
    roots = single_root(os.path.join(log_directory, os.pardir, os.pardir) if is_tablet else log_directory)
    loss = "the earlier snapshots" if is_tablet else "all entries on one side of the gap"
    return unplanned_advice(roots, f"what no archive has of these entries, and then {loss}") \
        if is_embedded(roots.wal_root) else WAY_OUT


def reset_advice(log_directory: str | Path) -> str:
    return f"log.reset_archive() or {command('wal', 'reset_archive', log_directory)}"


def is_repository(path: str) -> bool:
    """Return whether a local archive also has backups."""
    return os.path.isdir(os.path.join(path, BACKUPS))


def _advice_to_accept(roots: ServerRoots, options: Sequence[str]) -> tuple[str, str]:
    """Return the advice to restore, if there are backups, and the command. A repair reads a local archive unasked."""
    archives = archives_of(roots)
    restoring = (f"restore it from the repository {one}, which may keep all; or else " for one in archives
                 if is_repository(one))
    return next(restoring, ""), accepting_command(roots, options, [one for one in archives if address_prefix(one)])


def unplanned_advice(roots: ServerRoots, loss: str) -> str:
    """Return the advice for a store that may be open, so that only a repair can find the exact loss."""
    restoring, accepting = _advice_to_accept(roots, ())
    return (f"{restoring}once no program has it open, {accepting}, which gives up {loss}; "
            "without the last option it says how much that is, and a restore or repair --from may keep it")


def planned_advice(roots: ServerRoots, losses: Sequence[str], *options: str, is_encrypted: bool) -> str:
    """Return the advice to run a repair that gives this up, unless an archive at a URL has it."""
    (restoring, accepting), lost = _advice_to_accept(roots, options), "; and ".join(losses)
    if not losses:
        text = f"{repair_command(roots, *options)}, which loses no data"
    elif any(map(address_prefix, archives_of(roots))):
        text = f"{accepting}, which takes what it can from the archive, and otherwise gives up {lost}"
    else:
        text = f"{restoring}{accepting}, which gives up {lost}; a restore, or repair --from a backup, may keep that"
    return f"{text}; {KEY_HINT}" if is_encrypted else text


def lost_key_advice(roots: ServerRoots) -> str:
    for archive in filter(os.path.isdir, archives_of(roots)):
        return f"{repair_command(roots, sources=[archive])}, which takes the wrapped key from there; {KEY_HINT}"
    return "restore the store from a backup; or restore only the key, which repair --from takes from a backup"


def restore_advice(roots: ServerRoots) -> str:
    """Return the advice for a store whose data is gone."""
    listings = (f"; {command('archive', 'list', one)} shows the names that `kudu-storage archive restore` takes"
                for one in archives_of(roots))
    return f"restore it from a backup{next(listings, '')}"
