"""Snapshots: which timestamps are applied."""
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kudu_storage._native.rows import TIMESTAMP_END, Snapshot
from kudu_storage.errors import InvalidArgument

SMALL = st.integers(0, 30)


@given(SMALL, SMALL)
def test_timestamps_below_the_snapshot_are_applied(all_before: int, timestamp: int) -> None:
    assert Snapshot(all_before).includes(timestamp) == (timestamp < all_before)


@given(SMALL)
def test_equal_snapshots_apply_the_same(all_before: int) -> None:
    snapshot = Snapshot(all_before)
    assert snapshot == Snapshot(all_before) != Snapshot(all_before + 1)
    assert hash(snapshot) == hash(Snapshot(all_before))


def test_the_full_snapshot_includes_all_and_the_empty_one_none() -> None:
    assert Snapshot.everything().includes(TIMESTAMP_END - 1)
    assert not Snapshot.nothing().includes(0)


@pytest.mark.parametrize("wrong", [-1, 2**64])
def test_invalid_timestamps_are_refused(wrong: int) -> None:
    with pytest.raises(InvalidArgument):
        Snapshot(wrong)
