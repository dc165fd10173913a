"""Decides whether a table's next backup can continue its earlier ones. `table backup` and `backups check` both ask.

- A diff scan does not show lost operations. So the tablets are compared with the previous backup's applied points
  before they are read.
- All backups of a chain are encrypted under one cluster key, or none is.
"""
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import Backups, StoredBackup, newest_chain, open_backup
from kudu_storage.client.backup.encryption import NO_KEYS, Keys, plaintext_refusal
from kudu_storage.client.backup.snapshots import Snapshot
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_watch import ChangeWatch, Checked
from kudu_storage.client.cluster.vanished_tablets import vanished_tablets
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import CorruptionError, HistoryDiverged, InvalidArgument, MissingKey
from kudu_storage.table.changes.rounds import WHY_DIVERGED, newest_column_id

TRY_FULL: Final = "--full in `table backup`, which begins a new chain of backups"
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Past:
    """What a new backup must know of the table's earlier ones."""

    backups: Backups
    chain: Sequence[StoredBackup]
    highest_column_id: int

    @classmethod
    def read(cls, earlier: Backups, keys: Keys, *, full: bool = False) -> Past:
        """Raises CorruptionError, DiskError, MissingKey or InvalidArgument."""
        return cls(earlier, [] if full or not earlier else _chain(earlier, keys), _highest_column_id(earlier, keys))

    async def chain_before(self, snapshot: Snapshot) -> Sequence[StoredBackup]:
        """Return the chain that the snapshot's backup continues, which is empty for a full one."""
        if self.backups and snapshot.to_ms <= max(self.backups):
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"the cluster's time, {layout.time_text(snapshot.to_ms)}, is not after that of "
                f"the newest backup, {layout.time_text(max(self.backups))}",
                advice="check the servers' clocks, or use another directory")
        if self.chain and not await snapshot.allows_diff_scans(self.highest_column_id):
            _log.warning("each backup is a full one: the newest column of table %r was dropped, after which a diff "
                         "scan can crash the tablet servers of Apache Kudu; add any nullable column to get incremental "
                         "backups again", snapshot.table.name)
            return []
        return self.chain


def _chain(earlier: Backups, keys: Keys) -> list[StoredBackup]:
    """Return the newest backup's chain, after checking that it has all its files."""
    try:
        chain = newest_chain(earlier, keys)
    except CorruptionError as error:
        error.advice = TRY_FULL
        raise
    except MissingKey as error:
        error.advice = f"{error.advice}; or {TRY_FULL}"
        raise
    if keys.are_given and chain[-1].key is None:        # All backups of a chain are encrypted, or none is.
        raise InvalidArgument("a key was given, but the table's newest backup is not encrypted",
                              path=str(chain[-1].path), advice=TRY_FULL)
    return chain


def require_plaintext(earlier: Backups) -> None:
    """Raise InvalidArgument if the newest backup is encrypted, or a job that has lost its key would go on."""
    with suppress(CorruptionError):
        try:
            open_backup(earlier[max(earlier)], NO_KEYS)
        except MissingKey:
            raise plaintext_refusal(f"the previous one in {earlier[max(earlier)]} is") from None


def _highest_column_id(earlier: Backups, keys: Keys) -> int:
    """Return the highest column ID that the readable backups have seen."""
    highest = -1
    for to_ms in sorted(earlier, reverse=True):
        with suppress(CorruptionError, MissingKey):
            backup = open_backup(earlier[to_ms], keys)
            highest = max(highest, newest_column_id(backup.metadata.definition.table.schema))
            if backup.manifest is not None:
                return max(highest, backup.manifest.highest_column_id)
    return highest


class Continuation(NamedTuple):
    """What the servers have said, and the IDs of the chain's tablets that were replaced by empty ones."""

    checked: Checked
    replaced: Sequence[str]


async def continuation(snapshot: Snapshot, chain: Sequence[StoredBackup]) -> Continuation:
    """Check that the tablets' changes can continue a chain, which may be empty. Raises HistoryDiverged."""
    if not chain:
        return Continuation(await check_points(snapshot, {}, "", ""), ())
    previous, manifest = chain[-1].metadata, chain[-1].manifest
    which = f"the backup of {layout.time_text(previous.to_ms)}"
    advice = f"{TRY_FULL}. Keep the earlier ones, which may have the only copy of those writes"
    added = snapshot.definition.tablets.keys() - previous.definition.tablets.keys()
    if revived := {one for backup in chain for one in added & backup.metadata.definition.tablets.keys()}:
        raise HistoryDiverged(f"tablet {min(revived)} of table {snapshot.table.name!r} was dropped before {which} "
                              f"and exists again, {WHY_DIVERGED}", advice=advice)
    vanished = await vanished_tablets(snapshot.cluster, snapshot.table, [previous.definition.ranges()],
                                      layout.timestamp_of(previous.to_ms), snapshot.definition.ranges(),
                                      snapshot.timeout_s)
    if vanished.lost:
        raise HistoryDiverged(f"the master has no record of tablet {vanished.lost[0]} of table "
                              f"{snapshot.table.name!r}, which {which} has, {WHY_DIVERGED}", advice=advice)
    return Continuation(await check_points(snapshot, {} if manifest is None else manifest.applied, which, advice),
                        vanished.replaced)


async def check_points(snapshot: Snapshot, seen: Mapping[str, AppliedPoint], which: str, advice: str) -> Checked:
    """Get points that cover the snapshot. Raises HistoryDiverged unless those of the backup `which` hold."""
    checked = await ChangeWatch(snapshot.cluster, snapshot.table).check(
        snapshot.tablets, seen, 0, snapshot.timestamp, snapshot.timeout_s)
    if checked.diverged:
        raise HistoryDiverged(f"tablet {min(checked.diverged)} of table {snapshot.table.name!r} has lost writes "
                              f"that {which} has, {WHY_DIVERGED}", advice=advice)
    return checked
