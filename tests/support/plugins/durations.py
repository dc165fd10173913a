"""A plugin of pytest: `--record-durations` writes how long each file of tests took into tests/durations.json.

Both tiers begin with the longest files, so that none of them is left for the end.
"""
from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest

FILE = Path(__file__).parents[2] / "durations.json"
RECORDED_S_MIN = 2


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", action="store_true", help=f"update tests/{FILE.name} with this run's files")


def file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


def recorded(config: pytest.Config) -> Counter[str]:
    """Return the seconds of each file in the tier that runs. Short files have 0."""
    return Counter(json.loads(FILE.read_text())[_tier(config)])


def _tier(config: pytest.Config) -> str:
    return "full" if config.option.full else "first"


class _Recorder:
    def __init__(self) -> None:
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[file_of(report.nodeid)] += report.duration

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        config, tiers = session.config, json.loads(FILE.read_text())
        files = {**tiers[_tier(config)], **self._seconds}
        tiers[_tier(config)] = {file: round(seconds) for file, seconds in files.items()
                                if seconds >= RECORDED_S_MIN and (config.rootpath / file).exists()}
        FILE.write_text(json.dumps(tiers, indent=1, sort_keys=True) + "\n")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.record_durations and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder())
