"""Tasks that append in a loop form two groups if they run longer than a sync takes, and otherwise one."""
from __future__ import annotations

import asyncio
import time

import pytest
from sim.cluster.world import Disk

from kudu_storage import Log

pytestmark = pytest.mark.simulated      # All times here are simulated.
TASK_COUNT, TURN_COUNT = 8, 40


def turn_and_syncs(tmp_path, *, sync_s, step_s, delay_s=0.0):
    """Return the seconds and the syncs in which each task appends once. Half of the tasks begin late."""
    async def produce(number):
        await asyncio.sleep(delay_s * (number % 2))
        for _ in range(TURN_COUNT):
            time.sleep(step_s)
            await log.append(b"entry")

    async def main():
        await asyncio.gather(*map(produce, range(TASK_COUNT)))

    disk = Disk(tmp_path / "disk", "host")
    disk.set_sync_time(sync_s)
    with Log.open(disk.path / "log", create=True) as log:
        log.append(b"first").wait()
        began, sync_count = time.monotonic(), log.stats()["syncs"]
        asyncio.run(main())
        assert log.durable.index == 1 + TASK_COUNT * TURN_COUNT
        return (time.monotonic() - began) / TURN_COUNT, (log.stats()["syncs"] - sync_count) / TURN_COUNT


def test_slow_tasks_run_while_the_others_are_synced(tmp_path):
    turn_s, syncs = turn_and_syncs(tmp_path, sync_s=200e-6, step_s=50e-6)
    assert 1.9 < syncs < 2.1 and turn_s < 550e-6        # The steps and a sync after them take 600 us.


@pytest.mark.parametrize("delay_s", [0, 0.002], ids=["together", "apart"])
def test_fast_tasks_share_each_sync_however_they_began(tmp_path, delay_s):
    turn_s, syncs = turn_and_syncs(tmp_path, sync_s=0.005, step_s=50e-6, delay_s=delay_s)
    assert syncs < 1.1 and turn_s < 0.006
