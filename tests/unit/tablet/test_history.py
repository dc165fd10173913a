"""How far back rows can be read, and what may be dropped, where no file tells how long a server kept history."""
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.protos import message_class
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.pb_container import read_single
from kudu_storage.fs.superblock import TYPE, write_superblock
from kudu_storage.replay import replay
from kudu_storage.tablet.stores.history import mark_by_age, mark_by_files

OLD, NEW = [(key, "old") for key in range(20)], [(key, "new") for key in range(20)]


# -- pure --------------------------------------------------------------------------------------------------------------
@dataclass
class Versions:
    """A rowset by its UNDO files' lowest and highest timestamps."""

    id: int
    undos: Sequence[tuple[int, int]] = ()
    whole: bool = True

    def oldest_undo(self) -> tuple[int, int] | None:
        return (min(u[0] for u in self.undos), min(u[1] for u in self.undos)) if self.undos else None

    def history_mark(self) -> int | None:
        return None if self.whole or not self.undos else min(u[1] for u in self.undos)


@pytest.mark.parametrize(("rowsets", "mark"), [
    ([Versions(0, [(10, 30)])], 10),                                        # nothing was dropped when it was written
    ([Versions(0, [(10, 30)]), Versions(1, [(40, 50)])], 30),               # nor was the older file, since
    ([Versions(0, [(10, 30), (60, 70)]), Versions(1, [(20, 80)])], 20),
    ([Versions(0, [(60, 70)], whole=False), Versions(1, [(80, 90)])], 70),
    ([Versions(0, whole=False)], 101),
    ([Versions(0, [(10, 30)]), Versions(1, whole=False)], 101),
    ([Versions(1, [(10, 30)])], 101),                                       # rowset 0 was merged, or died out
    ([], 101),
])
def test_files_prove_history_only_where_all_that_was_flushed_is_there(rowsets: list[Versions], mark: int) -> None:
    assert mark_by_files(rowsets, 100) == mark


def test_a_rowset_that_only_the_log_still_names_is_gone() -> None:
    assert mark_by_files([Versions(0, [(10, 30)])], 100, highest_rowset_id=1) == 101


def test_an_age_counts_back_from_when_history_can_have_been_dropped() -> None:
    assert mark_by_age(5, 60_000_000) == from_micros(55_000_000)
    assert mark_by_age(-1, 60_000_000) == mark_by_age(61, 60_000_000) == 0


# -- tablets of a server -----------------------------------------------------------------------------------------------
def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    builder.add_column("v", kudu.string)
    return builder.build()


def write(tablet: Tablet, rows: Sequence[tuple[int, str]]) -> int:
    """Upserts them; a time after it."""
    session = tablet.new_session()
    for row in rows:
        session.apply(tablet.new_upsert(row))
    session.flush()
    return tablet.now()


def delete_all(tablet: Tablet) -> None:
    session = tablet.new_session()
    for key, _ in OLD:
        session.apply(tablet.new_delete({"id": key}))
    session.flush()


def as_a_server_leaves_it(directory: Path) -> None:
    """The table has no age of its own, and Kudu has dropped the recorded history mark."""
    (path,) = (directory / "tablet-meta").iterdir()
    message: Any = read_single(path, message_class(TYPE))
    message.DiscardUnknownFields()
    message.extra_config.Clear()
    message.extra_config.SetInParent()
    write_superblock(path, message)


def rows_at(directory: Path, at: int, **more: Any) -> list[tuple[object, ...]]:
    result = replay(directory, at=at, data_dirs=[directory], **more)
    assert result.tablet is not None
    return list(result.tablet.rows())


def test_history_that_a_server_may_have_promised_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Tablet.create(tmp_path / "t", schema(), maintenance="manual") as tablet:
        before = write(tablet, OLD)
        tablet.flush()
        write(tablet, NEW)
        tablet.flush()
    as_a_server_leaves_it(tmp_path / "t")
    later, now = 400 * 86400 * 10**9, time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: now() + later)
    with Tablet.open(tmp_path / "t", maintenance="manual") as tablet:
        write(tablet, [(99, "more")])
        tablet.flush()
        assert tablet.compact()
        assert tablet.scanner().set_snapshot(before).ordered().read_all_tuples() == OLD
    assert rows_at(tmp_path / "t", before, history_seconds=-1) == OLD
    with Tablet.open(tmp_path / "t", maintenance="manual", history_seconds=86400) as tablet:    # it was promised a day
        write(tablet, NEW)
        tablet.flush()
        tablet.compact()
        with pytest.raises(InvalidArgument, match="history mark"):
            tablet.count(before)


@pytest.mark.parametrize("deleted", [False, True])
def test_a_snapshot_that_files_do_not_prove_is_refused(deleted: bool, tmp_path: Path) -> None:
    """Its server kept no history, and dropped what was replaced, or a rowset whose rows had died."""
    with Tablet.create(tmp_path / "t", schema(), maintenance="manual", history_seconds=0) as tablet:
        before = write(tablet, OLD)
        tablet.flush()
        if deleted:
            delete_all(tablet)
            tablet.flush()
        else:
            write(tablet, NEW[:5])
            tablet.flush()
            tablet.maintenance.compact_columns(0, [11])
        tablet.compact()
        if deleted:
            write(tablet, NEW)
            tablet.flush()
        rows = tablet.scanner().ordered().read_all_tuples()
        last = tablet.now()
    as_a_server_leaves_it(tmp_path / "t")
    with pytest.raises(InvalidArgument, match="tablet_history_max_age_sec"):
        rows_at(tmp_path / "t", before)
    assert rows_at(tmp_path / "t", last) == rows
    with Tablet.open(tmp_path / "t", maintenance="manual") as tablet:
        assert tablet.scanner().set_snapshot(last).ordered().read_all_tuples() == rows
        with pytest.raises(InvalidArgument, match="history_seconds"):
            tablet.get(3, at=before)


def test_the_report_says_how_far_back_snapshots_go_and_why(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema(), maintenance="manual", history_seconds=0) as tablet:
        write(tablet, OLD)
        tablet.flush()
    reported = replay(tmp_path / "t", data_dirs=[tmp_path / "t"]).report
    assert reported.to_json()["history"]["seconds"] == 0 and reported.to_json()["history"]["known_by"] == "table"
    as_a_server_leaves_it(tmp_path / "t")
    reported = replay(tmp_path / "t", data_dirs=[tmp_path / "t"]).report
    assert reported.to_json()["history"]["seconds"] is None and "inferred from the files" in reported.to_text()
    reported = replay(tmp_path / "t", data_dirs=[tmp_path / "t"], history_seconds=-1).report
    assert reported.to_json()["history"] == {"mark": 0, "seconds": -1, "known_by": "given"}


@pytest.mark.parametrize("seconds", [-2, 1 << 31, 1.5, "a week", True])
def test_an_invalid_maximum_age_of_history_is_refused(seconds: Any, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="history"):
        Tablet.create(tmp_path / "t", schema(), history_seconds=seconds)
    Tablet.create(tmp_path / "t", schema(), maintenance="manual").close()
    with pytest.raises(InvalidArgument, match="history"):
        Tablet.open(tmp_path / "t", history_seconds=seconds)
