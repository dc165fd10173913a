"""A plugin of pytest: the full tier runs in several processes (pytest-xdist), all tests of a file in one of them.

Named files and small directories run without workers, and so does a run with `-n 0`, `-s` or `--pdb`.
The full tier takes long, so it names each test that fails at once.
"""
import gc
import os
from collections.abc import Generator
from pathlib import Path

import pytest
from support.plugins import durations

WORKERS_PER_CORE = 2        # tests with servers mostly wait
WORKERS_MAX = 12            # each one collects all tests
FILES_MIN = 8
YOUNG_OBJECTS_MAX = 20_000  # between two collections; models and twins make many, and few are in cycles


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, object, object]:
    option = config.option
    if option.full and config.pluginmanager.hasplugin("xdist") and not hasattr(config, "workerinput"):
        if option.numprocesses is None and _is_worth_workers(config):
            option.numprocesses = min(WORKERS_PER_CORE * len(os.sched_getaffinity(0)), WORKERS_MAX)
        if option.numprocesses and option.dist == "no":
            option.dist, option.loadscopereorder = "loadfile", False
            # All workers must collect the same tests in the same order, also where parameters come from a set.
            os.environ.setdefault("PYTHONHASHSEED", "0")
    return (yield)


def pytest_report_teststatus(report: pytest.TestReport, config: pytest.Config) -> tuple[str, str, str] | None:
    if report.failed and report.when == "call" and config.option.full and config.get_verbosity() <= 0:
        return "failed", f"\nFAILED {report.nodeid}\n", "FAILED"
    return None


def _is_worth_workers(config: pytest.Config) -> bool:
    if config.option.usepdb or config.option.capture == "no":
        return False
    return sum(1 for place in config.args if os.path.isdir(place) for _ in Path(place).rglob("test_*.py")) >= FILES_MIN


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Collected tests live to the end, so the garbage collector need not walk through them again and again."""
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.collect()
        gc.freeze()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """The longest files begin first."""
    if hasattr(config, "workerinput"):
        seconds = durations.recorded(config)
        items.sort(key=lambda item: (-seconds[file := durations.file_of(item.nodeid)], file))
