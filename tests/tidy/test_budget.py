"""The first tier stays quick. `pytest --record-durations` updates the figures that this reads."""
from __future__ import annotations

import json

from tidy.sources import ROOT

# Files under two seconds are not recorded. With those, the tier takes about as long as this sum on two cores.
TIER_S_MAX = 330
FILE_S_MAX = 30


def test_the_first_tiers_recorded_durations_are_within_their_budget() -> None:
    seconds = json.loads((ROOT / "tests/durations.json").read_text())["first"]
    assert sum(seconds.values()) <= TIER_S_MAX, "mark tests as slow or sampled, or make them cheaper"
    assert not {file: took for file, took in seconds.items() if took > FILE_S_MAX}
    assert not [file for file in seconds if not (ROOT / file).exists()]
