"""Each guarantee in docs/guarantees.md names a test, and that test exists."""
import ast
import re

import pytest
from tidy.sources import ROOT, syntax_of

NAMED_TEST = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")


def exists(file: str, name: str) -> bool:
    return (ROOT / file).is_file() and name.startswith("test_") and any(
        isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == name
        for node in syntax_of(ROOT / file).body)


def is_held(guarantee: str) -> bool:
    named = NAMED_TEST.findall(guarantee)
    return bool(named) and all(exists(file, name) for file, name in named)


def test_each_guarantee_names_tests_that_exist() -> None:
    section = (ROOT / "docs/guarantees.md").read_text().partition("\n## Guarantees\n")[2].partition("\n## ")[0]
    guarantees = section.split("\n- ")[1:]
    assert guarantees
    assert not [guarantee for guarantee in guarantees if not is_held(guarantee)]


@pytest.mark.parametrize("guarantee", [
    "It names none.", "`tests/tidy/test_guarantees.py::test_renamed`", "`tests/tidy/test_guarantees.py::exists`",
    "`tests/tidy/test_moved.py::test_each_guarantee_names_tests_that_exist`"])
def test_a_guarantee_without_its_test_is_found(guarantee: str) -> None:
    assert not is_held(guarantee)
