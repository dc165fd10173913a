"""Logs as real servers leave them, which our own tablets never do: all rows that a server would give are there."""
import logging
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.wal.crafted_log import TABLET_ID, CraftedLog, client_of, column, int64

from kudu_storage import Tablet
from kudu_storage.errors import Contradiction, InvalidArgument, RowErrors
from kudu_storage.replay import replay
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema

TEXT_KEYS = Schema((column("k", "STRING", is_key=True, id=10), column("v", "STRING", nullable=True, id=11)))


def insert(key: int, text: bytes = b"v") -> tuple[RowOp, dict[int, bytes | None]]:
    return RowOp.INSERT, {0: int64(key), 1: text}


def with_log(directory: Path, log: CraftedLog, fill: Callable[[Tablet], object] = lambda tablet: None) -> Path:
    """A tablet, filled, whose log is then replaced."""
    with Tablet.create(directory, client_of(log.schema), tablet_id=TABLET_ID, maintenance="manual") as tablet:
        fill(tablet)
    shutil.rmtree(directory / "wals" / TABLET_ID)
    log.save(directory / "wals")
    return directory


def rows_of(directory: Path, **options: Any) -> list[tuple[Any, ...]]:
    with Tablet.open(directory, maintenance="manual", **options) as tablet:
        return list(tablet.scanner().ordered().read_all_tuples())


def replayed(directory: Path, **more: Any) -> list[tuple[object, ...]]:
    result = replay(directory, data_dirs=[directory], **more)
    assert result.tablet is not None
    return list(result.tablet.rows())


# -- limits ------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("key_bytes", [20_000, 70_000])
def test_rows_above_our_limits_are_taken_from_the_log(key_bytes: int, tmp_path: Path) -> None:
    """A server's limits are flags: what its log holds was accepted, with a COMMIT or without."""
    log = CraftedLog(TEXT_KEYS)
    log.commit(log.operation(1))
    log.applied([(RowOp.INSERT, {0: b"a" * key_bytes, 1: b"committed"})])
    log.write([(RowOp.INSERT, {0: b"b" * key_bytes, 1: b"x" * 100_000})])
    expected = [("a" * key_bytes, "committed"), ("b" * key_bytes, "x" * 100_000)]
    directory = with_log(tmp_path / "t", log)
    assert replayed(directory, include_pending=True) == expected
    assert rows_of(directory) == expected
    with Tablet.open(directory, maintenance="manual", max_cell_size="1MiB") as tablet:  # our COMMIT says so too
        assert tablet.get("b" * key_bytes) == expected[1]
        session = tablet.new_session()
        session.apply(tablet.new_update({"k": "b" * key_bytes, "v": "changed"}))
        session.apply(tablet.new_delete({"k": "a" * key_bytes}))
        session.flush()
        assert tablet.scanner().read_all_tuples() == [("b" * key_bytes, "changed")]


def test_limits_of_new_rows_can_be_set(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", client_of(TEXT_KEYS), maintenance="manual") as tablet:
        session = tablet.new_session()
        with pytest.raises(InvalidArgument, match="65536"):
            session.apply(tablet.new_insert(("k", "x" * 100_000)))
        session.apply(tablet.new_insert(("k" * 20_000, "v")))
        with pytest.raises(RowErrors, match="max_key_size"):
            session.flush()
    with Tablet.open(tmp_path / "t", maintenance="manual", max_cell_size="1MiB", max_key_size="24KiB") as tablet:
        session = tablet.new_session()
        session.apply(tablet.new_insert(("k" * 20_000, "x" * 100_000)))
        session.flush()
        tablet.flush()
    assert rows_of(tmp_path / "t") == [("k" * 20_000, "x" * 100_000)]
    for wrong in ({"max_cell_size": "1GiB"}, {"max_key_size": "64KiB"}, {"max_key_size": 0}):
        with pytest.raises(InvalidArgument, match="max_"):
            Tablet.open(tmp_path / "t", **wrong)


# -- operation ids -----------------------------------------------------------------------------------------------------
def test_operation_ids_that_overflowed_are_read_as_meant(tmp_path: Path) -> None:
    """Early servers wrote -2**31 where the index 2**31 was meant."""
    log = CraftedLog(next_index=2**31 - 3)
    log.commit(log.operation(1))
    for key in range(5):
        log.applied([insert(key)])
    log.write([insert(5)])
    for entry in log.entries:
        ids = entry.replicate.id if entry.HasField("replicate") else entry.commit.commited_op_id
        ids.index -= 2**32 if ids.index >= 2**31 else 0
    directory = with_log(tmp_path / "t", log)
    report = replay(directory, data_dirs=[directory]).report
    assert report.problems == [] and report.last_opid == f"1.{2**31 + 3}"
    assert replayed(directory, exclude_pending=True) == [(key, "v") for key in range(5)]
    assert rows_of(directory) == rows_of(directory) == [(key, "v") for key in range(6)]


# -- a beginning that changed no row -----------------------------------------------------------------------------------
def test_a_log_collected_before_any_flush_is_complete(tmp_path: Path) -> None:
    log = CraftedLog(next_index=500)
    log.applied([insert(1), insert(2)])
    directory = with_log(tmp_path / "t", log)
    for whole in ([directory], None):
        result = replay(directory, data_dirs=whole)
        assert result.report.problems == [] and result.report.rows == 2
    assert rows_of(directory) == rows_of(directory) == [(1, "v"), (2, "v")]


def test_a_log_whose_collected_start_had_rows_is_incomplete(tmp_path: Path) -> None:
    log = CraftedLog(next_index=500)
    log.applied([insert(1)])
    log.applied([(RowOp.UPDATE, {0: int64(7), 1: b"changed"})])
    directory = with_log(tmp_path / "t", log)
    assert [p.kind for p in replay(directory).report.problems] == ["missing_operations"]
    with pytest.raises(Contradiction):
        Tablet.open(directory)


# -- a lost end --------------------------------------------------------------------------------------------------------
def fill(tablet: Tablet) -> None:
    session = tablet.new_session()
    for key in range(3):
        session.apply(tablet.new_upsert((key, "new")))
    session.flush()
    tablet.flush()


@pytest.mark.parametrize("has_commit", [True, False])
def test_rows_that_were_flushed_outlive_the_end_of_the_log(has_commit: bool, tmp_path: Path,
                                                           caplog: pytest.LogCaptureFixture) -> None:
    """A power cut took what a server had not synced. An old operation that lost its COMMIT is not done again over newer
    rows, but where no rowset has its row."""
    log = CraftedLog()
    log.commit(log.operation(1))
    old = log.write([(RowOp.UPSERT, {0: int64(key), 1: b"old"}) for key in (0, 1, 8)])
    if has_commit:
        log.commit(old, 3)
    directory = with_log(tmp_path / "t", log, fill)
    expected = [(key, "new") for key in range(3)]
    result = replay(directory, data_dirs=[directory], exclude_pending=True)
    assert [p.kind for p in result.report.problems] == ["lost_tail"] and result.tablet is not None
    assert list(result.tablet.rows()) == expected
    if not has_commit:
        expected.append((8, "old"))
        assert replayed(directory, include_pending=True) == expected
    with caplog.at_level(logging.WARNING, logger="kudu_storage"):
        assert rows_of(directory) == expected
    assert "not flushed are lost" in caplog.text
    assert rows_of(directory) == expected
