"""Which history a rebuild follows: truncations, copies, choices, opened backups, corruption and clocks."""
import json
import os
import shutil
import time
import tracemalloc
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.effort import one_in
from support.files.backups import flip_bit
from support.files.encryption import KEY, forget_keys

from kudu_storage import Log, Tablet, backup_directory, rebuild, schema_of
from kudu_storage.archive import backup as store_backup
from kudu_storage.archive import restore
from kudu_storage.cli.replay import replay as command
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    Contradiction,
    CorruptionError,
    DirectoryOutdated,
    InvalidArgument,
    MissingOperations,
    NotFound,
)
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.recovery.rebuilds import new_log
from kudu_storage.wal.archive.history.continuation import Archive
from kudu_storage.wal.backup.manifest import MANIFEST, recorded_end
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.reader import open_segment

ID = "ab" * 16
SCHEMA = schema_of({"id": "int64 key", "item": "string"})


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)


def now() -> int:
    """Return a hybrid time after all entries so far, and before all later ones."""
    time.sleep(2e-6)
    micros = time.time_ns() // 1000
    time.sleep(2e-6)
    return from_micros(micros)


def opened(path: str = "log", **options) -> Log:
    return Log.open(path, **{"create": True, "tablet_id": ID, "archive": "archive", "compression": "none", **options})


def add(log: Log, letters: str, *, collects: bool = False) -> None:
    """Archive a segment for each letter."""
    for letter in letters:
        log.append(letter.encode()).wait()
        log.flush_archive()
        if collects:
            log.gc()


def rebuilt(source: str = "backup", **options) -> str:
    shutil.rmtree("new", ignore_errors=True)
    rebuild(source, "new", **{"archive": "archive", **options})
    with Log.open("new", key=options.get("key"), read_only=True) as log:
        return b"".join(log.payloads()).decode()


def choose(name: str) -> None:
    with Archive("archive") as archive:
        archive.history(ID).choose(name)


def as_of_release_0_5() -> None:
    for path in [*Path("archive").glob("*/owner"), *Path().glob("*/.kudu-storage.truncations")]:
        path.unlink()
    backups_as_of_release_0_5()


def backups_as_of_release_0_5() -> None:
    for path in Path().glob(f"*/{MANIFEST}"):
        stored = json.loads(path.read_text())
        for end in stored["logs"].values():
            del end["writer_id"], end["directory_id"]
        path.write_text(json.dumps(stored))


# -- truncations -------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("options", [{}, {"shared": True}, {"key": KEY}], ids=["plain", "shared", "encrypted"])
@pytest.mark.parametrize("later", ["", "de"])
def test_a_rebuild_follows_a_truncation_and_can_undo_it(options: dict, later: str) -> None:
    with opened(**options) as log:
        log.append(b"a").wait()
        log.backup("backup")
        add(log, "bc", collects=True)
        add(log, "X")
        before = now()
        log.truncate_after(3)
        add(log, later)
    assert rebuilt(key=options.get("key")) == "abc" + later
    assert rebuilt(key=options.get("key"), at=before, allow_short_log=True) == "abcX"


@pytest.mark.parametrize("is_archived", [False, True])
@pytest.mark.parametrize("later", ["", "bcd"])
def test_a_truncation_removes_entries_of_the_backup_and_moves_its_consumers(is_archived: bool, later: str) -> None:
    with opened() as log:
        add(log, "a")
        log.append_many([b"X", b"Y"]).wait()
        with log.consumer("mail", timeout=0) as mail:
            list(mail)
            mail.commit()
        log.backup("backup")
        if is_archived:
            log.flush_archive()
        log.truncate_after(1)
        add(log, later)
    assert rebuilt() == "a" + later
    with Log.open("new") as log:
        assert log.consumers()["mail"].position == 2


def test_a_later_backup_refuses_only_the_times_at_which_the_log_had_truncated_entries() -> None:
    with opened() as log:
        add(log, "a")
        before = now()
        add(log, "X")
        between = now()
        log.truncate_after(1)
        add(log, "b")
        log.backup("backup")
    assert rebuilt(at=before) == "a"
    with pytest.raises(Contradiction, match="before the truncation"):
        rebuilt(at=between)


def test_a_log_does_not_return_to_a_timeline_that_it_has_truncated() -> None:
    with opened() as log:
        log.backup("backup")
        for kept, letter in enumerate((b"a", b"b"), 1):
            log.append_many([letter, b"X"]).wait()
            log.flush_archive()
            log.gc()
            log.truncate_after(kept)
            log.flush_archive()
        assert log.stats()["archive"]["timeline"] == f"{ID}.3"
    assert rebuilt() == "ab"


@pytest.mark.parametrize("shared", [False, True])
def test_a_truncation_of_all_entries_is_archived_too(shared: bool) -> None:
    with opened(shared=shared) as log:
        add(log, "XY")
        log.backup("backup")
        log.truncate_after(0)
    with pytest.raises(MissingOperations, match="no entries since its truncation"):
        rebuilt()
    with opened(shared=shared, tablet_id=None) as log:
        assert (log.first_index, log.last.index, list(log.payloads())) == (1, 0, [])
        add(log, "ab", collects=True)
    assert rebuilt() == "ab"


@pytest.mark.parametrize(("kept", "later"), [(1, ""), (1, "xyz"), (2, ""), (2, "xyz")])
def test_a_truncation_that_was_not_recorded_is_a_fork(kept: int, later: str) -> None:
    with opened() as log:
        add(log, "ab")
        log.backup("backup")
        add(log, "c")
        log.truncate_after(kept)
        add(log, later)
    as_of_release_0_5()
    with pytest.raises(InvalidArgument, match=f"{ID} or {ID}.2"):
        rebuilt()
    assert rebuilt(branch=ID) == "abc"


@pytest.mark.parametrize("term", [1, 2])
@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_truncated_segment_that_was_not_archived_again_changes_no_earlier_time(is_recorded: bool, term: int) -> None:
    with opened() as log:
        log.append(b"a").wait()
        log.backup("backup")
        store_backup("log", "archive")
        log.append(b"X").wait()
        between = now()
        log.append(b"Y").wait()
    before = now()
    after = truncate_without_archive(term, is_recorded=is_recorded)
    assert (rebuilt(), rebuilt(at=between), rebuilt(at=before, allow_short_log=True)) == ("abcd", "aX", "aXY")
    with pytest.raises(MissingOperations, match="truncated after entry 1"):
        restore("archive", "log", "restored", at=before)
    if is_recorded:
        assert rebuilt(at=after) == "a"
    else:
        with pytest.raises(MissingOperations, match="truncated after entry 1"):
            rebuilt(at=after)


@pytest.mark.parametrize("term", [1, 2])
def test_a_truncation_that_only_the_segments_show_moves_the_consumers_of_a_backup(term: int) -> None:
    with opened() as log:
        log.append_many([b"a", b"X", b"Y"]).wait()
        with log.consumer("mail", timeout=0) as mail:
            list(mail)
            mail.commit()
        log.backup("backup")
        log.drop_consumer("mail")
    truncate_without_archive(term, is_recorded=False)
    assert rebuilt() == "abcd"
    with Log.open("new") as log:
        assert log.consumers()["mail"].position == 2


def truncate_without_archive(term: int, *, is_recorded: bool) -> int:
    """Keep one entry, and let log GC delete its segment. Returns a time between the truncation and the next entry."""
    with opened(archive=None) as log:
        log.reset_archive()
        log.truncate_after(1)
        after = now()
        log.term = term
        log.append_many([b"b", b"c"]).wait()
        assert log.gc().segments == 1
    if not is_recorded:
        os.unlink("log/.kudu-storage.truncations")
    with opened() as log:
        add(log, "d")
    return after


# -- copies ------------------------------------------------------------------------------------------------------------
@pytest.fixture
def before_drill() -> int:
    with opened() as log:
        add(log, "a")
        log.backup("backup")
        add(log, "bc", collects=True)
    before = now()
    with opened(shutil.copytree("log", "drill")) as drill:
        add(drill, "X")
    return before


def test_a_backup_is_continued_by_its_own_service_and_not_by_a_copy(before_drill: int) -> None:
    assert rebuilt() == "abc"
    assert rebuilt(branch=ID) == rebuilt(at=before_drill, allow_short_log=True) == "abc"
    assert rebuilt(branch=f"{ID}.2") == rebuilt(archive=f"archive/{ID}.2") == "abcX"
    done = CliRunner().invoke(command, ["backup", "--archive", "archive", "--branch", f"{ID}.2", "--rebuild", "out"])
    assert done.exit_code == 0 and "entries 1 to 4" in done.output


def test_a_choice_between_clones_holds_until_the_other_goes_on() -> None:
    unnamed = partial(open_log, create=True, tablet_id=ID, archive="archive")       # as a server's logs are
    with unnamed("log") as log:
        add(log, "a")
        log.backup("backup")
    shutil.copytree("log", "clone")
    for path, letter in ("log", "b"), ("clone", "X"):
        with unnamed(path) as log:
            add(log, letter)
    for chosen, letters in (f"{ID}.2", "aX"), (f"{ID}.3", "abc"):
        with pytest.raises(InvalidArgument, match="2 histories"):
            rebuilt()
        choose(chosen)
        assert rebuilt() == letters
        with unnamed("log") as log:
            add(log, "c")
    backup_directory("clone", "of-clone")
    with pytest.raises(Contradiction, match="abandoned branch"):
        rebuilt("of-clone")


@pytest.mark.parametrize("options", [{"branch": f"{ID}.3"}, {"branch": "other"}, {"branch": [ID, f"{ID}.2"]},
                                     {"branch": 2}, {"branch": ID, "archive": None}, {"surviving": "archive"}])
@pytest.mark.usefixtures("before_drill")
def test_a_branch_that_cannot_be_followed_is_refused(options: dict) -> None:
    with pytest.raises((InvalidArgument, NotFound), match=r"a branch|no branch|branches|^branch|surviving"):
        rebuilt(**options)


@pytest.mark.parametrize("archived", ["", "a"])
def test_a_drill_does_not_pass_for_a_log_whose_last_segment_is_not_archived_yet(archived: str) -> None:
    with opened() as log:
        add(log, archived)
        log.append(b"b").wait()
        log.backup("backup")
        with opened(shutil.copytree("backup", "drill")) as drill:
            add(drill, "X")
        if archived:
            assert rebuilt() == "ab"
        else:
            with pytest.raises(NotFound, match="only from copies"):
                rebuilt()


def test_a_log_that_is_rebuilt_in_its_own_directory_needs_take_over() -> None:
    with opened() as log:
        add(log, "a")
        log.backup("backup")
        between = now()
        add(log, "X")
    before_restoring = now()
    for path in list(Path("log").iterdir()):
        path.unlink()
    rebuild("backup", "log", archive="archive", at=between)
    with pytest.raises(DirectoryOutdated, match="does not continue"):
        opened()
    store_backup("log", "archive", take_over=True)
    with opened() as log:
        add(log, "b")
    assert (rebuilt(), rebuilt(at=before_restoring, allow_short_log=True)) == ("ab", "aX")


def test_a_restore_does_not_take_a_drill_for_a_quiet_log_that_has_moved_since() -> None:
    with opened() as log:
        add(log, "a")
    store_backup("log", "archive")
    with opened(shutil.copytree("log", "drill")) as drill:
        add(drill, "X")
        during_drill = now()
        add(drill, "Y")
    with opened(shutil.copytree(shutil.move("log", "old"), "log")) as log:
        add(log, "b")
    assert restore("archive", "log", "new", at=during_drill).results[0].count == 1


def test_a_drill_from_before_a_truncation_does_not_pass_for_a_log_that_has_moved_since() -> None:
    with opened() as log:
        add(log, "aX")
        log.backup("backup")
        log.truncate_after(1)
        between = now()
        add(log, "b")
    opened(shutil.copytree("backup", "drill")).close()
    opened(shutil.copytree(shutil.move("log", "old"), "log")).close()
    assert rebuilt(at=between) == "a"


@pytest.fixture
def truncated_by_release_0_5() -> None:
    with opened() as log:
        add(log, "aXYZ")
        log.backup("backup")
    with opened(archive=None) as log:
        log.truncate_after(1)
        log.append(b"b").wait()
    os.unlink("log/.kudu-storage.truncations")
    opened().close()


@pytest.mark.usefixtures("truncated_by_release_0_5")
def test_a_move_hides_no_unrecorded_truncation() -> None:
    opened(shutil.copytree(shutil.move("log", "old"), "log")).close()
    with pytest.raises(InvalidArgument, match="newer history"):
        rebuilt()


@pytest.mark.usefixtures("truncated_by_release_0_5")
def test_an_equal_timeline_of_a_drill_hides_no_unrecorded_truncation() -> None:
    opened(shutil.copytree("log", "drill")).close()
    os.rename(f"archive/{ID}.2", f"archive/{ID}.4")     # Release 0.5.0 has filled the drill's timeline first.
    with pytest.raises(InvalidArgument, match="newer history"):
        rebuilt()


@pytest.mark.usefixtures("truncated_by_release_0_5")
def test_a_backup_does_not_pass_for_a_branch_that_has_removed_its_last_segments() -> None:
    with pytest.raises(Contradiction, match="another history"):
        rebuilt(branch=f"{ID}.2")


@pytest.mark.usefixtures("truncated_by_release_0_5")
def test_a_drill_does_not_revive_an_abandoned_backup_that_names_no_directory() -> None:
    backups_as_of_release_0_5()
    choose(f"{ID}.2")
    with opened(shutil.copytree("backup", "drill")) as drill:
        add(drill, "D")
    with pytest.raises(InvalidArgument, match="several services"):
        rebuilt()


def test_a_log_that_has_moved_needs_no_choice_for_its_new_backups() -> None:
    with opened() as log:
        add(log, "a")
    with opened(shutil.copytree("log", "moved")) as log:
        log.backup("backup")
        add(log, "b")
    assert rebuilt() == "ab"


def test_the_backup_of_an_empty_log_is_not_continued_by_another_log() -> None:
    with Log.open("empty", create=True) as empty, opened() as other:
        empty.backup("backup")
        add(other, "X")
    with pytest.raises(NotFound, match="no entries"):
        rebuilt()
    assert rebuilt(branch=ID) == "X"


def test_a_surviving_log_adds_what_was_not_archived_although_its_older_segments_are_corrupt() -> None:
    with opened() as log:
        add(log, "a")
        log.backup("backup")
        add(log, "bc")
        log.append(b"d").wait()
        shutil.copytree("log", "survivor")
        os.truncate("survivor/wal-000000002", 50)
        assert rebuilt() == "abc"
        assert rebuilt(surviving="survivor") == rebuilt(surviving="log", branch=ID) == "abcd"


def test_log_gc_right_after_the_listing_does_not_fail_the_rebuild_of_an_open_log(monkeypatch) -> None:
    def open_after_log_gc(path: str):
        log.gc()
        return open_segment(path)

    with opened() as log:
        add(log, "abc")
        monkeypatch.setattr(new_log, "open_segment", open_after_log_gc)
        assert rebuilt("log", archive=None) == "c"


# -- replacing a backup ------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("later", ["", "xy"])
def test_a_log_that_was_rebuilt_as_of_an_earlier_time_does_not_replace_its_backup(later: str) -> None:
    with opened() as log:
        add(log, "a")
        between = now()
        add(log, "b")
        log.backup("backup")
    assert rebuilt(at=between) == "a"
    with opened("new") as log, pytest.raises(InvalidArgument, match="the source lacks operation"):
        add(log, later)
        log.backup("backup")


@pytest.mark.parametrize("zeroed_bytes", [512, 1 << 16])
def test_an_unsynced_log_with_zeroed_sectors_does_not_replace_its_backup(zeroed_bytes: int) -> None:
    with opened(durability="os", archive=None) as log:
        for _ in range(40):
            log.append(b"x" * 200).wait()
        backup_directory("log", "backup")
        with open("log/wal-000000001", "r+b") as segment:
            segment.seek(4096)
            segment.write(bytes(zeroed_bytes))
        with pytest.raises((CorruptionError, InvalidArgument)):
            backup_directory("log", "backup")
    assert len(rebuilt(archive=None)) == 40 * 200


# -- tablets -----------------------------------------------------------------------------------------------------------
def shop() -> Tablet:
    """Return a tablet whose log no longer begins with operation 1."""
    tablet = Tablet.open("shop", create=SCHEMA, archive="archive", maintenance="manual")
    for key in 1, 2:
        tablet.insert((key, "old"))
        collect(tablet)
    assert tablet.log.first_index > 1
    return tablet


def collect(tablet: Tablet) -> None:
    tablet.flush()
    tablet.log.flush_archive()
    tablet.log.gc()


def rebuilt_rows(**options) -> list[tuple]:
    shutil.rmtree("new", ignore_errors=True)
    rebuild("backup", "new", **{"archive": "archive", **options})
    with Tablet.open("new", read_only=True) as tablet:
        return tablet.scan().ordered().read_all_tuples()


def without_last_commit() -> None:
    """Make the backup one that was taken between a write and its COMMIT."""
    path = max(Path("backup").glob("wals/*/wal-*"))
    with open_segment(path) as segment:
        [chunk] = segment.scan()
    if pb.LogEntryBatchPB.FromString(list(chunk)[-1]).entry[0].HasField("commit"):
        os.truncate(path, chunk.refs()[-1][0])


@pytest.mark.parametrize(("is_pending", "collects"), [(False, False), (True, False), (True, True)])
def test_a_backup_that_was_opened_and_flushed_gets_all_later_writes(is_pending: bool, collects: bool) -> None:
    with shop() as tablet:
        tablet.update({"id": 1, "item": "first"})
        tablet.insert((3, "nut"))
        tablet.backup("backup")
        tablet.insert((4, "washer"))
        tablet.update({"id": 1, "item": "second"})
        tablet.delete(3)
    if is_pending:
        without_last_commit()
    with Tablet.open("backup", maintenance="manual") as backup:
        backup.flush()
        backup.compact()
        assert not collects or backup.log.gc().segments
    assert rebuilt_rows() == [(1, "second"), (2, "old"), (4, "washer")]


def test_a_time_after_a_backup_has_its_columns_although_log_gc_has_run_in_it() -> None:
    with shop() as tablet:
        collect(tablet)
        tablet.insert((3, "nut"))
        with_item = tablet.now()
        tablet.new_table_alterer().drop_column("item").alter()
        tablet.backup("backup")
        without_item = tablet.now()
        alterer = tablet.new_table_alterer()
        alterer.add_column("price", "int64")
        alterer.alter()
    without_last_commit()
    with Tablet.open("backup", maintenance="manual") as backup:
        backup.flush()
        assert backup.log.gc().segments
    assert rebuilt_rows(at=without_item) == [(1,), (2,), (3,)]
    with pytest.raises(MissingOperations, match="columns of that time"):
        rebuilt_rows(at=with_item)


def test_a_time_before_the_backup_has_the_columns_of_then_or_is_refused() -> None:
    with shop() as tablet:
        with_item = tablet.now()
        tablet.new_table_alterer().drop_column("item").alter()
        for key in 3, 4, 5, 6:
            collect(tablet)
            tablet.insert((key,))
            if key == 3:
                without_item = tablet.now()
        tablet.backup("backup")
    assert rebuilt_rows(at=without_item) == [(1,), (2,), (3,)]
    for archive in "archive", None:
        with pytest.raises(MissingOperations, match="columns of that time"):
            rebuilt_rows(at=with_item, archive=archive)


@pytest.mark.slow
@pytest.mark.parametrize("is_last", [False, True])
def test_a_flipped_bit_anywhere_in_a_segment_leaves_the_times_before_it(is_last: bool) -> None:
    with shop() as tablet:
        tablet.backup("backup")
        tablet.insert((3, "nut"))
        at = tablet.log.get(tablet.log.last.index).timestamp + 1
        for key in range(4, 5 if is_last else 6):
            tablet.log.flush_archive()
            tablet.insert((key, "washer"))
    path = sorted(Path("archive").glob("*/wal-*"))[-1 if is_last else -2]
    for offset in one_in(8, range(path.stat().st_size), is_last):
        flip_bit(path, offset)
        assert rebuilt_rows(at=at) == [(1, "old"), (2, "old"), (3, "nut")], offset
        flip_bit(path, offset)


# -- clocks ------------------------------------------------------------------------------------------------------------
@pytest.mark.real_kernel
def test_an_entry_is_not_dated_before_its_append() -> None:
    with opened(archive=None, durability="os") as log:
        for index in range(1, 20):
            before = from_micros(time.time_ns() // 1000)
            log.append(b"x").wait()
            assert log.get(index).timestamp >= before


def test_a_rebuild_says_what_it_leaves_out_after_a_clock_that_ran_ahead() -> None:
    with opened() as log:
        add(log, "a")
        log.backup("backup")
        ahead = pb.ReplicateMsg(id={"term": 1, "index": 2}, timestamp=now() + from_micros(3600 * 10**6), op_type=1)
        log.append_replicate(ahead).wait()
    with opened() as log:
        add(log, "cd")
    [done] = rebuild("backup", "new", archive="archive", at=now())
    assert done.count == 1 and "leaves out operations 2 to 4" in done.notes[1] and "clock ran ahead" in done.notes[2]


# -- listing -----------------------------------------------------------------------------------------------------------
def test_routes_are_found_without_the_key() -> None:
    with opened(key=KEY) as log:
        add(log, "a")
        log.backup("backup")
        add(log, "bc")
    forget_keys()
    with Archive("archive") as archive:
        [route] = (history := archive.history(ID)).routes(recorded_end(Path("backup")))
    assert [piece.sequences for piece in route.pieces] == [range(1, 4)] and history.lacks_key


@pytest.mark.slow
def test_a_history_of_many_segments_needs_little_memory() -> None:
    with opened() as log:
        add(log, "ab")
        log.backup("backup")
    for sequence in {*range(3, 100_001)} - {70_000}:
        os.link(f"archive/{ID}/{segment_name(1 + sequence % 2)}", f"archive/{ID}/{segment_name(sequence)}")
    tracemalloc.start()
    try:
        with Archive("archive") as archive:
            route = archive.history(ID).route(recorded_end(Path("backup")))
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()
    assert route.branch.gaps == [range(70_000, 70_001)] and route.pieces[0].sequences == range(2, 70_000)
