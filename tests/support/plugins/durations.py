"""A plugin of pytest: `--record-durations` writes how long each file of tests took into tests/durations.json.

Both tiers begin with the longest files, so that none of them is left for the end, and the first tier's figures decide
the size of each file's sample. They are elapsed times, so record them on an idle machine.
"""
import json
from collections import defaultdict
from pathlib import Path

import pytest

FILE = Path(__file__).parents[2] / "durations.json"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", action="store_true", help=f"update tests/{FILE.name} with this run's files")


def file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


def recorded(config: pytest.Config) -> defaultdict[str, float]:
    """Return the seconds of each file in the tier that runs. A file without a record has 0."""
    return defaultdict(float, json.loads(FILE.read_text())[_tier(config)])


def _tier(config: pytest.Config) -> str:
    return "full" if config.option.full else "first"


class _Recorder:
    def __init__(self) -> None:
        self._collected: dict[str, float] = {}      # A file without tests in this tier is recorded too.
        self._seconds: defaultdict[str, float] = defaultdict(float)

    def pytest_pycollect_makemodule(self, module_path: Path, parent: pytest.Collector) -> None:
        self._collected[str(module_path.relative_to(parent.config.rootpath))] = 0

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[file_of(report.nodeid)] += report.duration

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        config, tiers = session.config, json.loads(FILE.read_text())
        files = self._collected | tiers[_tier(config)] | self._seconds
        tiers[_tier(config)] = {file: round(seconds, 2) for file, seconds in files.items()
                                if (config.rootpath / file).exists()}
        FILE.write_text(json.dumps(tiers, indent=1, sort_keys=True) + "\n")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.record_durations and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder())
