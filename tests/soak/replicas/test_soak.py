"""A short soak, and that it notices what it is there for. For hours: `python -m soak replicas --minutes 480`."""
import asyncio
from pathlib import Path
from random import Random

import pytest

from soak.harness import Broken
from soak.replicas.faults import Deafen, Fault, Kill, Part, StopTwo, leaves_majority
from soak.replicas.group import APPLIED, NOT_APPLIED, UNKNOWN, Group, compare
from soak.replicas.run import Plan, soak

# A busy machine is not what is tested.
PATIENCE = 50.0


@pytest.mark.slow
def test_a_group_goes_on_after_each_fault_and_keeps_its_promises(tmp_path: Path) -> None:
    plan = Plan(seed=5, faults=15, patience=PATIENCE, options={"snapshot_every": "64KiB"})
    tally = asyncio.run(soak(tmp_path, plan))
    assert tally.count >= 15 and tally.silences


def test_outcomes_reported_to_clients_are_checked_against_what_was_applied() -> None:
    reported = {0: bytes([APPLIED, NOT_APPLIED, UNKNOWN, UNKNOWN]), 1: b""}
    compare(reported, {0: bytes([1, 0, 1])})
    for applied in ([0, 0, 0], [2, 0, 0], [1, 1, 0], [1, 0, 2], [1, 0, 0, 0, 1]):
        with pytest.raises(Broken):
            compare(reported, {0: bytes(applied)})


def test_a_group_must_go_on_while_two_hear_each_other(tmp_path: Path) -> None:
    group = Group(tmp_path, {})

    def fault(kind: type[Fault], victim: str) -> Fault:
        luck = Random(1)
        assert luck.random() < 0.5, "else it is not the leader's"
        return kind(group, Random(1), victim)

    assert leaves_majority([fault(Kill, "a")], "abc")
    assert leaves_majority([fault(Part, "a")], "abc")               # by way of the third
    assert leaves_majority([fault(Deafen, "a"), fault(Kill, "a")], "abc")
    assert not leaves_majority([fault(Kill, "a"), fault(Deafen, "b")], "abc")
    assert not leaves_majority([fault(StopTwo, "a")], "abc")
