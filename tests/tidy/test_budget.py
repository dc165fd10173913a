"""The first tier and its sample stay quick. `pytest --record-durations FILE...` updates the figures that this reads."""
import json

from support.plugins.durations import FILE
from support.plugins.sample import FILE_S, sample_of
from tidy.sources import ROOT, name_of

SECONDS = json.loads(FILE.read_text())["first"]
# These are seconds on one core. A sample takes longer than its share, since it has each file's first test and fixtures.
SAMPLE_S_MAX = 125
TIER_S_MAX = 1200
FILE_S_MAX = 60


def test_each_file_of_tests_has_a_recorded_duration() -> None:
    files = {name_of(path) for path in (ROOT / "tests").rglob("test_*.py")}
    assert not files - SECONDS.keys(), "run pytest --record-durations on these files"
    assert not SECONDS.keys() - files, "remove these files from tests/durations.json"


def test_the_first_tier_and_its_sample_are_within_their_budgets() -> None:
    assert sum(min(took, FILE_S) for took in SECONDS.values()) <= SAMPLE_S_MAX, "lower FILE_S in sample.py"
    assert sum(SECONDS.values()) <= TIER_S_MAX, "mark tests as slow, or make them cheaper"
    assert not {file: took for file, took in SECONDS.items() if took > FILE_S_MAX}


def test_the_sample_has_all_of_a_short_file_and_a_share_of_a_long_one() -> None:
    nodeids = [*(f"test_cases[{number}]" for number in range(10)), "test_one", "test_another"]
    assert sorted(sample_of(nodeids, 0)) == sorted(sample_of(nodeids, FILE_S)) == sorted(nodeids)
    quarter = sample_of(nodeids, 4 * FILE_S)
    assert sorted(nodeid.partition("[")[0] for nodeid in quarter) == ["test_another", "test_cases", "test_one"]
    assert quarter == sample_of(nodeids[::-1], 4 * FILE_S)
    assert sample_of(nodeids, 1000 * FILE_S) == quarter[:1]
