"""A plugin of pytest: counts of what the crash and fault tests went through, printed at the end of the run."""
from collections.abc import Generator
from dataclasses import dataclass, field

import pytest


@dataclass
class Counts:
    """states: digests of the directories that a crash left. faults: calls that were made to fail. runs: scripts."""

    tried: int = 0
    states: set[bytes] = field(default_factory=set)
    faults: int = 0
    runs: set[str] = field(default_factory=set)


COUNTS = pytest.StashKey[Counts]()       # of a file whose tests have ended
_total = Counts()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo) -> Generator[None, pytest.TestReport, object]:
    """A file's counts travel with its last report, because another process prints them."""
    report = yield
    if call.when == "teardown" and (counts := item.config.stash.get(COUNTS, None)):
        report.crash_counts = counts.tried, [state.hex() for state in counts.states], counts.faults
        del item.config.stash[COUNTS]
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    tried, states, faults = getattr(report, "crash_counts", (0, (), 0))
    _total.tried += tried
    _total.states.update(map(bytes.fromhex, states))
    _total.faults += faults


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if _total.tried or _total.faults:
        terminalreporter.write_line(f"crash states tried: {_total.tried} ({len(_total.states)} distinct), "
                                    f"faults injected: {_total.faults}")
