"""Applies the tables' range policies on the leader master, and stores their retention clocks.

Each change is planned and written under the leader's lock, so it never follows a policy that was changed meanwhile.
May not touch: files, sockets. Runs on the event loop.
"""
import asyncio
import logging
import time
from typing import Final

from kudu_servers.master.leader.catalog import Table
from kudu_servers.master.leader.ddl import check_tablets_can_start, commit_alteration
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.rules import tables
from kudu_servers.master.rules.entries import is_soft_deleted
from kudu_servers.master.rules.flags import limits_of
from kudu_servers.master.rules.range_policies import planner_of, stored_policy, with_policy
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_servers.master.state.retention_clocks import clock_warning
from kudu_servers.master.state.sys_catalog import Entry
from kudu_storage.client.admin.ranges.planner import Bounds, Planner
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.retention_clock import STORE_INTERVAL_S, RetentionClock

_INTERVAL_S: Final = 10.0
_WARNING_INTERVAL_S: Final = 3600.0
_log = logging.getLogger(__name__)


async def run_range_policies(leader: Leader) -> None:
    """Add and drop ranges until cancelled."""
    clocks, warn_at = leader.catalog.retention_clocks, 0.0
    while True:
        await asyncio.sleep(_INTERVAL_S)        # first, so that the tablet servers have registered
        if warns := time.monotonic() >= warn_at:
            warn_at = time.monotonic() + _WARNING_INTERVAL_S
        for table in list(filter(None, map(leader.catalog.tables.get, clocks.by_table_id))):
            async with leader.lock:
                if (clock := clocks.by_table_id.get(table.id)) is not None:
                    await _maintain(leader, table, clock, warns=warns)


async def _maintain(leader: Leader, table: Table, clock: RetentionClock, *, warns: bool) -> None:
    if warns and (warning := clock_warning(clock)):
        _log.warning("%s: %s", table, warning)
    try:
        await _store_clock(leader, table, clock)
        if not is_soft_deleted(table.entry):
            await _apply(leader, table, (time.time(), clock.now_s()))
        table.policy_error = None
    except MasterRefusal as refusal:
        if warns or table.policy_error != str(refusal):
            _log.warning("applying the range policy of %s failed and will be retried: %s", table, refusal)
        table.policy_error = str(refusal)


async def _store_clock(leader: Leader, table: Table, clock: RetentionClock) -> None:
    policy = stored_policy(table.entry)
    if clock.now_s() - policy.retention_time >= STORE_INTERVAL_S:
        policy.retention_time = clock.now_s()
        await leader.commit([(Entry.TABLE, table.id, with_policy(table.entry, policy))])


async def _apply(leader: Leader, table: Table, clocks_s: tuple[float, float]) -> None:
    ranges = {tablet.partition.range_bounds for tablet in table.tablets}

    def decide() -> tuple[Planner, list[Bounds], list[Bounds]]:
        planner = planner_of(table.entry, leader.cache_s)
        return planner, planner.missing(ranges, clocks_s), planner.expired(ranges, clocks_s)

    async def change(added: list[Bounds], dropped: list[Bounds]) -> None:
        plan = await in_thread(tables.change_ranges, table.entry, ranges, added, dropped,
                               limits_of(leader.flags), int(time.time()), table.newest_label)
        await commit_alteration(leader, table, plan)
        ranges.symmetric_difference_update(added + dropped)
        for bounds in added + dropped:
            _log.info("the range policy of %s %s range %s", table, "added" if bounds in ranges else "dropped",
                      planner.rules.describe_range(*bounds))

    planner, missing, expired = await in_thread(decide)
    if planner.policy.is_paused:
        return
    if expired:     # separately, because disk space must be freed also while no range can be added
        await change([], expired)
    for bounds in missing:
        check_tablets_can_start(leader, table.entry.num_replicas, "add a range")
        await change([bounds], [])
