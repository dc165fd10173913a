"""Bugs that nobody chose: each drops a statement, negates a condition or shifts a bound in the Python source.

A mutant's name, such as `consensus/raft/election.py:31:8:negate`, holds only for as long as that file is unchanged.
"""
import ast
import copy
import functools
import random
from collections.abc import Iterator

from sim.mutate import ROOT
from sim.mutations import Mutation

AREAS = {
    "durability": ("consensus/member/{metadata,log_port}", "consensus/raft/durability",
                   "kudu_storage/wal/log_{inspection,recovery}", "kudu_storage/tablet/stores/metadata",
                   "kudu_storage/fs/blocks/container"),
    "log GC": ("kudu_storage/tablet/replica/replicated/log_retention", "kudu_storage/wal/log_gc"),
    "retries": ("kudu_storage/client/cluster/{writer,retry_policy,request_ids,attempts,write_order}",
                "kudu_storage/tablet/replica/replicated/results_file"),
    "elections": ("consensus/raft/{vote_protocol,election}", "kudu_servers/tablet_manager/tombstone"),
    "re-replication": ("kudu_servers/master/{rules/replication,leader/replica_tasks}",
                       "kudu_servers/tablet_manager/incoming_copy"),
    "bootstrap": ("kudu_storage/tablet/replica/{replicated,lifecycle}/recovery", "consensus/member/recovery",
                  "kudu_servers/tablet_replica/bootstrap"),
    "the stream": ("kudu_storage/table/changes/rounds", "kudu_storage/client/cluster/{change_feed,change_watch}"),
}
_SHIFTED = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt, ast.Add: ast.Sub, ast.Sub: ast.Add}
# A change within these can only alter a text, or the product's checks of itself.
_WITHOUT_BEHAVIOUR = (ast.Raise, ast.Assert, ast.JoinedStr)


def draw_mutants(seed: int, count: int) -> list[str]:
    """The names of equally many mutants from each area."""
    rng = random.Random(seed)
    areas = [[name for path in paths_of(area) for name in mutants_in(path)] for area in AREAS]
    shuffled = [rng.sample(names, len(names)) for names in areas]
    return [name for names in zip(*shuffled, strict=False) for name in names][:count]


def paths_of(area: str) -> Iterator[str]:
    for pattern in AREAS[area]:
        head, _, rest = pattern.partition("{")
        choices, _, tail = rest.partition("}")
        yield from (f"{head}{choice}{tail}.py" for choice in choices.split(","))


def mutant(name: str) -> Mutation:
    return mutants_in(name.partition(":")[0])[name]


@functools.cache
def mutants_in(path: str) -> dict[str, Mutation]:
    return mutants_of(path, (ROOT / path).read_text())


def mutants_of(path: str, source: str) -> dict[str, Mutation]:
    lines, found = source.encode().splitlines(keepends=True), {}       # The parser counts columns in bytes.
    for node in _within_functions(ast.parse(source)):
        for operator, changed, text in _changes(node):
            first, last = changed.lineno - 1, changed.end_lineno
            new = lines[first][:changed.col_offset] + text.encode() + lines[last - 1][changed.end_col_offset:]
            while source.count(old := b"".join(lines[first:last]).decode()) > 1:
                first -= 1
                new = lines[first] + new
            name = f"{path}:{changed.lineno}:{changed.col_offset}:{operator}"
            found[name] = Mutation(name, f"{operator} `{ast.unparse(changed)}`", path, old, new.decode())
    return found


def _within_functions(node: ast.AST, is_within: bool = False) -> Iterator[ast.AST]:
    if isinstance(node, _WITHOUT_BEHAVIOUR) or (isinstance(node, ast.Expr) and ast.unparse(node).startswith("_log.")):
        return
    if is_within:
        yield node
    for child in ast.iter_child_nodes(node):
        yield from _within_functions(child, is_within or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))


def _changes(node: ast.AST) -> Iterator[tuple[str, ast.AST, str]]:
    """Yields the operator's name, the node to replace, and its new text."""
    match node:
        case ast.Expr(ast.Call() | ast.Await()) | ast.AugAssign() | ast.Assign([ast.Attribute() | ast.Subscript()]):
            yield "drop", node, "pass"
        case ast.If(test) | ast.IfExp(test):
            yield "negate", test, f"(not ({ast.unparse(test)}))"
        case ast.Compare(_, [operator]) | ast.BinOp(_, operator, ast.Constant(1)) if type(operator) in _SHIFTED:
            shifted = copy.copy(node)
            shifted.op = _SHIFTED[type(operator)]()
            shifted.ops = [shifted.op]
            yield "shift", node, f"({ast.unparse(shifted)})"
