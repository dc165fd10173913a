"""When an applier takes its turns, by a clock that only apply() moves."""
from types import SimpleNamespace

import pytest

from consensus.member._native import Applicable
from consensus.replica.state_machine import MachineApplier
from kudu_storage._native.base import with_follow_ups


class Surroundings:
    """An applier's loop, log and state machine. Each batch has one operation, which takes 2 ms."""

    def __init__(self):
        self.now_s, self.next_turn = 0.0, []
        self.call_soon = self.next_turn.append

    def time(self):
        return self.now_s

    def applicable(self, first, last):
        return Applicable([SimpleNamespace(payload=b"")], [(1, first, first, 0, 1, None)])

    def apply(self, operation):
        self.now_s += 0.002


@pytest.mark.parametrize("at_first", [1, 7], ids=["each result brings a commit", "all are committed at once"])
def test_applying_follows_its_commit_at_once_and_gives_the_loop_a_turn_after_5_ms(at_first):
    around, failures = Surroundings(), []
    applier = MachineApplier(around, around, around, applied=0, commits_until=7, on_failed=failures.append,
                      on_applied=lambda term, index, results: applier.commit(min(index + 1, 7)))
    with_follow_ups(around, lambda: applier.commit(at_first))
    reached = [applier.applied]
    while around.next_turn:
        around.next_turn.pop()()
        reached.append(applier.applied)
    assert reached == [3, 6, 7] and not failures
