"""Deletes a table's old backups.

- The newest backup is always kept, and so is each backup that a kept one continues.
- Nothing is deleted unless all kept backups can be restored. The old ones may be the last that can.
- Newer backups are deleted first, so an interruption leaves no broken chain.
- Nothing is deleted while a newer backup is unfinished, or if one has appeared since the choice. Remote stores and
  Kudu's job take no lock, so such a backup may continue a chain that would go.
- Nothing is deleted if a backup is there twice. The table's directory was copied, perhaps to preserve it.
"""
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import pairwise

from kudu_storage.client.backup.chains import directories_in
from kudu_storage.client.backup.encryption import Keys
from kudu_storage.client.backup.inventory import Entry, State, examine, verify_rows
from kudu_storage.client.backup.staging import staging_in
from kudu_storage.errors import CorruptionError, DirectoryLocked, MissingKey
from kudu_storage.fs.object_stores.paths import Location

_UNCHANGED = "no backup of this table was deleted"


@dataclass(frozen=True, slots=True)
class Retention:
    """What to keep: the last `full_count` full backups and all later ones, and what restores any time `since_ms`."""

    full_count: int = 1
    since_ms: int | None = None

    def kept(self, links: Mapping[int, int | None]) -> set[int]:
        """Return the times of the backups to keep.

        `links` maps the time of each backup to that of the one which it continues: 0 for none, and None if unknown.
        """
        full = sorted(to_ms for to_ms, from_ms in links.items() if from_ms == 0)
        first_ms = full[-self.full_count] if len(full) >= self.full_count else 0
        if self.since_ms is not None:
            first_ms = min(first_ms, max((to_ms for to_ms in links if to_ms <= self.since_ms), default=0))
        kept = {to_ms for to_ms in links if to_ms >= first_ms}
        for to_ms in sorted(links, reverse=True):
            if to_ms in kept and (from_ms := links[to_ms]):
                kept.add(from_ms)
        return kept


def expired_backups(root: Location, table_id: str, retention: Retention, keys: Keys, *,
                    reads_rows: bool) -> list[Entry]:
    """Return the backups to delete, newest first. Raises CorruptionError, MissingKey, DirectoryLocked or DiskError."""
    listed = directories_in(root, table_id)
    entries = list(examine(root, table_id, keys))
    finished = [entry for entry in entries if entry.state is not State.UNFINISHED]
    kept = retention.kept({one.to_ms: None if one.backup is None else one.backup.metadata.from_ms for one in finished})
    expired = [entry for entry in reversed(finished) if entry.to_ms not in kept]
    try:
        # The old backups may be the last that can be restored.
        for entry in (entry for entry in finished if entry.to_ms in kept):
            if entry.state is State.NEEDS_KEY:
                raise MissingKey(entry.problem, intact=_UNCHANGED)
            if entry.state is not State.OK or entry.backup is None:
                raise CorruptionError(entry.problem)
            if reads_rows and expired:
                verify_rows(entry.backup)
    except CorruptionError as error:
        error.intact, error.advice = _UNCHANGED, "`table backup --full`, and then delete what cannot be restored"
        raise
    if not expired:
        return []
    for one, other in pairwise(finished):       # A directory may have been copied to preserve it.
        if one.to_ms == other.to_ms:
            raise CorruptionError(f"the same backup is also in {other.path.parent}", path=str(one.path),
                                  intact=_UNCHANGED, advice=f"again after moving the copy or link out of {root}")
    # A backup that takes no lock may continue a chain that would go.
    if entries[-1].state is State.UNFINISHED or directories_in(root, table_id) != listed:
        raise DirectoryLocked("a backup of this table is being written, or the last one was interrupted",
                              path=str(entries[-1].path.parent), intact=_UNCHANGED,
                              advice="again after the next complete backup")
    return expired


def expire_backups(root: Location, table_id: str, retention: Retention, keys: Keys, *,
                   reads_rows: bool) -> Iterator[Entry]:
    """Delete the expired backups, and yield each when it is gone. Raises as expired_backups() does."""
    with staging_in(root, table_id, "delete") as staging:
        for entry in expired_backups(root, table_id, retention, keys, reads_rows=reads_rows):
            staging.remove(entry.path)
            yield entry
