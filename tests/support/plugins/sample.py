"""A plugin of pytest: without paths and selections, it runs only a sample of the first tier.

Each file has the same time. Of a file that takes longer, by tests/durations.json, the sample has the share of the tests
that fits, and at least one. The tidy tests are left to `.ci/run check`.
"""
import itertools
import math
import zlib
from collections import defaultdict
from pathlib import Path

import pytest
from support.plugins import durations

FILE_S = 0.25
TIDY = Path(__file__).parents[2] / "tidy"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample", action="store_true", help="run only the sample of the named files, as `pytest` does")


def pytest_configure(config: pytest.Config) -> None:
    option = config.option
    selects = (config.args_source is not pytest.Config.ArgsSource.TESTPATHS or option.keyword or option.markexpr
               or getattr(option, "lf", False))
    if option.sample or not (selects or option.full or option.record_durations):
        config.pluginmanager.register(_Sampler())


def sample_of(nodeids: list[str], seconds: float) -> list[str]:
    """Choose among the tests of one file, which take so many seconds together.

    Each function gets one case before any gets a second. Otherwise a hash decides, so that no part of a file or of a
    list of cases is preferred.
    """
    turns: defaultdict[str, itertools.count[int]] = defaultdict(itertools.count)
    shuffled = sorted(nodeids, key=lambda nodeid: zlib.crc32(nodeid.encode()))
    ordered = sorted(shuffled, key=lambda nodeid: next(turns[nodeid.partition("[")[0]]))
    return ordered[:math.ceil(len(ordered) * (FILE_S / max(seconds, FILE_S)))]


class _Sampler:
    def __init__(self) -> None:
        self._left_out: list[pytest.Item] = []

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return collection_path == TIDY or None

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        seconds, files = durations.recorded(config), defaultdict(list)
        for item in items:
            files[durations.file_of(item.nodeid)].append(item.nodeid)
        chosen = {nodeid for file, nodeids in files.items() for nodeid in sample_of(nodeids, seconds[file])}
        # The checks run nothing else as an ordinary user.
        chosen |= {item.nodeid for item in items if item.get_closest_marker("not_as_root")}
        self._left_out = [item for item in items if item.nodeid not in chosen]
        items[:] = [item for item in items if item.nodeid in chosen]
        config.hook.pytest_deselected(items=self._left_out)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_line(f"{len(self._left_out)} deselected tests are not in this sample; name a file or a "
                                    "directory to run all of its tests")
