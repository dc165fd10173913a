"""A plugin of pytest: counts of what the crash and fault tests went through, printed at the end of the run."""
from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest


@dataclass
class Counts:
    """states: digests of the folders that a crash left. faults: calls that were made to fail. runs: scripts."""

    tried: int = 0
    states: set[bytes] = field(default_factory=set)
    faults: int = 0
    runs: set[str] = field(default_factory=set)


COUNTS = pytest.StashKey[Counts]()


def pytest_sessionfinish(session: pytest.Session) -> None:
    counts = session.config.stash.get(COUNTS, None)
    if counts is not None and hasattr(session.config, "workeroutput"):
        session.config.workeroutput["crash_counts"] = counts.tried, counts.states, counts.faults


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    if told := getattr(node, "workeroutput", {}).get("crash_counts"):
        tried, states, faults = told
        counts = node.config.stash.setdefault(COUNTS, Counts())
        counts.tried += tried
        counts.states |= states
        counts.faults += faults


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    counts = config.stash.get(COUNTS, None)
    if counts is not None:
        terminalreporter.write_line(f"crash states tried: {counts.tried} ({len(counts.states)} distinct), "
                                    f"faults injected: {counts.faults}")
