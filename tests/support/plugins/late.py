"""A plugin of pytest that finds races with threads in the background, by making one side late. `.ci/run races` uses it.

    pytest --late=odd       the test rests before every other statement, so other threads get ahead of it
    pytest --late=even      before the others: a rest before each would hide a race that the last statement began
    pytest --late=threads   other threads rest whenever they are woken; this needs late.c, built and preloaded

A busy machine does either now and then. A test that fails here relies on an order that nothing ensures, or the product
does.
"""
import ast
import builtins
import ctypes
import os
import threading
from collections import Counter
from time import sleep  # tests replace time.sleep
from typing import Any

import pytest
from _pytest.assertion import rewrite

REST_S = 0.006              # a log's pool lingers for a millisecond, and then has to write
RESTS_PER_STATEMENT = 2     # in one process: loops and parameters come by again and again
RESTS_PER_TEST = 150        # of other threads
_rests: Counter[tuple[str, int]] = Counter()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--late", choices=("odd", "even", "threads"), help="find races: make this side late")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.late in ("odd", "even"):
        _rewrite_with_rests(1 if config.option.late == "odd" else 2)
    elif config.option.late == "threads" and not hasattr(ctypes.CDLL(None), "late_allow"):
        raise pytest.UsageError("--late=threads needs late.c preloaded: see races() in .ci/run")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.config.option.late == "threads":
        os.environ.pop("LD_PRELOAD", None)      # the tests' servers and tools run as they are
        ctypes.CDLL(None).late_allow(RESTS_PER_TEST)


def _rewrite_with_rests(first: int) -> None:
    """Through pytest's rewriting of asserts, which has no hook. A trace function would keep a test's locals alive."""
    rewrite_asserts = rewrite.rewrite_asserts

    def with_rests(module: ast.Module, source: bytes, path: str, *more: Any) -> None:
        if os.path.basename(path).startswith("test_"):
            _add_rests(module, path, first)
        rewrite_asserts(module, source, path, *more)

    builtins._rest_before = _rest_before
    rewrite.rewrite_asserts = with_rests
    rewrite.PYC_TAIL = f".late{first}" + rewrite.PYC_TAIL       # usual runs must not find these in the cache


def _add_rests(module: ast.Module, path: str, first: int) -> None:
    """Before the statement at position `first` of each block in a function, and each second one from there."""
    functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    blocks = {node for function in functions for node in ast.walk(function)
              if isinstance(getattr(node, "body", None), list) and not isinstance(node, ast.ClassDef)}
    for block in blocks:
        for position in reversed(range(first, len(block.body), 2)):
            block.body.insert(position, _rest_call(block.body[position], path))


def _rest_call(statement: ast.stmt, path: str) -> ast.stmt:
    call = ast.parse(f"_rest_before({path!r}, {statement.lineno})").body[0]
    for node in ast.walk(call):
        ast.copy_location(node, statement)
    return call


def _rest_before(path: str, line: int) -> None:
    if _rests[path, line] < RESTS_PER_STATEMENT and threading.current_thread() is threading.main_thread():
        _rests[path, line] += 1
        sleep(REST_S)
