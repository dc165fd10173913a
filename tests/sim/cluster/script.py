"""Runs one test function in a simulation. This is the worker's side; scripted/conftest.py is pytest's."""
import ast
import importlib
import importlib.abc
import importlib.machinery
import pickle
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from types import CodeType
from typing import Any, NoReturn

import pytest
from _pytest.assertion.rewrite import rewrite_asserts
from support import waiting

from sim.cluster.local_cluster import Machines, SimulatedCluster
from sim.cluster.world import log_to_timeline, note

SIMULATED_S_MAX = 900
# These fixtures are made anew inside the simulation. All other arguments of a test are pickled.
OWN_FIXTURES = ("client", "tmp_path", "monkeypatch")
_PRELOADED = ("support.commands", "support.servers.both_engines", "support.servers.web_pages", "pyarrow.parquet")


class _AssertRewriter(importlib.machinery.SourceFileLoader, importlib.abc.MetaPathFinder):
    """Makes a failed assert in a test module show its values, as it does under pytest."""

    @classmethod
    def find_spec(cls, name: str, path: Sequence[str] | None, _: object = None) -> Any:
        if name.startswith("sim.cluster.scripted.") and (spec := importlib.machinery.PathFinder.find_spec(name, path)):
            spec.loader = cls(name, spec.origin)
            return spec
        return None

    def get_code(self, _: str) -> CodeType:
        tree = ast.parse(source := self.get_data(self.path), self.path)
        rewrite_asserts(tree, source, self.path)
        return compile(tree, self.path, "exec", dont_inherit=True)


def preload() -> None:
    """Once in the worker, before it forks."""
    for name in _PRELOADED:
        importlib.import_module(name)
    sys.meta_path.insert(0, _AssertRewriter)
    # Here a pause is free, and each attempt costs CPU time.
    waiting.THREAD_POLL_S_MIN, waiting.THREAD_POLL_S_MAX = 0.5, 4.0


class Script:
    """A test function with its arguments. It is loaded before the simulation begins, since that imports modules."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._function, self._arguments, self._cluster = pickle.loads((directory / "script.pickle").read_bytes())

    def execute(self, end: Callable[[str | None], NoReturn]) -> NoReturn:
        """end: is called with the failure, or with None if the test has passed."""
        machines = Machines(self._directory)
        log_to_timeline()
        threading.Timer(SIMULATED_S_MAX, _give_up, (end,)).start()
        failure = None
        try:
            self._call(machines, self._cluster)
        except BaseException:       # pytest.fail() raises no Exception
            failure = traceback.format_exc()
        end(failure)

    def _call(self, machines: Machines, cluster: SimulatedCluster | None) -> None:
        """Nothing is closed, since all processes end with the test."""
        if cluster is not None:
            cluster.start()
            note("the cluster is up")
        makers = {"client": lambda: cluster.connect(), "monkeypatch": pytest.MonkeyPatch,
                  "tmp_path": lambda: machines.world.own_host.add_disk("tmp").path}
        self._function(**{name: makers[name]() if name in OWN_FIXTURES else value
                          for name, value in self._arguments.items()})
        if cluster is not None and cluster.is_running:
            cluster.raise_if_crashed()


def _give_up(end: Callable[[str | None], NoReturn]) -> NoReturn:
    stack = traceback.format_stack(sys._current_frames()[threading.main_thread().ident])
    end(f"the test has not ended after {SIMULATED_S_MAX} simulated seconds\n{''.join(stack)}")
