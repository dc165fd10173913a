"""Finds the branches for errors and retries in the product's source, so that a search can list those it never took."""
from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import NamedTuple

_OF_FAILURE = re.compile(r"error|fail|refus|reject|retry|again|back_?off|pause|expire|abort|warning", re.IGNORECASE)


class Branch(NamedTuple):
    """line: that of its first statement."""

    function: str
    line: int
    condition: str


def error_branches(node: ast.AST, function: str = "") -> Iterator[Branch]:
    """Each `except`, and each arm of an `if` that raises or calls something with the name of a failure or a retry."""
    if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
        function = f"{function}.{node.name}".lstrip(".")
    elif isinstance(node, ast.ExceptHandler):
        yield Branch(function, node.body[0].lineno, f"except {ast.unparse(node.type)}")
    elif isinstance(node, ast.If):
        for word, body in (("if", node.body), ("unless", node.orelse)):
            if any(map(_handles_failure, body)):
                yield Branch(function, body[0].lineno, f"{word} {ast.unparse(node.test)}")
    for child in ast.iter_child_nodes(node):
        yield from error_branches(child, function)


def _handles_failure(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Raise) or (not hasattr(statement, "body") and any(
        isinstance(node, ast.Call) and _OF_FAILURE.search(ast.unparse(node.func)) for node in ast.walk(statement)))
