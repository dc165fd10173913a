"""Finds the branches for errors and retries in the product's source, so that a search can list those it never took."""
import ast
import re
import tomllib
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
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


def report(root: Path, missed_lines: Mapping[str, Collection[int]]) -> Iterator[str]:
    """The untaken branches that untaken.toml does not explain, and the number for each of its reasons."""
    reasons = tomllib.loads(Path(__file__).with_name("untaken.toml").read_text())["reason"]
    counts = Counter(dict.fromkeys(("A seed has taken it.", *(one["text"] for one in reasons)), 0))
    for path, missed in missed_lines.items():
        for branch in error_branches(ast.parse((root / path).read_text())):
            text = f"{path} {branch.function}: {branch.condition}"
            if branch.line not in missed:
                counts["A seed has taken it."] += 1
            elif reason := next((one for one in reasons if re.search("|".join(one["patterns"]), text)), None):
                counts[reason["text"]] += 1
            else:
                counts["It is listed above."] += 1
                yield f"never taken: {path}:{branch.line} {branch.function}: {branch.condition}"
    yield f"Of {counts.total()} branches for errors and retries:"
    yield from (f"{count:9} {reason}" for reason, count in counts.items())
