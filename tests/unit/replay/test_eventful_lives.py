"""Rebuilds after what operators do, compared with a model: the right content or a refusal, never another."""
from pathlib import Path

import pytest
from support.effort import tries
from support.models.eventful_life import EventfulLog, EventfulTablet

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize("seed", sorted({*range(tries(10)), 22, 45}))       # These two truncate between two moves.
def test_a_log(tmp_path: Path, seed: int) -> None:
    EventfulLog(tmp_path, seed).live_through(8)


@pytest.mark.parametrize("seed", range(tries(4)))
def test_a_tablet(tmp_path: Path, seed: int) -> None:
    EventfulTablet(tmp_path, seed).live_through(8)
