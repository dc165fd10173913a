"""Which stores that a log names are flushed, as the superblock tells."""
import pytest

from kudu_storage._native.wal import NamedStores

# MemRowSets up to 5, and of rowsets 4 and 9 the delta stores up to 2 and none.
KNOWN = NamedStores(5, [(4, 2), (9, -1)])


@pytest.mark.parametrize(("memrowset", "flushed"), [(0, True), (5, True), (6, False)])
def test_a_memrowset_is_flushed_up_to_the_last_durable_one(memrowset: int, flushed: bool) -> None:
    assert KNOWN.is_flushed(memrowset, None, None) is flushed


@pytest.mark.parametrize(("rowset", "delta_store", "flushed"), [
    (4, 2, True), (4, 3, False), (9, 0, False), (7, 100, True),
])
def test_a_delta_store_is_flushed_up_to_its_rowsets_last_one_and_with_a_compacted_rowset(
        rowset: int, delta_store: int, flushed: bool) -> None:
    assert KNOWN.is_flushed(None, rowset, delta_store) is flushed


def test_nothing_is_known_to_be_flushed_without_a_superblock() -> None:
    assert (NamedStores().knows_flushed, NamedStores(-1).knows_flushed) == (False, True)
    assert not NamedStores(-1).is_flushed(0, None, None)
