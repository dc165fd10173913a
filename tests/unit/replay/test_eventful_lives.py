"""Rebuilds after what operators do, compared with a model: the right content or a refusal, never another."""
from __future__ import annotations

from pathlib import Path

import pytest
from released.earlier_build import COMPARING_COMMIT, earlier_packages
from support.effort import tries
from support.models.eventful_life import EventfulLog, EventfulTablet

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize("seed", sorted({*range(tries(10)), 22, 45}))       # These two truncate between two moves.
def test_a_log(tmp_path: Path, seed: int) -> None:
    EventfulLog(tmp_path, seed).live_through(8)


@pytest.mark.parametrize("seed", range(tries(4)))
def test_a_tablet(tmp_path: Path, seed: int) -> None:
    EventfulTablet(tmp_path, seed).live_through(8)


@pytest.mark.parametrize("kind", [EventfulLog, EventfulTablet])
@pytest.mark.parametrize("seed", sorted({*range(100, 100 + tries(4)), 115, 133, 214, 302}))
def test_with_release_0_5_in_between(tmp_path: Path, kind: type, seed: int) -> None:
    """In the four named seeds, a log continues a timeline whose last segment it has truncated."""
    packages, life = earlier_packages(COMPARING_COMMIT), kind(tmp_path, seed)

    def earlier_release() -> None:
        life.run_earlier_release(packages)

    life.live_through(6, [earlier_release] * 2)
