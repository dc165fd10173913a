"""The plans by which the simulation's speed is measured: three masters and five tablet servers, with faults."""
import random

from sim.cluster.generator import draw_steps
from sim.cluster.plan import Plan, Settings
from sim.cluster.settings import FIXED_FLAGS

_LONG_MS = 20_000
# An idle cluster's cost is that of its timers, so the figure means nothing without their intervals.
CONFIGURATIONS = {
    "default": Settings(flags=FIXED_FLAGS),
    "long": Settings(
        flags={**FIXED_FLAGS, "raft_heartbeat_interval_ms": _LONG_MS,
               "maintenance_manager_polling_interval_ms": _LONG_MS},
        master_flags={"catalog_manager_bg_task_wait_ms": _LONG_MS},
        tserver_flags={"heartbeat_interval_ms": _LONG_MS, "update_tablet_stats_interval_ms": _LONG_MS}),
}
DESCRIPTIONS = {"default": "default intervals", "long": f"heartbeats and polling every {_LONG_MS // 1000} s"}


def speed_plan(seed: int, configuration: str, duration_s: float, only: tuple[str, ...] = ()) -> Plan:
    """It has as many workloads and faults as any seed, spread over the duration."""
    return Plan(seed, duration_s, CONFIGURATIONS[configuration], draw_steps(random.Random(seed), duration_s, only))
