"""A plugin of pytest: the two tiers of tests. docs/contributing.md describes them and the markers.

`pytest tests` runs the first tier, whose results do not depend on elapsed time. Its tests run on the simulated kernel
(forked.py). One that needs Linux itself has the marker `real_kernel`, and may use no timer (guards.py).
`pytest` alone runs a sample of that tier (sample.py).
`pytest --full` runs all tests on Linux (parallel.py), except those that have the marker `simulated`.
"""
import os
import re
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]
MARKERS = {
    "real_kernel": "first tier, but on Linux: forks, talks to a child or sends a signal, and uses no timer",
    "real_time": "full tier only: depends on real timers, servers or sockets",
    "slow": "full tier only: a search, or a test that needs more than about half a second of CPU time",
    "simulated": "first tier only: depends on timers that a stall of a real machine would fire",
    "simulated_servers": "also in the first tier, where each LocalCluster of its file runs on simulated hosts",
    "shared_fork": "first tier: the files of its directory run in one fork, because they share an expensive fixture",
    "as_root": "skipped for other users; it must be in the full tier, which .ci/run runs as the user who started it",
    "not_as_root": "skipped for root; it must be in the first tier, whose sample .ci/run runs as an ordinary user",
}
# The markers that all tests in a directory have. Scripted tests start their own simulations, from one worker.
DIRECTORY_MARKERS = {
    "differential": "real_time", "interop": "real_time", "local": "real_time", "soak": "real_time",
    "sim/cluster/scripted": "real_kernel simulated shared_fork",
}
_LEFT_OUT_COUNT = pytest.StashKey[int]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="run the full tier: all tests, on the real kernel")
    parser.addoption("--no-skips", action="store_true", help="fail a skip whose reason is not in tests/skips.txt")


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in MARKERS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("simulated_servers") and not item.get_closest_marker("interop"):
        return
    for directory, names in DIRECTORY_MARKERS.items():
        if item.nodeid.startswith(f"tests/{directory}/"):
            for name in names.split():
                item.add_marker(name)


def _runs(item: pytest.Item, *, is_full: bool) -> bool:
    """Every test runs in at least one tier."""
    names = {mark.name for mark in item.iter_markers()}
    if names & {"real_time", "slow"}:
        return is_full
    return not (is_full and "simulated" in names)


def _skip_for_other_users(item: pytest.Item) -> None:
    """A test that needs one kind of user must be in the tier that the checks run as that user."""
    for marker, needs_root in ("as_root", True), ("not_as_root", False):
        if item.get_closest_marker(marker):
            if not _runs(item, is_full=needs_root):
                raise pytest.UsageError(f"{item.nodeid} has the marker {marker}: {MARKERS[marker]}")
            if needs_root != (os.geteuid() == 0):
                item.add_marker(pytest.mark.skip("needs root" if needs_root else "permissions do not bind root"))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        _skip_for_other_users(item)
    kept = [item for item in items if _runs(item, is_full=config.option.full)]
    left_out = [item for item in items if not _runs(item, is_full=config.option.full)]
    items[:] = kept
    config.hook.pytest_deselected(items=left_out)
    config.stash[_LEFT_OUT_COUNT] = len(left_out)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if count := config.stash.get(_LEFT_OUT_COUNT, 0):
        how = "without --full" if config.option.full else "with --full"
        terminalreporter.write_line(f"{count} deselected tests run only {how}")


def _expected_skips() -> Iterator[str]:
    return (line for line in (TESTS / "skips.txt").read_text().splitlines() if line and not line.startswith("#"))


def _fail_unexpected_skip(report: pytest.TestReport | pytest.CollectReport, config: pytest.Config) -> None:
    if config.option.no_skips and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2]
        if not any(re.search(pattern, reason) for pattern in _expected_skips()):
            report.outcome, report.longrepr = "failed", f"--no-skips: {reason}"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_unexpected_skip(report, item.config)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, pytest.CollectReport, object]:
    report = yield
    _fail_unexpected_skip(report, collector.config)
    return report
