"""A table's range policy and its next steps, for the table's page."""
import time
from collections.abc import Collection

from kudu_servers.master.leader.catalog import Table
from kudu_servers.master.rules.entries import is_soft_deleted
from kudu_servers.master.rules.range_policies import planner_of
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_servers.master.state.retention_clocks import clock_warning
from kudu_servers.pages.site import Row, Sections
from kudu_storage.client.admin.ranges.planner import Bounds
from kudu_storage.common.retention_clock import RetentionClock


def policy_sections(table: Table, clock: RetentionClock, ranges: Collection[Bounds], cache_s: float) -> Sections:
    """Return the sections of a table that has a policy. The times of the steps are those of the master's clock."""
    try:
        planner = planner_of(table.entry, cache_s)
    except MasterRefusal as refusal:
        return {"range_policy": {"state": "FAILED", "error": str(refusal)}}
    policy, now_s, warning = planner.policy, time.time(), clock_warning(clock)
    is_paused = policy.is_paused or is_soft_deleted(table.entry)
    steps: list[Row] = []
    for verb, find, lag_s in (("add", planner.next_addition, 0.0),
                              ("drop", planner.next_drop, max(now_s - clock.now_s(), 0.0))):
        if not is_paused and (step := find(ranges, now_s - lag_s)):
            steps.append({"step": verb, "range": planner.rules.describe_range(*step[1]),
                          "due_at": int(max(step[0] + lag_s, now_s))})
    state = "PAUSED" if is_paused else "FAILED" if table.policy_error else "WARNING" if warning else "RUNNING"
    return {"range_policy": {"state": state, "unit": policy.periods.unit, "time_zone": str(policy.periods.zone),
                             "ahead": policy.ahead, "keep": policy.keep, "retention_clock_at": int(clock.now_s()),
                             "warning": warning, "error": table.policy_error},
            "next_steps": sorted(steps, key=lambda row: row["due_at"])}
