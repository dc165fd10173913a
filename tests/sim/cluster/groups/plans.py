"""Draws the plan for a group of nodes from a seed."""
import random

from sim.cluster.groups.actions import ACTIONS
from sim.cluster.knobs import draw_knobs
from sim.cluster.nodes import FLAGS, UNENCRYPTED
from sim.cluster.plan import Plan, Settings, Step


def draw_group_plan(seed: int) -> Plan:
    """Most faults follow another step closely, so that they meet a refill or a change of the membership."""
    rng = random.Random(seed)
    settings = Settings(
        master_count=0, tserver_count=0, node_count=rng.choice((1, 3, 3, 3, 5)), knobs=draw_knobs(rng, 0.3),
        preempt_one_in=rng.choice((0, 0, 50, 500)), stall_s=rng.choice((0.0002, 0.005, 0.05)),
        flags={**FLAGS, **UNENCRYPTED, "flush_threshold_secs": rng.choice((1, 120))})
    faults = [name for name, action in ACTIONS.items() if action.is_fault]
    steps = [Step(0, name, rng.getrandbits(32)) for name in ACTIONS if name not in faults for _ in range(2)]
    at_s = 1.0
    for name in rng.choices(faults, [ACTIONS[name].weight for name in faults], k=rng.randint(4, 12)):
        steps.append(Step(at_s := round(at_s + rng.choice((0.3, 2, 8)) * rng.random(), 3), name, rng.getrandbits(32)))
    return Plan(seed, at_s + 5, settings, tuple(steps))
