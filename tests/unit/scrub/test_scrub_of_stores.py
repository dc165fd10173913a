"""The scrub of embedded logs and tablets, and the command."""
import errno
import gc
import mmap
import os
import resource
import shutil
import subprocess
import sys
import threading
import time

import pytest
from support.commands import refusal, run_ours, succeeds
from support.files.scrubs import FAST, flip, halve, make_unreadable, problems_of
from support.waiting import WAIT_S, wait_until

from kudu_storage import Log, Tablet, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import InvalidArgument, NoSpace
from kudu_storage.tablet.scrub.tablets import tablet_listing
from kudu_storage.wal.scrub.items import problem_of
from kudu_storage.wal.scrub.log_items import segment_items
from kudu_storage.wal.scrub.reader import DiskReader
from kudu_storage.wal.tools.verify import verify

KEY = bytes(range(32))
SCHEMA = schema_of({"id": "int64 key", "value": "binary"})
KINDS = [pytest.param({}, id="plain"), pytest.param({"key": KEY}, id="encrypted"),
         pytest.param({"shared": True}, id="shared", marks=pytest.mark.real_time)]


def append(log, count):
    for _ in range(count):
        log.append(os.urandom(7000)).wait()


def new_log(path, **options):
    log = Log.open(path, create=True, segment_size="16KiB", **options)
    append(log, 12)
    return log


def new_tablet(path, **options):
    tablet = Tablet.open(path, create=SCHEMA, maintenance="manual", **options)
    for first in range(2):
        for key in range(first, 6, 2):
            tablet.insert({"id": key, "value": os.urandom(100)})
        tablet.update({"id": 0, "value": b"new"})
        tablet.flush()
    return tablet


def flip_block(path):
    flip(path, path.read_bytes().index(b"kuducfl2") + 30 if b"kuducfl2" in path.read_bytes() else 4096 + 30)


def scrub_threads():
    return [thread for thread in threading.enumerate() if thread.name == "kudu-storage scrub"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("fault", "number"), [(flip, 2), (halve, 3), (os.unlink, 1), (os.unlink, 5),
                                               (make_unreadable, 2)])
def test_a_bad_segment_is_reported(tmp_path, kind, fault, number):
    with new_log(tmp_path, **FAST, **kind) as log:
        fault(path := tmp_path / f"wal-{number:09d}")
        (problem,) = problems_of(log)
        assert str(path) in problem and "wal repair" not in problem


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("fault", "pattern"), [
    (flip_block, "data/*.data"), (os.unlink, "data/*.data"), (make_unreadable, "data/*.data"),
    (lambda path: flip(path, path.stat().st_size - 6), "data/*.metadata"), (os.unlink, "data/*.metadata"),
    (flip, "tablet-meta/*"), (os.unlink, "tablet-meta/*"), (os.unlink, "consensus-meta/*")])
def test_a_bad_file_of_a_tablet_is_reported_online_and_offline(tmp_path, kind, fault, pattern):
    root = tmp_path / "tablet"
    (tmp_path / "key").write_text(KEY.hex())
    (tmp_path / "key").chmod(0o600)
    command = ["scrub", str(root), *[f"--encryption_key_file={tmp_path / 'key'}"] * ("key" in kind)]
    with new_tablet(root, **FAST, **kind) as tablet:
        assert len(tablet.to_dicts()) == 6 and not problems_of(tablet)
        assert "of 1 tablet: 0 problems" in succeeds(*command)
        fault(path := min(root.glob(pattern)))
        assert str(path) in problems_of(tablet)[0]
        assert len(tablet.to_dicts()) == 6      # from the cache
    done = run_ours(*command)
    assert done.returncode == 1 and " found." in done.stdout, done


def test_the_command_succeeds_only_if_it_has_read_an_intact_log(tmp_path):
    assert run_ours("scrub", str(tmp_path)).returncode == 2
    new_log(path := tmp_path / "log").close()
    names = sorted(path.iterdir())
    assert "0 problems" in succeeds("scrub", str(path), "--rate=100MiB")
    assert sorted(path.iterdir()) == names
    flip(path / "wal-000000006")
    refusal("scrub", str(path))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("change", [lambda log: log.gc(), lambda log: (log.truncate_after(1), append(log, 3))])
def test_a_segment_that_the_log_removes_during_its_read_is_no_problem(tmp_path, kind, change):
    with new_log(tmp_path, **kind) as log:
        items, changes = list(segment_items(log._backend.writable())), [change]
        reader = DiskReader(None, lambda _: changes and changes.pop()(log))
        assert [problem_of(item, reader) for item in (items[2], *items)] == [None] * 6
        assert not (tmp_path / "wal-000000004").exists()


def test_a_block_that_a_compaction_removes_during_its_read_is_no_problem(tmp_path):
    with new_tablet(tmp_path) as tablet:
        items = sorted(tablet_listing(*tablet._backend.holder.files)())
        reader = DiskReader(None, lambda _: tablet.compact())
        assert not any(problem_of(item, reader) for item in items)
        assert items[0].version() is None


@pytest.mark.real_time
@pytest.mark.parametrize("kind", KINDS)
def test_busy_stores_have_no_problems(tmp_path, kind, caplog):
    options = {**FAST, **kind, "scrub": 0.001, "durability": "os"}
    with new_log(tmp_path / "log", **options) as log, new_tablet(tmp_path / "tablet", **options) as tablet:
        for _ in range(20):
            append(log, 9)
            log.truncate_after(log.last.index - 5)
            log.gc()
            tablet.upsert({"id": 1, "value": b"new"})
            tablet.delete({"id": 2})
            tablet.insert({"id": 2})
            tablet.flush()
            tablet.compact()
        assert not problems_of(log) and not problems_of(tablet)
    assert "the scrub" not in caplog.text


def test_an_encrypted_segment_that_a_full_disk_left_without_a_footer_is_no_problem(tmp_path):
    with new_log(tmp_path / "log", key=KEY):
        shutil.copytree(tmp_path / "log", tmp_path / "crashed")
    disk = RecordingDisk()
    disk.fail("write", 1, errno.ENOSPC)
    with Log.open(tmp_path / "crashed", key=KEY, disk=disk, **FAST) as log:
        append(log, 1)
        disk.fail("write", 1, errno.ENOSPC, partial=20)
        with pytest.raises(NoSpace):
            append(log, 1)
        append(log, 1)
        assert [segment.footer for segment in verify(log.path).segments[-3:]] == [False] * 3
        assert not problems_of(log)


@pytest.mark.simulated
def test_short_runs_complete_a_pass_at_the_given_rate_and_then_wait_for_the_interval(tmp_path):
    new_log(path := tmp_path / "log").close()
    options, runs = {"scrub": "1h", "scrub_rate": "1KiB"}, []
    for _ in range(4):
        with Log.open(path, **options) as log:
            time.sleep(20)
            runs.append(log.stats()["scrub"])
            closing_at = time.monotonic()
        assert time.monotonic() - closing_at < 1
    assert [(run["read_bytes"] // 14_000, run["in_progress"]) for run in runs] == [
        (2, True), (2, True), (2, False), (0, False)]
    assert runs[1]["last_pass"] is None and runs[2]["last_pass"] == runs[3]["last_pass"]
    with Log.open(shutil.copytree(path, tmp_path / "copy"), scrub="1h", scrub_rate=1) as copy, \
            Log.open(path, **options) as log:
        assert copy.stats()["scrub"]["last_pass"] is None
        time.sleep(7300)
        assert log.stats()["scrub"]["last_pass"] > runs[3]["last_pass"] + 3600
        assert copy.stats()["scrub"]["is_overdue"] and not log.stats()["scrub"]["is_overdue"]


@pytest.mark.simulated
def test_a_problem_outlasts_a_restart_until_its_file_is_repaired_or_collected(tmp_path):
    new_log(tmp_path).close()
    flip(tmp_path / "wal-000000001")
    flip(tmp_path / "wal-000000002")
    with Log.open(tmp_path, scrub=True) as log:
        wait_until(lambda: log.stats()["scrub"]["last_pass"])
    flip(tmp_path / "wal-000000001")
    with Log.open(tmp_path, scrub=True) as log:
        wait_until(lambda: len(log.stats()["scrub"]["problems"]) == 1)
        log.gc()
        wait_until(lambda: not log.stats()["scrub"]["problems"], deadline_s=70)


@pytest.mark.parametrize("new", [new_log, new_tablet])
def test_a_store_that_is_dropped_during_a_pass_is_released(tmp_path, new):
    new(tmp_path).close()
    kind = Log if new is new_log else Tablet
    stores = [kind.open(tmp_path, scrub=True, scrub_rate=1)]
    wait_until(lambda: stores[0].stats()["scrub"]["read_bytes"] > 0)
    scrub = getattr(stores[0], "log", stores[0])._backend.scrub
    stores.clear()
    wait_until(lambda: gc.collect() >= 0 and scrub.has_ended)
    scrub.close()
    wait_until(lambda: not scrub_threads())
    kind.open(tmp_path).close()


@pytest.mark.real_time
def test_a_lack_of_descriptors_interrupts_a_pass_and_is_no_problem(tmp_path, caplog):
    with new_log(tmp_path, **FAST) as log:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            wait_until(lambda: "wal-0" in (log._backend.writable().scrub.stats()["last_error"] or ""))
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert not problems_of(log) and log.stats()["scrub"]["last_error"] is None
    assert "found a problem" not in caplog.text


@pytest.mark.parametrize("options", [{"scrub": 0}, {"scrub": "weekly"}, {"scrub": float("nan")}, {"scrub_rate": 1},
                                     {"scrub": 1, "scrub_rate": 0}, {"scrub": 1, "read_only": True}])
def test_an_option_that_cannot_take_effect_is_refused(tmp_path, options):
    for kind in (Log, Tablet):
        with pytest.raises(InvalidArgument, match="scrub"):
            kind.open(tmp_path, **options)


@pytest.mark.real_time
def test_a_later_opener_of_a_shared_tablet_starts_its_scrub(tmp_path):
    with new_tablet(tmp_path, shared=True) as first, Tablet.open(tmp_path, shared=True, **FAST):
        assert not problems_of(first)
        with pytest.raises(InvalidArgument, match="shared with scrub"):
            Tablet.open(tmp_path, shared=True, scrub="1d")


FORKING = """
import os, sys, time
from kudu_storage import Log, Tablet
from kudu_storage.common import protos
Tablet.open("tablet").close()
assert not [name for name in sys.modules if "scrub" in name]
log, tablet = Log.open("log", shared=True, scrub=True, scrub_rate="64KiB"), Tablet.open("tablet", scrub=True)
loaded = set(sys.modules), set(protos._classes)
while not (log._backend.writable().scrub.stats()["read_bytes"] and tablet.log._backend.scrub.stats()["last_pass"]):
    time.sleep(0.001)
assert loaded == (set(sys.modules), set(protos._classes))
if os.fork():
    os._exit(0)
tablet.close()
while not log.stats()["scrub"]["last_pass"]:
    time.sleep(0.01)
print(log.stats()["scrub"]["problems"])
"""


@pytest.mark.real_time
def test_a_forked_child_completes_the_pass_of_its_dead_parent(tmp_path):
    new_log(tmp_path / "log").close()
    new_tablet(tmp_path / "tablet").close()
    done = subprocess.run([sys.executable, "-c", FORKING], cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S)
    assert done.stdout == "[]\n", done.stderr


@pytest.mark.as_root
@pytest.mark.real_time
def test_corruption_and_read_errors_beneath_the_page_cache_are_found(tmp_path):
    image, volume, marks = tmp_path / "image", tmp_path / "volume", [os.urandom(200) for _ in range(2)]
    volume.mkdir()
    done = subprocess.run(["sh", "-c", "mkfs.ext4 -q -b 4096 -O ^has_journal image 256M && mount -o loop image volume"],
                          cwd=tmp_path, capture_output=True, text=True)
    if done.returncode:
        pytest.skip(f"no mounts here: {done.stderr.strip()}")
    try:
        with Log.open(volume / "log", create=True) as log:
            log.append(os.urandom(300_000) + marks[0] + os.urandom(300_000)).wait()
        with new_tablet(volume / "tablet") as tablet:
            tablet.insert({"id": 9, "value": marks[1]})
            tablet.flush()
        with Log.open(volume / "log", **FAST) as log, Tablet.open(volume / "tablet", **FAST) as tablet:
            assert not problems_of(log) and not problems_of(tablet)
            with open(image, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as stored:
                for mark in marks:
                    at = -1
                    while (at := stored.find(mark, at + 1)) >= 0:
                        flip(image, at)
            assert "wal-000000001" in problems_of(log)[0]
            assert any(".data" in problem for problem in problems_of(tablet))
            tablet.close()
            device = subprocess.check_output(["findmnt", "-no", "SOURCE", volume], text=True).strip()
            os.truncate(image, 4096)
            subprocess.run(["losetup", "--set-capacity", device], check=True)
            assert os.strerror(errno.EIO) in problems_of(log)[0]
    finally:
        subprocess.run(["umount", "--lazy", volume], check=True)


def test_all_who_may_write_a_log_can_store_the_progress_of_its_scrub(tmp_path):
    tmp_path.chmod(0o777)
    with Log.open(tmp_path, create=True, shared=True, scrub="7d"):
        assert (tmp_path / ".kudu-storage.scrub").stat().st_mode & 0o666 == 0o666
