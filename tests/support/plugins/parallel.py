"""A plugin of pytest: folders of tests run in several processes (pytest-xdist), each file whole in one of them.

Named files and small folders run without workers, and so does a run with `-n 0`, `-s` or `--pdb`.
"""
from __future__ import annotations

import gc
import itertools
import os
import random
from collections.abc import Generator
from pathlib import Path

import pytest

WORKERS_PER_CORE = 2        # tests with servers mostly wait
WORKERS_MAX = 12            # each one collects all tests
FILES_MIN = 8
YOUNG_OBJECTS_MAX = 20_000  # between two collections; models and twins make many, and few are in cycles
# These begin first, so that no long file is left for the end. Files that wait alternate with files that compute.
LONGEST = (
    "sim/cluster/test_seeds", "differential/test_differential",
    "sim/test_simulator", "cluster/test_faults", "interop/test_rowset_interop", "interop/test_master_interop",
    "interop/test_tserver_interop", "crash/test_tablet_flush_crash", "interop/test_client_failover",
    "crash/test_log_crash", "interop/test_replica_interop", "interop/test_java_client", "crash/test_block_crash",
    "interop/test_table_commands", "soak/test_soak", "crash/test_rowset_crash", "interop/test_history_interop",
    "sim/test_mutations", "unit/replica/test_replica_group", "sim/test_stack", "unit/docs/test_docs_samples",
    "unit/tablet/test_maintenance_load", "unit/tablet/test_predicate_scans",
)


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, object, object]:
    option = config.option
    if config.pluginmanager.hasplugin("xdist") and not hasattr(config, "workerinput"):
        if option.numprocesses is None and _is_worth_workers(config):
            option.numprocesses = min(WORKERS_PER_CORE * len(os.sched_getaffinity(0)), WORKERS_MAX)
        if option.numprocesses and option.dist == "no":
            option.dist, option.loadscopereorder = "loadfile", False
            # All workers must collect the same tests in the same order, also where parameters come from a set.
            os.environ.setdefault("PYTHONHASHSEED", str(random.randrange(1, 1 << 32)))
    return (yield)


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


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, pytest.CollectReport, object]:
    """Each worker begins elsewhere in a folder, so that one of them compiles a file and the others find it cached."""
    report = yield
    worker = getattr(collector.config, "workerinput", None)
    if worker is not None and isinstance(collector, pytest.Directory):
        first = len(report.result) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
        report.result = report.result[first:] + report.result[:first]
    return report


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if hasattr(config, "workerinput"):
        places: dict[str, float] = {f"tests/{name}.py": place for place, name in enumerate(LONGEST)}
        files = sorted(set(map(_file_of, items)))
        for folder, in_folder in itertools.groupby(files, lambda file: file.split("/")[:2]):
            # The other files of a folder are spread over the run, or all workers would wait for servers at once.
            others = [file for file in in_folder if file not in places]
            end = 1.0 if folder == ["tests", "unit"] else 0.8    # the run ends with short files
            places |= {file: len(LONGEST) + end * number / len(others) for number, file in enumerate(others)}
        items.sort(key=lambda item: (places[_file_of(item)], _file_of(item)))


def _file_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]
