"""What follows what in a log, case by case."""
import pytest

from kudu_storage._native.tablet import commit_verdict, replicate_verdict


@pytest.mark.parametrize(("index", "verdict"), [
    (15, "append"), (16, "gap"), (14, "replace"), (12, "over_committed"), (10, "over_committed"), (9, "below_applied"),
])
def test_a_replicate_follows_replaces_or_does_not_fit(index: int, verdict: str) -> None:
    # 10 to 14 are pending, 12 has its COMMIT already
    assert replicate_verdict(index, 10, 15, 12) == verdict


@pytest.mark.parametrize(("index", "term", "has_commit", "verdict"), [
    (3, 1, False, "orphan"), (15, 1, False, "without_replicate"), (9, 1, False, "twice"), (12, 2, False, "other_term"),
    (12, 1, True, "twice"), (12, 1, False, "buffer"),
])
def test_a_commit_belongs_to_the_pending_operation_of_its_index_and_term(
        index: int, term: int, has_commit: bool, verdict: str) -> None:
    # the log starts at 5; 10 to 14 are pending, of term 1
    assert commit_verdict(index, term, 5, 10, 15, 1, has_commit) == verdict
