"""Error messages for the problems that native log replay finds. Pure."""
from typing import Final, TypedDict

from kudu_storage.common.opid import OpId
from kudu_storage.wal.report import Problem

# code of replayer.pyx -> (kind of the error class that stands for it, words)
_WORDS: Final = {
    "gap": ("missing_operations", "operations before it are missing: the index jumps"),
    "below_applied": ("contradiction", "its index was already committed"),
    "over_committed": ("contradiction", "it would replace an operation that has a COMMIT"),
    "commit_without_replicate": ("missing_operations", "a COMMIT without its REPLICATE"),
    "commit_other_term": ("contradiction", "a COMMIT for an operation of another term"),
    "commit_twice": ("contradiction", "a second COMMIT"),
    "write_malformed": ("bad_format", "its write request cannot be decoded"),
    "result_count": ("contradiction", "its COMMIT does not have one result for each row operation"),
    "row_contradiction": ("contradiction", "its COMMIT records a row change that the operation cannot have made"),
    "row_invalid": ("contradiction", "its COMMIT records a row change that a server would have rejected"),
    "orphan_alter": ("missing_operations", "an ALTER took effect whose request is in an earlier, missing segment"),
    "bad_index": ("bad_format", "its operation id is out of range"),
    "schema": ("schema_untrusted", "its schema does not match the tablet's"),
}


class ProblemFacts(TypedDict):
    code: str
    segment: int
    offset: int
    term: int
    index: int
    row: int
    detail: int


def replay_problem(facts: ProblemFacts, sequence: int | None, applied: tuple[int, int] | None) -> Problem:
    """The problem that stopped a replay in segment `sequence` after the operation `applied`."""
    kind, words = _WORDS[facts["code"]]
    row = f", row operation {facts['row']}" if facts["row"] >= 0 else ""
    detail = f"operation {OpId(facts['term'], facts['index'])}{row}: {words}" if facts["index"] else words
    advice = f"rows are as of operation {OpId(*applied)}" if applied else "no operation before it was applied"
    return Problem(kind, sequence, facts["offset"], detail, advice)
