"""Proposals' timeouts on a clock that does not wait."""
import asyncio

from support.virtual_time import run

from consensus.member._native import TICKS_PER_S, Call, Timeouts
from kudu_storage.errors import Timeout


def call() -> Call:
    return Call(asyncio.get_running_loop().create_future(), 1, False)


def test_each_proposal_expires_at_its_deadline_and_not_before() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        timeouts = Timeouts(loop)
        expired: dict[float, float] = {}
        calls, began = [], loop.time()
        for seconds in (5.0, 0.5, 2.0, 0.5):
            calls.append(made := call())
            timeouts.add(made, seconds)
            made.future.add_done_callback(lambda _, s=seconds: expired.update({s: loop.time() - began}))
        await asyncio.wait([c.future for c in calls])
        await asyncio.sleep(0)
        assert sorted(expired) == [0.5, 2.0, 5.0]
        assert all(s <= passed <= s + 2 / TICKS_PER_S for s, passed in expired.items())
        for made in calls:
            error = made.future.exception()
            assert isinstance(error, Timeout) and error.maybe_applied
    run(main())


def test_a_finished_proposal_leaves_no_entry_and_no_timer() -> None:
    async def main() -> None:
        timeouts = Timeouts(asyncio.get_running_loop())
        reported, failed, waits = call(), call(), call()
        for made in (reported, failed):
            timeouts.add(made, 1.0)
        timeouts.add(waits, 3.0)
        reported.settle("result")
        failed.fail(Timeout("otherwise", maybe_applied=True))
        assert len(timeouts._wheel) == 1
        await asyncio.wait([waits.future])
        assert reported.future.result() == "result" and "otherwise" in str(failed.future.exception())
        assert "timed out waiting for the proposal" in str(waits.future.exception())
        assert timeouts._wheel.timer is None and len(timeouts._wheel) == 0
    run(main())


def test_close_drops_pending_timeouts_but_later_ones_still_fire() -> None:
    async def main() -> None:
        timeouts = Timeouts(asyncio.get_running_loop())
        made = call()
        timeouts.add(made, 0.1)
        timeouts.close()
        later = call()
        timeouts.add(later, 0.1)        # the same tick; whoever closed it goes on
        await asyncio.wait([later.future])
        assert isinstance(later.future.exception(), Timeout) and not made.future.done()
    run(main())
