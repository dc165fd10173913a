"""Draws a plan from a seed. Each seed takes its own subset of the actions and its own flags (swarm testing)."""
import random
from collections.abc import Collection
from dataclasses import replace

from sim.cluster import registry
from sim.cluster.groups.plans import draw_group_plan
from sim.cluster.plan import Plan, Step
from sim.cluster.settings import draw_dense_settings, draw_settings, without_help

_KINDS = {"dense": 4, "gentle": 4, "broad": 2}
GROUPS = "nodes"
_GROUPS_SHARE = 0.1
_MACHINES_SHARE = 0.25
_MESSAGES_SHARE = 0.3
_INSIDE_CALLS_SHARE = 0.35
_UNAIDED_SHARE = 0.25
_CRASHES = ("kill", "cut_power", "cut_power", "crash_repeatedly")
# Their state outlives log GC.
_ACROSS_RESTARTS = ("alter_columns", "alter_ranges", "follow_changes", "retry_late", "write_alone")
_WITH_CLIENTS = ("crash_between_calls", "cut_off_clients", "lose_ddl_responses", "expire_ranges", "restrict_users",
                 "interrupt_ddl", "interrupt_scans", "interrupt_tablet_copy", "race_ddl", "repeat_outdated_requests",
                 "interrupt_calls", "work_during_outage")


def draw_plan(seed: int, only: Collection[str] = ()) -> Plan:
    """only: if it names workloads, no others are drawn; likewise for faults. GROUPS draws only groups of nodes."""
    if GROUPS in only or (not only and random.Random(f"nodes {seed}").random() < _GROUPS_SHARE):
        return draw_group_plan(seed)
    rng = random.Random(seed)
    settings = draw_settings(rng)
    [kind] = rng.choices([*_KINDS], _KINDS.values())
    if kind == "gentle":
        settings = replace(draw_dense_settings(rng, settings), outage_heartbeats_max=rng.choice((5, 30)))
        duration_s = settings.heartbeat_s * 40
        steps = _gentle_steps(rng, duration_s, only)
    elif kind == "dense":
        settings = draw_dense_settings(rng, settings)
        duration_s = settings.heartbeat_s * rng.choice((20, 40))
        steps = _dense_steps(rng, duration_s, only)
    else:
        duration_s = settings.heartbeat_s * rng.choice((30, 60, 120))
        steps = draw_steps(rng, duration_s, only)
    if not only:
        steps = _with_fault_in_turn(rng, seed, duration_s, steps)
    has_faults = any(registry.ACTIONS[step.action].is_fault for step in steps)
    for name in () if only else ("change_tables_inside_calls", *["interrupt_calls"] * has_faults):
        if rng.random() < _INSIDE_CALLS_SHARE:
            steps = (Step(0, name, rng.getrandbits(32)), *steps)
    if not only and rng.random() < _MESSAGES_SHARE:
        steps = (Step(0, "disturb_messages", rng.getrandbits(32)), *steps)
    if not only and rng.random() < _UNAIDED_SHARE:
        settings, steps = without_help(rng, settings), (*steps, *_unaided_steps(rng, settings.heartbeat_s))
    for step in steps:
        for name, needed in registry.ACTIONS[step.action].needs.items():
            value = getattr(settings, name) | needed if isinstance(needed, dict) else needed
            settings = replace(settings, **{name: value})
    if rng.random() < _MACHINES_SHARE:
        settings = replace(settings, machine_count=rng.randint(3, max(3, settings.tserver_count - 1)))
    return Plan(seed, duration_s, settings, steps)


def draw_steps(rng: random.Random, duration_s: float, only: Collection[str] = ()) -> tuple[Step, ...]:
    """Workloads tend to begin early, so that faults meet tables and clients. Without a fault no error has an excuse."""
    registry.load()
    workloads = _draw_names(rng, _actions(False, only), rng.randint(4, 10))
    faults = _draw_names(rng, _actions(True, only), rng.randint(0, 8))
    return _timed(rng, duration_s, workloads, faults)


def _dense_steps(rng: random.Random, duration_s: float, only: Collection[str]) -> tuple[Step, ...]:
    """Few workloads, of which one never rests, and many short faults."""
    registry.load()
    workloads = [*([] if only else ["write_continuously"]), *_draw_names(rng, _actions(False, only), rng.randint(1, 3))]
    workloads += [] if only else rng.sample(_ACROSS_RESTARTS, rng.randint(0, 2))
    crashes = [] if only else rng.choices(_CRASHES, k=rng.randint(2, 6))
    return _timed(rng, duration_s, workloads, [*crashes, *_draw_names(rng, _actions(True, only), rng.randint(2, 6))])


def _gentle_steps(rng: random.Random, duration_s: float, only: Collection[str]) -> tuple[Step, ...]:
    """Few faults, so that the workloads get far, and no later restart clears what an earlier fault has left stuck."""
    registry.load()
    workloads, faults = (_by_weight(rng, _actions(are_faults, only)) for are_faults in (False, True))
    steps = _timed(rng, duration_s, workloads[:4], faults[:1] * rng.randint(1, 2))
    return (Step(0, "break_connections", rng.getrandbits(32)),) * (not only and rng.random() < 0.5) + steps


def _with_fault_in_turn(rng: random.Random, seed: int, duration_s: float, steps: tuple[Step, ...]) -> tuple[Step, ...]:
    """Consecutive seeds go through all faults, so that no search lacks a rare one. Plans without faults stay so."""
    faults = _actions(True, ())
    if not any(step.action in faults for step in steps):
        return steps
    added = Step(round(rng.uniform(0.05, 0.5) * duration_s, 3), faults[seed % len(faults)], rng.getrandbits(32))
    return tuple(sorted((*steps, added), key=lambda step: step.at_s))


def _unaided_steps(rng: random.Random, heartbeat_s: float) -> list[Step]:
    """Faults after which no write wakes a leader, and no changed size makes it send another report."""
    faults = _draw_names(rng, [name for name in _actions(True, ()) if name not in _WITH_CLIENTS], rng.randint(1, 3))
    times_s = sorted(round(heartbeat_s * rng.uniform(12, 20), 3) for _ in faults)
    steps = [Step(at_s, name, rng.getrandbits(32), True) for at_s, name in zip(times_s, faults, strict=True)]
    return [Step(0, "disturb_messages", rng.getrandbits(32), True)] * (rng.random() < _MESSAGES_SHARE) + steps


def _timed(rng: random.Random, duration_s: float, workloads: list[str], faults: list[str]) -> tuple[Step, ...]:
    # The first workload is ahead of the others, or each of them would create a table of its own.
    shares = [(0, workloads[0]), *((0.02 + rng.uniform(0, 0.9) ** 3, name) for name in workloads[1:]),
              *((rng.uniform(0.05, 0.9), name) for name in faults)]
    steps = [Step(round(share * duration_s, 3), name, rng.getrandbits(32)) for share, name in shares]
    return tuple(sorted(steps, key=lambda step: step.at_s))


def _actions(are_faults: bool, only: Collection[str]) -> list[str]:
    known = sorted(name for name, action in registry.ACTIONS.items() if action.is_fault == are_faults)
    return [name for name in known if name in only] or known


def _by_weight(rng: random.Random, actions: list[str]) -> list[str]:
    return sorted(actions, key=lambda name: rng.expovariate(registry.ACTIONS[name].weight))


def _draw_names(rng: random.Random, actions: list[str], count: int) -> list[str]:
    """Small subsets are as likely as large ones, because some bugs need one action several times."""
    subset = _by_weight(rng, actions)[:round(len(actions) ** rng.uniform(0.2, 1))]
    return rng.choices(subset, [registry.ACTIONS[name].weight ** 0.5 for name in subset], k=count)
