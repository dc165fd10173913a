"""No id of an auto-incrementing column is used twice, whatever has become of the rows that had them."""
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.tablet.store_follower import Follower
from support.tablet.write_requests import NUMBERED, alter_request, wider, write_request

from kudu_storage.fs.superblock import read_superblock, write_superblock
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.tablet.replica.copy.rules import final_superblock
from kudu_storage.tablet.stores.auto_increment import stored_counter


@pytest.fixture
def follower(tmp_path: Path) -> Iterator[Follower]:
    made = Follower(tmp_path / "fs", NUMBERED, history_seconds=0)
    yield made
    made.store.close()


def write(follower: Follower, *operations: tuple[RowOp, tuple[object, ...]]) -> None:
    counter = {"auto_incrementing_counter": follower.store.rows.auto_counter}
    follower.append(write_request(operations, NUMBERED, auto_incrementing_column=counter))
    follower.apply()


def insert_and_delete_three(follower: Follower) -> None:
    write(follower, *[(RowOp.INSERT, (7, ..., "job"))] * 3)
    write(follower, *[(RowOp.DELETE, (7, number)) for number in (1, 2, 3)])


def drop_the_stored_counter(follower: Follower) -> None:
    """As Kudu does when it rewrites the superblock."""
    follower.store.close()
    message = read_superblock(follower.store.metadata.path).message
    message.DiscardUnknownFields()
    write_superblock(follower.store.metadata.path, message)


def test_the_counter_is_recovered_from_deleted_rows_in_the_log(follower: Follower) -> None:
    write(follower, (RowOp.UPSERT, (7, 50, "own id")), (RowOp.INSERT, (7, ..., "job")), (RowOp.DELETE, (7, 50)),
          (RowOp.DELETE, (7, 51)))
    follower.open()
    assert follower.rows() == [] and follower.store.rows.auto_counter == 51


@pytest.mark.parametrize("is_altered", [False, True])
def test_the_counter_outlives_rows_and_log(follower: Follower, is_altered: bool) -> None:
    insert_and_delete_three(follower)
    if is_altered:
        follower.append(alter_request(wider(NUMBERED, "n"), 1))
        follower.apply()
    for _ in range(2):
        follower.flush_and_collect()
        follower.store.maintenance.compact()
        follower.open()
        assert not follower.store.rows.view.flushed and follower.store.log.first_index > 2
        assert follower.store.rows.auto_counter == 3
    assert stored_counter(final_superblock(follower.store.metadata.message, {}, [], [])) == 3       # in a tablet copy


def test_without_a_stored_counter_the_deleted_rows_of_rowsets_count(tmp_path: Path) -> None:
    follower = Follower(tmp_path / "fs", NUMBERED)
    insert_and_delete_three(follower)
    follower.flush_and_collect()
    drop_the_stored_counter(follower)
    follower.open()
    follower.store.close()
    assert follower.store.rows.auto_counter == 3


def test_without_a_stored_counter_flushed_writes_in_the_log_count(follower: Follower) -> None:
    insert_and_delete_three(follower)
    follower.store.maintenance.flush_memory()
    follower.store.maintenance.compact()
    drop_the_stored_counter(follower)
    follower.open()
    assert not follower.store.rows.view.flushed
    follower.flush_and_collect()
    follower.open()
    assert follower.store.log.first_index > 2 and follower.store.rows.auto_counter == 3
