"""Programs that open a log or tablet, write once and end, before background maintenance has a turn."""
import errno
import os
import shutil
import subprocess
import sys

import pytest
from support.sharing import people_schema

from kudu_storage import Log, Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.fs.blocks import container_loader
from kudu_storage.tablet.backends import overdue
from kudu_storage.wal.log import backend as log_module

KEY = b"k" * 32
OPENINGS_MAX = 8


@pytest.fixture(autouse=True)
def _sooner(monkeypatch):
    for module in (log_module, overdue):
        monkeypatch.setattr(module, "OPENINGS_MAX", OPENINGS_MAX)


def file_count(path):
    return sum(len(names) for _, _, names in os.walk(path))


def run_log(path, count, **options):
    for _ in range(count):
        with Log.open(path, create=True, **options) as log:
            log.append(b"ran").wait()


def upsert(tablet, key, name):
    with tablet.new_session() as session:
        session.apply(tablet.new_upsert({"id": key, "name": name}))


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
def test_a_killed_programs_segments_are_archived_and_collected(tmp_path, key):
    for run in range(3 * OPENINGS_MAX):
        with Log.open(tmp_path / str(run), create=True, auto_gc=True, key=key, archive=tmp_path / "archive",
                      archive_name="log") as log:       # The copies stand for one log.
            log.append(b"ran").wait()
            shutil.copytree(log.path, tmp_path / str(run + 1), ignore=shutil.ignore_patterns("index.*"))
            assert len(log.segments()) <= OPENINGS_MAX
            log._backend.writable().archive.suspend()      # A killed program does not archive its last segment.
    (timeline,) = (tmp_path / "archive").glob("[0-9a-f]*")
    assert len(list(timeline.glob("wal-*"))) >= 2 * OPENINGS_MAX


@pytest.mark.real_time
def test_a_shared_log_is_collected_too(tmp_path):
    for _ in range(2 * OPENINGS_MAX):
        run_log(tmp_path, 1, auto_gc=True, shared=True, durability="os")
    assert len(list(tmp_path.glob("wal-*"))) <= OPENINGS_MAX


def test_opening_keeps_what_the_program_anchors_right_afterwards(tmp_path):
    run_log(tmp_path, 3, auto_gc=True)
    for _ in range(2 * OPENINGS_MAX):
        with Log.open(tmp_path, auto_gc=True) as log, log.anchor(3, "reader"):
            log.append(b"ran").wait()
    assert not (tmp_path / "wal-000000002").exists()
    run_log(tmp_path, 2, auto_gc=True)
    assert len(list(tmp_path.glob("wal-*"))) < OPENINGS_MAX


def test_opening_collects_nothing_of_a_few_long_runs_or_without_being_asked(tmp_path):
    with Log.open(tmp_path / "long", create=True, segment_size="16KiB") as log:
        for _ in range(2 * OPENINGS_MAX):
            log.append(os.urandom(9000)).wait()
    with Log.open(tmp_path / "long", auto_gc=True) as log:
        assert log.first_index == 1
    run_log(tmp_path / "log", OPENINGS_MAX + 2)
    for run in range(OPENINGS_MAX + 2):
        with Tablet.open(tmp_path / "tablet", create=people_schema(), maintenance="manual") as tablet:
            upsert(tablet, run, "x")
            assert tablet.log.first_index == 1 and not tablet.stats()["rowsets"]
    assert (tmp_path / "log" / "wal-000000001").exists()


@pytest.mark.slow
@pytest.mark.parametrize(("key", "updates"), [(None, False), (KEY, True)], ids=["inserts", "encrypted updates"])
def test_a_tablets_files_rowsets_and_block_records_stay_few(tmp_path, monkeypatch, key, updates):
    monkeypatch.setattr(overdue, "_UNDO_FILES_MAX", 3)
    monkeypatch.setattr(container_loader, "_DEAD_RECORDS_MAX", 16)
    rows, first = {}, None
    for run in range(4 * OPENINGS_MAX):
        with Tablet.open(tmp_path, create=people_schema(), key=key, durability="os") as tablet:
            rows[0 if updates else run] = str(run)
            upsert(tablet, 0 if updates else run, str(run))
            first = first or tablet.now()
            layout = tablet.stats()["layout"]
        assert len(layout) <= 1 and all(one["undo_files"] + one["redo_files"] <= 3 for one in layout)
        assert file_count(tmp_path) <= OPENINGS_MAX + 16
    assert sum(path.stat().st_size for path in tmp_path.glob("data/*.metadata")) < 4096
    with Tablet.open(tmp_path, key=key) as tablet:
        assert dict(tablet.scanner().read_all_tuples()) == rows and tablet.get(0, at=first)["name"] == "0"


def test_a_tablet_opens_although_its_overdue_flush_finds_no_space(tmp_path, caplog):
    for run in range(OPENINGS_MAX):
        with Tablet.open(tmp_path, create=people_schema(), maintenance="manual") as tablet:
            upsert(tablet, run, "x")
    disk = RecordingDisk()
    disk.fail("write", 1, errno.ENOSPC, onwards=True)
    with Tablet.open(tmp_path, disk=disk) as tablet:
        assert tablet.count() == OPENINGS_MAX and "overdue maintenance failed" in caplog.text


USUAL_CALLS = """
import sys
from kudu_storage import Log, Tablet, schema_of

with Tablet.open("t", create=schema_of({"id": "int64 key", "n": "int64"})) as table, Log.open("l", create=True) as log:
    imported = set(sys.modules)
    table.insert((1, 1)), table.upsert_many([(2, 2)]), table.update({"id": 1, "n": 3}), table.increment(1, {"n": 1})
    table.get(1), table.get_many([1]), table.get_range(), table.count(), list(table.scan(table["n"] > 0))
    table.update_where(table["id"] > 0, {"n": 1}), table.delete_where(table["id"] > 1), table.flush(), table.stats()
    with table.transaction() as transaction:
        transaction.upsert((3, 3))
    with table.new_session() as session:
        session.apply(table.new_insert({"id": 4, "n": 4}))
    log.append(b"x").wait(), list(log.payloads()), log.consumer("a").close(), log.stats(), log.gc()
print(*sorted(set(sys.modules) - imported), end="")
"""


@pytest.mark.real_time
def test_the_usual_calls_import_nothing(tmp_path):
    done = subprocess.run([sys.executable, "-c", USUAL_CALLS], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
