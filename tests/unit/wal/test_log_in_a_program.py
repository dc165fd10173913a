"""A log does not block the event loop or the greenlets of the program that embeds it."""
import asyncio
import subprocess
import sys
import time

import pytest
from support.waiting import in_loop

from kudu_storage import Log

GREENLETS = """
from gevent import monkey
monkey.patch_all()
import gevent, sys
from kudu_storage import Log

with Log.open(sys.argv[1], create=True) as log:
    reader = gevent.spawn(lambda: [bytes(entry) for entry in log.tail()])
    for payload in b"one", b"two":
        gevent.sleep(0.01)      # The reader begins to wait.
        log.append(payload).wait()
    gevent.sleep(0.01)
print(reader.get())
"""


async def longest_pause_s(items):
    """How long other tasks had to wait while a loop took a millisecond for each item."""
    async def tick():
        while True:
            await asyncio.sleep(0)
            turns.append(len(seen))

    turns, seen = [0], []
    ticker = asyncio.create_task(tick())
    async for item in items:
        seen.append(item)
        time.sleep(0.001)
        if len(seen) == 300:
            break
    ticker.cancel()
    return 0.001 * max(later - earlier for earlier, later in zip(turns, [*turns[1:], 300], strict=True))


@in_loop
async def test_async_for_over_a_backlog_lets_other_tasks_run(tmp_path):
    with Log.open(tmp_path / "log", create=True) as log:
        log.append_many([b"x"] * 300).wait()
        assert await longest_pause_s(log.tail()) < 0.01


@pytest.mark.real_time
def test_a_greenlet_that_tails_a_log_lets_others_append(tmp_path):
    pytest.importorskip("gevent")
    done = subprocess.run([sys.executable, "-c", GREENLETS, tmp_path], capture_output=True, text=True, timeout=120)
    assert done.stdout == "[b'one', b'two']\n", done.stderr
