"""Work that follows a callback of an event loop within the same turn."""
from functools import partial

import pytest

from kudu_storage._native.base import follow_up, with_follow_ups


class Loop:
    def __init__(self):
        self.soon, self.errors = [], []
        self.call_soon, self.call_exception_handler = self.soon.append, self.errors.append


def test_follow_ups_run_in_order_after_the_outermost_callback():
    loop, seen = Loop(), []

    def callback():
        follow_up(loop, lambda: follow_up(loop, partial(seen.append, 3)))
        follow_up(loop, lambda: 1 / 0)
        with_follow_ups(loop, lambda: follow_up(loop, partial(seen.append, 2)))
        seen.append(1)

    with_follow_ups(loop, callback)
    assert seen == [1, 2, 3] and not loop.soon
    assert [type(error["exception"]) for error in loop.errors] == [ZeroDivisionError]


def test_a_follow_up_outside_a_loop_callback_waits_for_the_next_iteration():
    loop = Loop()
    follow_up(loop, min)
    with_follow_ups(Loop(), lambda: follow_up(loop, max))
    assert loop.soon == [min, max]


def test_a_follow_up_that_reschedules_itself_yields_to_the_loop():
    loop = Loop()

    def again():
        follow_up(loop, again)

    with_follow_ups(loop, again)
    assert loop.soon == [again]


def test_an_interrupt_loses_no_follow_up():
    def interrupted():
        raise KeyboardInterrupt

    loop = Loop()
    with pytest.raises(KeyboardInterrupt):
        with_follow_ups(loop, lambda: (follow_up(loop, interrupted), follow_up(loop, min)))
    follow_up(loop, max)
    assert loop.soon == [min, max]
