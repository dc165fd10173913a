"""A plugin of pytest: it compiles the directories of tests on all cores, before one process collects them.

In a fresh checkout, rewriting the assertions is two thirds of the collection.
"""
import compileall
import contextlib
import gc
import importlib.util
import multiprocessing
import os
import sys
import warnings
from pathlib import Path

import pytest
from _pytest.assertion import rewrite


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    if sys.dont_write_bytecode or config.option.assertmode == "plain" or hasattr(config, "workerinput"):
        return
    paths = sorted(path for place in config.args for path in Path(place).rglob("*.py"))
    count = min(len(paths), len(os.sched_getaffinity(0)))
    forks = [multiprocessing.get_context("fork").Process(target=_compile, args=(paths[first::count], config))
             for first in range(count)]
    for fork in forks:
        fork.start()
    for fork in forks:
        fork.join()


def _compile(paths: list[Path], config: pytest.Config) -> None:
    """Cache the bytecode of these files. One with an error or a warning is left to the collection, which reports it."""
    gc.disable()        # Syntax trees have many objects, and no cycles.
    warnings.simplefilter("error")
    rewrite.exec = lambda *_: None      # pytest's loader cannot cache a module without running it.
    loader = config.pluginmanager.rewrite_hook
    for path in map(Path.absolute, paths):
        if path.match("test_*.py") or path.name == "conftest.py":
            spec = importlib.util.spec_from_file_location(path.stem, path, loader=loader)
            with contextlib.suppress(SyntaxError, Warning):
                loader.exec_module(importlib.util.module_from_spec(spec))
        else:
            compileall.compile_file(path, quiet=2)
