"""A tablet opened with read_only=True: a fixed view of files that another process may write, or no process can."""
import contextlib
import datetime
import os
import pickle
import random
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.files.descriptors import open_files
from support.tablet.tablet_steps import STEPS

import kudu_storage.client as kudu
from kudu_storage import Log, Tablet
from kudu_storage.errors import (
    BadChecksum,
    InvalidArgument,
    NotFound,
    ReadOnly,
    TabletClosed,
    Unsupported,
    ViewOutdated,
    WrongType,
)
from kudu_storage.tablet.bootstrap import read_replica

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual", "segment_size": "64KiB"}


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column("text", kudu.string)
    return builder.build()


@pytest.fixture
def tablet(tmp_path: Path) -> Iterator[Tablet]:
    with Tablet.create(tmp_path / "t", schema(), **OPTIONS) as made:
        upsert(made, range(100), "first")
        made.flush()
        upsert(made, range(50, 150), "second")
        yield made


def upsert(tablet: Tablet, keys: Any, text: str) -> None:
    with tablet.new_session() as session:
        for key in keys:
            session.apply(tablet.new_upsert((key, text)))


def rows(tablet: Tablet, **options: Any) -> list[Any]:
    return list(tablet.scanner().ordered())


def files_below(directory: Path) -> dict[str, tuple[int, int]]:
    return {str(path): (path.stat().st_size, path.stat().st_mtime_ns) for path in directory.rglob("*")}


def test_a_read_only_tablet_is_a_snapshot_until_it_is_refreshed(tablet: Tablet) -> None:
    before = rows(tablet)
    view = Tablet.open(tablet.path, read_only=True)
    assert rows(view) == before and view.count() == 150 and view.checksum() == tablet.checksum()
    assert (view.get(10), view.get(60), view.get(149), view.get(150)) == (
        (10, "first"), (60, "second"), (149, "second"), None)
    assert view.get_many([149, 3, 999]) == [(149, "second"), (3, "first"), None] and view.contains(3)
    moment = view.now()
    upsert(tablet, range(140, 160), "third")
    assert rows(view) == before and not view.contains(155)
    view.refresh()
    assert rows(view) == rows(tablet) and view.contains(155)
    assert list(view.scanner().set_snapshot(moment).ordered()) == before
    assert len(view.scanner().set_diff(moment).read_all_tuples()) == 20
    view.close()


def test_nothing_is_written_and_no_lock_is_taken_or_needed(tablet: Tablet) -> None:
    directory = Path(tablet.path)
    tablet.log.flush()          # the last COMMIT, which no caller waits for
    before = files_below(directory)
    with Tablet.open(directory, read_only=True) as view, Tablet.open(directory, read_only=True) as another:
        assert rows(view) == rows(another)
        assert view.log.last == tablet.log.last and view.stats()["log"]["last"] == str(tablet.log.last)
        view.refresh()
    assert files_below(directory) == before
    upsert(tablet, [1], "on")


@pytest.mark.slow
@pytest.mark.as_root
def test_a_tablet_on_a_read_only_mount_can_be_read(tablet: Tablet, tmp_path: Path) -> None:
    wanted = rows(tablet)
    tablet.close()
    mount = tmp_path / "mount"
    mount.mkdir()
    program = f"""if True:
        from kudu_storage import Tablet
        with Tablet.open({str(mount)!r}, read_only=True) as view:
            print(len(list(view.scanner())), view.get(60), view.log.last.index > 0)
        try:
            Tablet.open({str(mount)!r})
        except OSError as error:
            print(type(error).__name__)
        """
    shell = f'mount --bind "{tablet.path}" "{mount}" && mount -o remount,ro,bind "{mount}" && "$@"'
    done = subprocess.run(["unshare", "--mount", "bash", "-c", shell, "bash", sys.executable, "-c", program],
                          env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
                          capture_output=True, text=True, check=False)
    if "unshare" in done.stderr or "mount:" in done.stderr:
        pytest.skip(f"no mounts here: {done.stderr.strip()}")
    assert done.stdout.splitlines()[:1] == [f"{len(wanted)} (60, 'second') True"], done.stderr


def test_acknowledged_writes_without_a_commit_are_visible(tablet: Tablet, tmp_path: Path) -> None:
    """As a machine leaves them that stopped at once."""
    upsert(tablet, [1000], "acknowledged")
    copy = tmp_path / "copy"
    shutil.copytree(tablet.path, copy)
    with Log.open(copy / "wals" / tablet.tablet_id, read_only=True) as log:
        assert log.last == tablet.log.last
    (copy / "instance").unlink()            # a copy need not have it: the only voter is this replica
    newest = max((copy / "wals" / tablet.tablet_id).glob("wal-*"))
    with Tablet.open(copy, read_only=True) as view:
        assert view.get(1000) == (1000, "acknowledged")
        wanted = rows(view)
    for size in range(newest.stat().st_size - 1, newest.stat().st_size - 40, -3):
        os.truncate(newest, size)           # into the COMMIT, which is last
        with Tablet.open(copy, read_only=True) as view:
            assert rows(view) == wanted


def test_files_that_the_writer_replaced_raise_and_are_never_misread(tablet: Tablet) -> None:
    view = Tablet.open(tablet.path, read_only=True, block_cache_size=0)
    before = rows(view)
    scan = view.scanner().ordered().open()
    for _ in range(3):
        upsert(tablet, range(0, 200, 3), "later")
        tablet.flush()
        tablet.compact()
        tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
    for read in (lambda: rows(view), lambda: view.get(10), lambda: view.get_many([10]), lambda: view.contains(10),
                 view.count, view.checksum, scan.read_all_tuples, scan.count, scan.to_arrow):
        with pytest.raises(ViewOutdated, match="refresh"):
            read()
    view.refresh()
    assert rows(view) == rows(tablet) != before
    view.close()


def test_a_scan_position_over_replaced_rows_raises_view_outdated(tablet: Tablet) -> None:
    view = Tablet.open(tablet.path, read_only=True, block_cache_size=0)
    scan = view.scanner().set_projected_column_names(["text"]).ordered().set_batch_rows(10).open()
    scan.next_batch()
    upsert(tablet, range(100), "later")
    tablet.flush()
    tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
    with pytest.raises(ViewOutdated):
        _ = scan.position
    view.close()
    with pytest.raises(TabletClosed):
        list(scan)


@pytest.mark.parametrize("change", ["flush", "flush and update", "flush and delete", "merge", "alter"])
def test_a_view_is_consistent_when_the_writer_continues_during_log_replay(tablet: Tablet, change: str,
                                                                          monkeypatch: pytest.MonkeyPatch) -> None:
    """The superblock of before does not know the stores of what the log has by then."""
    read_log, steps = read_replica.read_log, [change]

    def later(*arguments: Any) -> Any:
        if steps:
            steps.pop()
            if change == "alter":
                alterer = tablet.new_table_alterer()
                alterer.add_column("n", kudu.int32)
                alterer.alter()
            elif change == "merge":
                tablet.flush()
                tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
            else:
                tablet.flush()
            if change == "flush and update":
                upsert(tablet, range(100, 110), "updated")      # they were in memory
            elif change == "flush and delete":
                with tablet.new_session() as session:
                    for key in range(110, 120):
                        session.apply(tablet.new_delete(key))
            if change != "alter":
                upsert(tablet, range(3), "again")       # now the COMMIT before it is written
        return read_log(*arguments)

    monkeypatch.setattr(read_replica, "read_log", later)
    with Tablet.open(tablet.path, read_only=True) as view:
        assert rows(view) == rows(tablet) and not steps


def test_a_view_reads_the_recovery_log_while_a_server_rewrites_its_log(tablet: Tablet) -> None:
    """The old log lies beside the new one until that is whole."""
    wanted = rows(tablet)
    tablet.close()
    log = Path(tablet.path, "wals", tablet.tablet_id)
    aside = log.with_name(log.name + ".recovery")
    with Tablet.open(tablet.path, read_only=True) as view:
        log.rename(aside)
        log.mkdir()
        for _ in range(2):
            view.refresh()
            assert rows(view) == wanted and view.log.last.index > 0
            shutil.copy(min(aside.glob("wal-*")), log)
        shutil.rmtree(log)
        aside.rename(log)
        view.refresh()
        assert rows(view) == wanted


def test_refreshing_a_deleted_tablet_fails_and_keeps_the_view(tablet: Tablet) -> None:
    tablet.close()
    with Tablet.open(tablet.path, read_only=True) as view:
        Path(tablet.path, "tablet-meta", tablet.tablet_id).unlink()
        with pytest.raises(NotFound, match="deleted"):
            view.refresh()
        assert view.count() == 150


@pytest.mark.real_kernel
def test_a_forked_child_releases_nothing(tablet: Tablet) -> None:
    with Tablet.open(tablet.path, read_only=True) as view:
        view._backend._refreshing.acquire()          # as another thread may have it at the fork
        child = os.fork()
        if not child:
            view.close()
            with contextlib.suppress(TabletClosed):
                view.refresh()
            os._exit(0)
        view._backend._refreshing.release()
        assert os.waitpid(child, 0)[1] == 0 and view.count() == 150


def test_corruption_is_not_mistaken_for_a_concurrent_writer(tablet: Tablet) -> None:
    tablet.flush()
    tablet.close()
    view = Tablet.open(tablet.path, read_only=True, block_cache_size=0)
    for path in Path(tablet.path, "data").glob("*.data"):
        data = bytearray(path.read_bytes())
        data[100:] = bytes(byte ^ 1 for byte in data[100:])
        path.write_bytes(data)
    with pytest.raises(BadChecksum):
        rows(view)


@pytest.mark.real_time
def test_views_are_consistent_while_a_writer_flushes_and_merges_constantly(tablet: Tablet) -> None:
    """Each view shows a state that was: each write changes all rows together."""
    keys, stop, failures = range(40), threading.Event(), []
    rng = random.Random(5)

    def write() -> None:
        try:
            number = 0
            while not stop.is_set():
                upsert(tablet, keys, f"turn {number}")
                number += 1
                STEPS[rng.choice(["flush", "flush all", "merge", "compact", "gc", "flush deltas"])](tablet, rng)
        except BaseException as error:
            failures.append(error)

    upsert(tablet, keys, "turn -1")
    writer = threading.Thread(target=write)
    writer.start()
    try:
        with Tablet.open(tablet.path, read_only=True) as view:
            seen, latest = 0, -1
            while seen < 30 and not failures:
                try:
                    view.refresh()
                    found = rows(view)
                except ViewOutdated:
                    continue
                texts = {text for key, text in found if key in keys}
                assert len(texts) == 1 and len(found) == 150
                turn = int(texts.pop().split()[1])
                assert turn >= latest
                seen, latest = seen + 1, turn
    finally:
        stop.set()
        writer.join()
    assert not failures


def test_all_changes_are_refused_by_a_read_only_tablet(tablet: Tablet) -> None:
    with Tablet.open(tablet.path, read_only=True) as view:
        for call in (view.new_session, view.flush, view.compact, view.new_table_alterer,
                     lambda: view.apply_arrow(None), lambda: view.hold_files("me"), lambda: view.maintenance,
                     lambda: view.log.append(b"")):
            with pytest.raises(ReadOnly, match="read_only"):
                call()
        with pytest.raises(WrongType):
            pickle.dumps(view)
        assert "read only" in repr(view)
    with pytest.raises(TabletClosed):
        view.new_session()
    with pytest.raises(TabletClosed):
        view.get(1)
    with pytest.raises(TabletClosed):
        view.refresh()


def test_bad_arguments_and_missing_tablets_fail_a_read_only_open(tmp_path: Path, tablet: Tablet) -> None:
    with pytest.raises(WrongType, match="read_only"):
        Tablet.open(tablet.path, read_only="no")  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="cannot create a table"):
        Tablet.open(tmp_path / "new", create=schema(), read_only=True)
    with pytest.raises(NotFound):
        Tablet.open(tmp_path / "new", read_only=True)
    assert not (tmp_path / "new").exists()
    with pytest.raises(NotFound):
        Tablet.open(tablet.path, "0" * 32, read_only=True)
    tablet.refresh()


def test_snapshots_go_up_to_the_newest_operation(tablet: Tablet) -> None:
    """One at a later time could change: an operation from before it may be on its way into the files."""
    with Tablet.open(tablet.path, read_only=True) as view:
        wanted, moment = rows(view), view.now()
        position = view.scanner().ordered().position
        assert list(view.scanner().resume(position)) == wanted
        assert view.count(at=moment) == len(wanted) and view.scanner().set_diff(moment).read_all_tuples() == []
        for late in (moment + 1, datetime.datetime.now(datetime.UTC)):
            for call in (lambda late=late: view.count(at=late), lambda late=late: list(view.scanner().set_diff(late))):
                with pytest.raises(InvalidArgument, match="later than the newest operation"):
                    call()
        with pytest.raises(InvalidArgument, match="not a valid hybrid timestamp"):
            view.count(at=-1)


def test_a_scan_keeps_the_view_in_which_it_was_opened(tablet: Tablet) -> None:
    with Tablet.open(tablet.path, read_only=True) as view:
        opened, described = view.scanner().ordered().open(), view.scanner().ordered()
        wanted = rows(view)
        upsert(tablet, [999], "new")
        view.refresh()
        assert list(opened) == wanted and list(described) == [*wanted, (999, "new")]


def test_a_view_has_columns_that_were_altered_before_the_log_begins(tablet: Tablet) -> None:
    alterer = tablet.new_table_alterer()
    alterer.add_column("n", kudu.int32, nullable=False, default=7)
    alterer.alter()
    upsert_one = tablet.new_upsert({"id": 500, "text": None, "n": 8})
    tablet.new_session("sync").apply(upsert_one)
    tablet.flush()
    tablet.log.gc()
    with Tablet.open(tablet.path, read_only=True) as view:
        assert rows(view) == rows(tablet) and view.get(500) == (500, None, 8) and view.get(1) == (1, "first", 7)
        assert view.schema == tablet.schema


def test_a_view_of_a_replicated_tablet_shows_committed_operations(tablet: Tablet) -> None:
    from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata

    path = Path(tablet.path, "consensus-meta", tablet.tablet_id)
    message = read_consensus_metadata(path).message
    tablet.close()
    other = message.committed_config.peers.add()
    other.CopyFrom(message.committed_config.peers[0])
    other.permanent_uuid = b"f" * 32
    write_consensus_metadata(path, message)
    with pytest.raises(Unsupported, match="voters"):
        Tablet.open(tablet.path)
    with Tablet.open(tablet.path, read_only=True) as view:
        assert view.count() == 150


@pytest.mark.parametrize("read_only", [False, True])
def test_a_closed_tablet_holds_no_files(tablet: Tablet, read_only: bool) -> None:
    tablet.close()
    with Tablet.open(tablet.path, read_only=read_only) as opened:
        assert opened.get(1) is not None and opened.log.last.index
        finished, unread, begun = opened.scan(), opened.scanner().open(), iter(opened.scan())
        assert len(list(finished)) == 150 and next(begun)
    for rest in (begun, unread):
        with pytest.raises(TabletClosed):
            list(rest)
    assert open_files(tablet.path) == []


def test_a_closed_tablet_reports_its_last_stores(tablet: Tablet) -> None:
    before = tablet.stats()
    tablet.close()
    after = tablet.stats()
    assert after.keys() == before.keys()
    assert all(after[name] == before[name] for name in ("memrowset", "rowsets", "layout", "rows", "anchors"))
