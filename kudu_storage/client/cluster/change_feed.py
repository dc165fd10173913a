"""The rounds of a change stream on a cluster. Its rules are in table/changes/rounds.py.

- A round's end is picked before the master lists the tablets, so no tablet with earlier rows is missed.
- A server matches a scan's columns by name, and its schema may be newer than the one that the master reports during an
  alteration. So a round that had events ends only when no alteration is in progress and the schema version is
  unchanged. Otherwise the round is repeated, which replaces any values that came from the wrong column. Replicas with
  an older schema are not read.
- A scan that fails because a tablet or a column is gone repeats the round too. Other errors reach the consumer, and its
  next call repeats the round.
- A step that is cancelled loses nothing.
- Memory holds one batch for each tablet that is being read.
- Before a round's first event, each of its tablets is checked for lost operations. On our servers
  that also shows that it can be read, so a consumer drops no range whose rows cannot be sent again.
- Nor does a consumer drop the range of a tablet that the catalog has lost (table/changes/rounds.py).
Runs on the event loop.
"""
import asyncio
import math
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_watch import ChangeWatch, Checked
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.following import require_not_replaced
from kudu_storage.client.cluster.table_scan import TableScan, hear_from_leaders
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec
from kudu_storage.client.cluster.tablets import Tablet, TabletMap
from kudu_storage.client.cluster.vanished_tablets import vanished_tablets
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import ClusterError, HistoryDiverged, KuduInvalidArgument, KuduNotFound
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.iterator import IDLE_CHECKPOINT_S
from kudu_storage.table.changes.rounds import Layout, Round, Rounds, diff_schema, newest_column_id
lazy from kudu_storage.client.cluster.cluster import Cluster

# How often a waiting stream asks the master for new ranges and schemas.
_LOOK_UP_S: Final = 1.0
# The least time from one round's start to the next, which bounds a busy stream's load on the master.
_ROUND_S_MIN: Final = 0.01
_TABLETS_AT_ONCE: Final = 8


def is_ancient(error: Exception) -> bool:
    """Return whether a scan has failed because its snapshot is too old. Kudu has no error code for that."""
    return isinstance(error, KuduInvalidArgument) and "ancient history mark" in error.detail


@dataclass(slots=True)
class _Reading:
    """A round in progress."""

    round: Round
    scans: list[TableScan]


class ChangeFeed:
    """Queues the events of one table in `rounds`. With `refuses_replaced`, a replaced tablet counts as a loss."""

    def __init__(self, cluster: Cluster, table: TableInfo, rounds: Rounds, *, timeout_s: float,
                 poll_interval_s: float) -> None:
        self.cluster, self._table, self._opened, self.rounds = cluster, table.unbound, table, rounds
        self._timeout_s, self._poll_interval_s = timeout_s, poll_interval_s
        self.refuses_replaced = False
        self._made_at = cluster.time()
        self._watch = ChangeWatch(cluster, self._table)
        self._tablets: dict[str, Tablet] = {}
        self._schema: Schema | None = None  # as the master last reported it
        self._schema_version = 0
        self._schema_time = 0               # a hybrid time after the alterations that led to it
        self._reading: _Reading | None = None
        self._is_due = True                 # the next round begins without a wait
        self._began_at = self._looked_up_at = 0.0       # by the loop's clock
        self._without_loss: object = None       # the position and the tablets that were last found to lack none

    @property
    def holds_scanners(self) -> bool:
        """Whether servers may have scanners for it. Any thread may ask."""
        return (reading := self._reading) is not None and any(scan.holds_scanners for scan in reading.scans.copy())

    async def step(self) -> None:
        """Wait for changes, begin a round, read a batch or end the round. Raises ClusterError or CheckpointExpired."""
        if (reading := self._reading) is None:
            await (self._begin() if self._is_due else self._wait())
            return
        try:
            await self._read(reading)
        except Exception as error:
            await self._abandon()
            if is_ancient(error):
                raise self.rounds.expired(str(error)) from None
            if not isinstance(error, KuduInvalidArgument | KuduNotFound) or not await self._is_outdated(reading.round):
                raise

    async def close(self) -> None:
        self._watch.close()
        await self._abandon()

    async def _abandon(self) -> None:
        reading, self._reading, self._is_due = self._reading, None, True
        if reading is not None:
            await asyncio.gather(*(scan.close() for scan in reading.scans))

    # -- between rounds ------------------------------------------------------------------------------------------------
    async def _wait(self) -> None:
        """Wait until a round is due, or it is time to ask the master again."""
        now = asyncio.get_running_loop().time
        if now() >= self._looked_up_at + _LOOK_UP_S and not self.rounds.is_current(await self._look_up()):
            self._is_due = True
            return
        if (pause_s := self._began_at + _ROUND_S_MIN - now()) > 0:
            await asyncio.sleep(pause_s)
        tablets = list(self._tablets.values())
        is_watched = await self._watch.covers(tablets)
        due_at = self._began_at + (IDLE_CHECKPOINT_S if is_watched else self._poll_interval_s)
        wait_s = min(due_at, self._looked_up_at + _LOOK_UP_S) - now()
        is_woken = await self._watch.wait(tablets, self.rounds.position.timestamp, max(wait_s, 0.0))
        self._is_due = is_woken or now() >= due_at

    async def _look_up(self) -> Layout:
        """Ask the master for the table as it is now."""
        if self._schema is None or (found := await self._fetch()).table.schema != self._schema:
            version = await self._settled_version()     # Read it first, so that any later alteration shows.
            found = await self._fetch()
            await self._require_no_lost_tablet(_layout_of(found))     # A restored catalog may name deleted tablets.
            await hear_from_leaders(self.cluster, self._table, ScanSpec(Schema(()), timeout_s=self._timeout_s),
                                    found.tablets)
            await self._read_clocks()
            self._schema, self._schema_version = found.table.schema, version
            self._schema_time = self.cluster.latest_timestamp + 1
        return _layout_of(found)

    async def _fetch(self) -> TabletMap:
        now = asyncio.get_running_loop().time()
        try:
            found = await self.cluster.locations.map_of(self._table, Deadline(self._timeout_s), newer_than=now)
        except KuduNotFound as error:
            raise self._dropped() from error
        if (binding := self._opened.binding) is not None and binding.name != found.table.name:
            await require_not_replaced(self.cluster, self._opened, Deadline(self._timeout_s))
        self._table, self._looked_up_at = found.table.unbound, now
        self._tablets = {tablet.id: tablet for tablet in found.tablets}
        return found

    def _dropped(self) -> ClusterError:
        """A master that lacks a table cannot tell whether it has forgotten the table or never had it."""
        return statuses.cluster_error(
            statuses.NOT_FOUND, f"table {self._table.name!r} with ID {self._table.id} was dropped, or a restored or "
            "rebuilt catalog lacks it, so its change stream has ended",
            intact="unless the table was dropped on purpose, the consumer may hold the only copy of its rows")

    # -- a round -------------------------------------------------------------------------------------------------------
    async def _begin(self) -> None:
        self._began_at = asyncio.get_running_loop().time()
        until = 0 if self.rounds.is_pinned else await self._pick_end()
        if self.rounds.start:       # The servers' time when the stream was made, but after what the client had seen.
            waited_us = math.ceil((self.cluster.time() - self._made_at) * 1e6)
            self.rounds.start = max(self.rounds.start, until - from_micros(waited_us))
        layout = await self._look_up()      # The end is picked first, so that no tablet is missed.
        await self._require_no_lost_tablet(layout)
        await self._require_safe_diff_scans(layout)
        if (checked := await self._check(until, layout)) is None:
            return
        round_ = self.rounds.begin(until, layout, checked.applied)
        self._watch.forget_woken()
        changed = self._named(one for one in round_.by_diff if one not in checked.unchanged)
        self._reading = _Reading(round_, [self._scan(round_, changed, is_diff=True),
                                          self._scan(round_, self._named(round_.in_full), is_diff=False)])

    async def _require_no_lost_tablet(self, layout: Layout) -> None:
        """Raise HistoryDiverged if the round would drop a range that was not dropped."""
        position = self.rounds.position
        if (position, layout.tablets) == self._without_loss:
            return
        vanished = await vanished_tablets(self.cluster, self._table, (position.tablets, position.new_tablets),
                                          position.timestamp or position.until, layout.tablets, self._timeout_s)
        if vanished.lost:
            raise self.rounds.lost(vanished.lost[0])
        if vanished.replaced and self.refuses_replaced and position.schema is not None:
            raise HistoryDiverged(f"tablet {vanished.replaced[0]} of the source, table {layout.table_name!r}, was "
                                  "replaced by an empty one")
        self._without_loss = position, layout.tablets

    async def _check(self, until: int, layout: Layout) -> Checked | None:
        """Check the tablets of the next round. Returns None if one of them was dropped meanwhile."""
        rounds, position = self.rounds, self.rounds.position
        try:
            checked = await self._watch.check(self._named(rounds.tablets_to_read(layout)), position.applied,
                                              position.timestamp, rounds.end_of(until), self._timeout_s)
        except (KuduInvalidArgument, KuduNotFound) as error:
            if is_ancient(error):
                raise rounds.expired(str(error)) from None
            if layout.tablets.keys() <= (await self._look_up()).tablets.keys():
                raise
            return None
        if checked.diverged:
            raise rounds.diverged(min(checked.diverged))
        return checked

    async def _pick_end(self) -> int:
        """Return a time after the write that woke the stream, or else after all acknowledged writes."""
        if self._schema is None:
            await self._look_up()       # which reads the clocks
        elif not self._watch.was_woken:
            await self._read_clocks()
        return self.cluster.latest_timestamp + 1

    async def _read_clocks(self) -> None:
        await self.cluster.leaders_now(list(self._tablets.values()), Deadline(self._timeout_s))

    async def _require_safe_diff_scans(self, layout: Layout) -> None:
        """Refuse to send a diff scan that may crash a server of Apache Kudu.

        It gives IS_DELETED the ID after the schema's highest, and reads a dropped column with that ID from disk.
        """
        position = self.rounds.position
        if self.rounds.column_id_max > newest_column_id(layout.schema) and not await self._watch.is_ours(
                self._named(one for one in position.tablets if one in layout.tablets), self._timeout_s):
            raise statuses.cluster_error(
                statuses.NOT_SUPPORTED, f"the newest column of table {layout.table_name!r} was dropped, after which a "
                "diff scan can crash the tablet servers of Apache Kudu", intact="the last checkpoint stays valid",
                advice="add any nullable column to the table, then continue")

    def _named(self, tablet_ids: Iterable[str]) -> list[Tablet]:
        return [self._tablets[one] for one in tablet_ids]

    def _scan(self, round_: Round, tablets: list[Tablet], *, is_diff: bool) -> TableScan:
        schema = round_.layout.schema
        spec = ScanSpec(schema, read_mode=AT_SNAPSHOT, snapshot=round_.until, by_key=True, cache_blocks=is_diff,
                        timeout_s=self._timeout_s, schema_time=self._schema_time)
        if is_diff:
            spec = replace(spec, columns=diff_schema(schema), since=round_.since)
        return TableScan(self.cluster, self._table, spec, tablets=tablets, at_once=_TABLETS_AT_ONCE,
                         interleaved=True)

    async def _read(self, reading: _Reading) -> None:
        round_ = reading.round
        if reading.scans:
            if (block := await reading.scans[0].next_batch()) is None:
                del reading.scans[0]
            else:
                self.rounds.add_rows(block)
        elif self.rounds.is_pinned and await self._was_altered():    # Values may have come from the wrong column.
            self._reading = None
        else:
            self.rounds.finish(round_)
            self._reading, self._is_due = None, not self.rounds.follows

    async def _settled_version(self) -> int:
        """Return the table's schema version, once all its tablets have it."""
        try:
            return await self.cluster.catalog.until_altered(self._table.id, Deadline(self._timeout_s))
        except KuduNotFound as error:
            raise self._dropped() from error

    async def _was_altered(self) -> bool:
        """Return whether the table was altered since its schema was looked up. If so, that schema is forgotten."""
        if await self._settled_version() != self._schema_version:
            self._schema = None
        return self._schema is None

    async def _is_outdated(self, round_: Round) -> bool:
        """Return whether the table was altered, or has lost one of the round's tablets."""
        return await self._was_altered() or not round_.layout.tablets.keys() <= (await self._look_up()).tablets.keys()


def _layout_of(found: TabletMap) -> Layout:
    return Layout(found.table.name, found.partition_schema,
                  {tablet.id: tablet.partition.range_bounds for tablet in found.tablets})
