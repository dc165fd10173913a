"""`pytest bench` runs the benchmarks of the log's throughput and cache, and `pytest bench --micro` all others.

The former print rates beside those of a C program (shared/rates.py) in place of pytest-benchmark's table of times.
"""
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from bench.shared.rates import rate_tables

BESIDE_C: Final = ("test_throughput.py", "test_cache.py")
_RESULTS: Final = pytest.StashKey[list[dict[str, Any]]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--micro", action="store_true", help="run the micro-benchmarks instead of the log's benchmarks")
    parser.addoption("--rounds", type=int, default=3, help="rounds of each of the log's benchmarks (default: 3)")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """pytest does not ask about a file that the command line names, so such a file always runs."""
    if collection_path.match("test_*.py") and (collection_path.name in BESIDE_C) == config.getoption("micro", False):
        return True
    return None


@pytest.fixture(scope="session")
def work_dir(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("bench")
    yield directory
    shutil.rmtree(directory)


def pytest_benchmark_group_stats(config: pytest.Config, benchmarks: list[dict[str, Any]]) -> None:
    """Only this hook is given the saved results of --benchmark-compare together with the new ones."""
    config.stash[_RESULTS] = [result for result in benchmarks if "limit_entries_per_s" in result["extra_info"]]
    session = config.pluginmanager.getplugin("pytest-benchmark")
    if len(config.stash[_RESULTS]) == len(benchmarks) and not (session.verbose or session.histogram):
        session.quiet = True


@pytest.hookimpl(tryfirst=True)     # --benchmark-compare-fail raises in pytest-benchmark's own summary.
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    for title, lines in rate_tables(config.stash.get(_RESULTS, [])).items():
        terminalreporter.section(title, sep="-")
        for line in lines:
            terminalreporter.write_line(line)
