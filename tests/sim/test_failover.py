"""A killed leader is replaced soon, whichever way the survivors' messages interleave.

Each survivor notices the reset connection at another moment. Some lack the last operations, and others are still
writing them.
"""
import heapq
from itertools import count
from random import Random

import pytest
from support.effort import tries

from consensus.raft.effects import Role
from consensus.raft.inputs import LeaderLost, Tick
from consensus.raft.timing import MS
from sim.stage import Stage

NOTICE_US_MAX = 60 * MS
DELAY_US_MAX = 10 * MS
SYNC_US_MAX = 40 * MS


def time_without_leader_us(seed: int, voters: str, *, is_tablet: bool) -> int:
    random, stage = Random(seed), Stage()
    leader, *survivors = voters
    stage.perform(f"group {','.join(voters)}")
    if is_tablet:
        stage.perform("it is a tablet")
    for line in (f"start {' '.join(voters)}", "run 50 ms", f"= {leader} leads term 1"):
        stage.perform(line)
    stage.random = random
    for name in survivors:
        stage.machines[name].sync_by_hand = True
    stage.perform(f"propose {leader} 1")
    for name in survivors:
        stage.deliver(lambda _, to, __, name=name: to == name, random.randrange(2))
    stage.perform(f"crash {leader}")
    stage.wire.clear()

    killed_us, order, arrivals_us = stage.now_us, count(), {}
    events = [(killed_us + random.randrange(us), next(order), name, event) for name in survivors
              for us, event in ((NOTICE_US_MAX, LeaderLost(leader)), (SYNC_US_MAX, "sync"))]
    heapq.heapify(events)
    while not any(stage.replica(name).raft.state.role is Role.LEADER for name in survivors):
        tick_us, name = min((stage.machines[name].tick_us, name) for name in survivors)
        if events and events[0][0] <= tick_us:
            stage.now_us, _, name, event = heapq.heappop(events)
        else:
            stage.now_us, stage.machines[name].tick_us, event = max(stage.now_us, tick_us), None, Tick()
        stage.sync(name) if event == "sync" else stage.step(name, event)
        for sender, to, message in stage.wire:
            # Requests and responses use different connections, each of which keeps its order.
            way = sender, to, type(message)
            arrivals_us[way] = max(arrivals_us.get(way, 0), stage.now_us + random.randrange(DELAY_US_MAX))
            heapq.heappush(events, (arrivals_us[way], next(order), to, message))
        stage.wire.clear()
    return stage.now_us - killed_us


@pytest.mark.parametrize("is_tablet", [True, False])
@pytest.mark.parametrize("voters", ["abc", "abcde"])
def test_a_killed_leader_is_replaced_within_300_ms(voters, is_tablet):
    times_us = {seed: time_without_leader_us(seed, voters, is_tablet=is_tablet) for seed in range(tries(40))}
    assert {seed: us for seed, us in times_us.items() if us > 300 * MS} == {}
