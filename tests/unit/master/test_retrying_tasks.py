"""The backoff of the leader master's tasks, in virtual time."""
import asyncio

import pytest
from support.virtual_time import run

from kudu_servers.master.leader.retrying_tasks import RetryingTasks
from kudu_storage.errors import DiskError


@pytest.mark.parametrize(("is_started_again", "pause_s"), [(False, 10), (True, 1)])
def test_a_task_that_keeps_failing_backs_off_even_if_each_failure_starts_it_again(is_started_again, pause_s):
    async def main():
        tasks, times = RetryingTasks(None, None), []

        async def attempt():
            times.append(asyncio.get_running_loop().time())
            if len(times) < 15:
                if is_started_again:
                    tasks.start("deleting", attempt)
                raise DiskError("the disk has failed")

        tasks.start("deleting", attempt)
        await asyncio.sleep(600)
        assert len(times) == 15 and times[-1] - times[-2] == pytest.approx(pause_s, abs=0.01)

    run(main())
