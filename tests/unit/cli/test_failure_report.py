"""Signals end a command only after it has undone its changes."""
import signal
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, signal, sys, time, click
from kudu_storage.client.admin.advice import Step
from kudu_storage.cli.online.failure_report import reporting_changes
from kudu_storage.client.shared_loop import SharedLoop

time.monotonic = lambda: 0.0

async def undo():
    signal.raise_signal(int(sys.argv[1]))
    await asyncio.sleep(0)

async def change(undo_log):
    async with undo_log.undoing():
        undo_log.record("server", "state", Step("It is left."), undo, "It is undone.")
        signal.raise_signal(int(sys.argv[1]))
        await asyncio.Event().wait()

with click.Context(click.Command("change")), reporting_changes((), dies_of_signal=sys.argv[2] == "True") as undo_log:
    SharedLoop().run(change(undo_log))
"""


@pytest.mark.slow
@pytest.mark.real_kernel
@pytest.mark.parametrize(("number", "dies_of_signal"), [(signal.SIGTERM, True), (signal.SIGHUP, False)])
def test_a_signal_that_comes_twice_does_not_end_the_undoing(number, dies_of_signal):
    done = subprocess.run([sys.executable, "-c", PROGRAM, str(number.value), str(dies_of_signal)], capture_output=True,
                          text=True, check=False, preexec_fn=lambda: signal.signal(number, signal.SIG_DFL))
    assert done.stderr == "Aborted: interrupted.\n  - It is undone.\n"
    assert done.returncode == (-number if dies_of_signal else 1)
