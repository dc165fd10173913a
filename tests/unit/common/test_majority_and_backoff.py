"""The arithmetic of majorities and of exponential backoff."""
from kudu_storage.common.backoff import backoff_s, doubled_s
from kudu_storage.common.majority import is_majority, majority_size


def test_a_majority_is_more_than_half_of_the_voters() -> None:
    assert [majority_size(count) for count in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]
    assert all(is_majority(count, voters) == (2 * count > voters) for voters in range(9) for count in range(9))


def test_a_delay_doubles_up_to_its_limit() -> None:
    assert [backoff_s(0.5, count, 3.0) for count in (0, 1, 2, 3, 10**6)] == [0.5, 1.0, 2.0, 3.0, 3.0]
    assert [doubled_s(delay_s, 3.0) for delay_s in (0.0, 0.5, 2.0, 5.0)] == [0.0, 1.0, 3.0, 3.0]
