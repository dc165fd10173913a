"""What becomes of a row operation, over the whole table of cases."""
import itertools
from typing import NamedTuple

import pytest

from kudu_storage._native.tablet import KNOWLEDGE, OUTCOMES, row_verdict
from kudu_storage.schema.row_codec import RowOp

REFUSALS = {"present", "absent", "immutable", "nothing_set"}


class Case(NamedTuple):
    op: RowOp
    outcome: str
    row: str
    changes: bool
    sets_all: bool
    sets_immutable: bool

    @property
    def verdict(self) -> str:
        return row_verdict(self.op, self.outcome, self.row, changes=self.changes, sets_all=self.sets_all,
                           sets_immutable=self.sets_immutable)


# An operation that sets all columns sets no immutable one; one without a change sets at most immutable ones.
FACTS = [(True, False, False), (True, True, False), (True, False, True), (False, False, True), (False, False, False)]
ALL = [Case(op, outcome, row, *facts)
       for op, outcome, row, facts in itertools.product(RowOp, OUTCOMES, KNOWLEDGE, FACTS)]


def test_failed_and_no_op_row_operations_change_nothing() -> None:
    assert {case.verdict for case in ALL if case.outcome in ("failed", "nothing")} == {"nothing"}


def test_only_an_incomplete_log_has_unknown_rows() -> None:
    assert all(case.verdict not in ("unknown", "remember_dead") for case in ALL if case.row != "unknown")


def test_an_unknown_row_is_inserted_only_when_its_content_is_certain() -> None:
    for case in ALL:
        if case.row == "unknown" and case.verdict == "insert":
            is_certain = case.outcome == "mutated" or (case.outcome == "flushed" and "IGNORE" not in case.op.name)
            assert (case.op in (RowOp.INSERT, RowOp.INSERT_IGNORE) and is_certain) or case.sets_all


def test_only_uncommitted_rows_are_refused_and_they_never_contradict() -> None:
    assert all(case.verdict != "contradiction" for case in ALL if case.outcome == "open")
    assert all(case.verdict not in REFUSALS for case in ALL if case.outcome != "open")


def test_a_commit_never_turns_one_change_into_another() -> None:
    """Where a known row is changed, it is changed as a server without the COMMIT would change it."""
    for case in ALL:
        if case.row != "unknown" and case.verdict in ("insert", "update", "delete"):
            assert case._replace(outcome="open").verdict == case.verdict


@pytest.mark.parametrize(("op", "row"), [
    (RowOp.INSERT, "live"), (RowOp.INSERT_IGNORE, "live"), (RowOp.UPDATE, "dead"), (RowOp.DELETE, "dead"),
    (RowOp.UPDATE_IGNORE, "dead"), (RowOp.DELETE_IGNORE, "dead"),
])
def test_a_commit_that_says_a_row_changed_which_it_cannot_have_is_a_contradiction(op: RowOp, row: str) -> None:
    assert row_verdict(op, "mutated", row) == "contradiction"


@pytest.mark.parametrize(("op", "row"), [(RowOp.INSERT_IGNORE, "live"), (RowOp.UPDATE_IGNORE, "dead"),
                                         (RowOp.DELETE_IGNORE, "dead")])
def test_an_ignored_row_operation_may_be_marked_as_flushed(op: RowOp, row: str) -> None:
    assert row_verdict(op, "flushed", row) == "nothing"
    assert row_verdict(RowOp[op.name.removesuffix("_IGNORE")], "flushed", row) == "contradiction"


@pytest.mark.parametrize(("op", "row", "verdict"), [
    (RowOp.INSERT, "dead", "insert"), (RowOp.UPSERT, "dead", "insert"), (RowOp.UPSERT, "live", "update"),
    (RowOp.UPDATE, "live", "update"), (RowOp.DELETE, "live", "delete"), (RowOp.DELETE, "unknown", "remember_dead"),
])
def test_a_committed_row_operation_does_what_it_says(op: RowOp, row: str, verdict: str) -> None:
    assert row_verdict(op, "mutated", row) == verdict


@pytest.mark.parametrize(("op", "row", "verdict"), [
    (RowOp.INSERT, "live", "present"), (RowOp.INSERT_IGNORE, "live", "nothing"), (RowOp.UPDATE, "dead", "absent"),
    (RowOp.UPDATE_IGNORE, "dead", "nothing"), (RowOp.DELETE, "dead", "absent"),
    (RowOp.DELETE_IGNORE, "dead", "nothing"),
])
def test_an_impossible_row_operation_is_refused_with_a_reason_or_ignored(op: RowOp, row: str, verdict: str) -> None:
    assert row_verdict(op, "open", row) == verdict


def test_immutable_columns_are_refused_where_the_row_exists() -> None:
    assert row_verdict(RowOp.UPSERT, "open", "live", sets_immutable=True) == "immutable"
    assert row_verdict(RowOp.UPSERT_IGNORE, "open", "live", sets_immutable=True) == "update"
    assert row_verdict(RowOp.UPSERT_IGNORE, "open", "live", sets_immutable=True, changes=False) == "nothing"
    assert row_verdict(RowOp.UPDATE_IGNORE, "open", "live", sets_immutable=True, changes=False) == "nothing_set"
    assert row_verdict(RowOp.UPSERT, "open", "dead", sets_immutable=True) == "insert"
