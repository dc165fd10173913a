"""One fault in a stored file, or one failed sync whose pages are evicted: no acknowledged entry is lost silently."""
import contextlib
import errno
import itertools
import os
import random
import shutil
from pathlib import Path

import pytest
from support.effort import tries
from support.files.crash_disk import CrashedDirectory, Fate, each_state
from support.waiting import wait_until
from support.wal.stored_faults import FAULTS, inject

from kudu_storage import Log, Tablet, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import pb
from kudu_storage.errors import DiskError, KuduStorageError, LogPoisoned
from kudu_storage.wal.archive import log_archive
from kudu_storage.wal.backup.plain_log import back_up_log
from kudu_storage.wal.log_recovery import sync_file
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.tools.verify import verify

KEY = bytes(range(32))


def fill(store: Log | Tablet, rng: random.Random) -> None:
    for number in range(60):
        if isinstance(store, Log):
            store.append(rng.randbytes(1000)).wait()
        else:
            store.upsert((rng.randrange(50), rng.randbytes(1000)))
        if number == 25:
            store.flush()
            getattr(store, "log", store).gc()


def contents(store: Log | Tablet) -> list:
    return list(store.payloads()) if isinstance(store, Log) else sorted(store.scan().read_all_tuples())


@pytest.mark.parametrize("is_closed", [False, True], ids=["killed", "closed"])
@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
@pytest.mark.parametrize("kind", ["log", "tablet", pytest.param("shared log", marks=pytest.mark.real_time)])
def test_a_stored_fault_is_harmless_or_reported(tmp_path: Path, kind: str, key: bytes | None, is_closed: bool) -> None:
    def open_store(path: Path) -> Log | Tablet:
        if kind == "tablet":
            return Tablet.open(path, create=schema_of({"id": "int64 key", "value": "binary"}), key=key,
                               segment_size="16KiB", maintenance="manual")
        return Log.open(path, create=True, key=key, segment_size="16KiB", shared=kind == "shared log")

    rng, faulty = random.Random(f"{kind} {key} {is_closed}"), tmp_path / "faulty"
    with open_store(tmp_path / "live") as store:
        fill(store, rng)
        expected = contents(store)
        if is_closed:
            store.close()
        else:
            getattr(store, "log", store).flush()
        saved = shutil.copytree(tmp_path / "live", tmp_path / "saved", ignore=shutil.ignore_patterns("index.*"))
    segments = sorted(path.relative_to(saved) for path in saved.rglob("wal-*"))
    files = [segments[0], segments[-2], segments[-1], segments[0].with_name(MANIFEST_NAME)]
    for file, fault, _ in itertools.product(files, FAULTS, range(tries(1))):
        shutil.copytree(saved, faulty)
        inject(fault, faulty / file, rng)
        try:
            with open_store(faulty) as store:
                assert contents(store) == expected, (file, fault)
        except KuduStorageError:
            assert file.name != MANIFEST_NAME and (kind == "tablet" or verify(faulty).problems), (file, fault)
        shutil.rmtree(faulty)


@pytest.mark.also_encrypted
@pytest.mark.parametrize("failing", range(1, 19))
@pytest.mark.parametrize("durability", ["fsync", "os", "interval:1000s"])
def test_a_failed_sync_leaves_no_entry_only_in_the_page_cache(tmp_path: Path, durability: str, failing: int) -> None:
    disk, rng, durable = RecordingDisk(), random.Random(failing), []
    disk.fail("sync", failing, errno.EIO)
    for _ in range(7):      # The failure must come before the last opening, which recovers from it.
        with contextlib.suppress(DiskError, LogPoisoned), \
                Log.open(tmp_path, create=True, disk=disk, durability=durability, segment_size="16KiB") as log:
            assert contents(log)[:len(durable)] == durable
            durable = contents(log)
            for _ in range(4):
                log.append(rng.randbytes(6000)).wait()
            for _ in range(2):      # A second attempt must not succeed without the pages.
                with contextlib.suppress(DiskError):
                    log.sync()
                    durable = contents(log)
                    break
            log.append(b"last").wait()
    assert disk.attempts("sync") > failing and durable

    def check(path: Path, *_: object) -> None:
        with Log.open(path) as log:
            assert contents(log)[:len(durable)] == durable

    each_state(CrashedDirectory(tmp_path, disk.calls(), evicts=True), iter([Fate("new", "kept")]), check)


def test_an_interrupted_truncation_brings_back_no_replaced_entry(tmp_path: Path) -> None:
    with Log.open(tmp_path, create=True, disk=(disk := RecordingDisk()), segment_size="16KiB") as log:
        for seed in range(10):
            log.append(random.Random(seed).randbytes(5000)).wait()
        log.append_replicate(pb.ReplicateMsg(id={"term": 2, "index": 5}, timestamp=1, op_type="NO_OP",
                                             noop_request={"payload_for_tests": b"new"}), replace=True).wait()
        expected, before = contents(log), len(disk)
        log.truncate_after(2)

    def check(path: Path, *_: object) -> None:
        with Log.open(path) as log:
            assert contents(log) == expected[:max(log.last.index, 2)]

    for count in range(before, len(disk)):
        each_state(CrashedDirectory(tmp_path, disk.calls()[:count]), iter([Fate("new", "kept")]), check)


@pytest.mark.parametrize("finder", ["backup", "archive"])
def test_a_failed_writeback_counts_whoever_syncs_the_segment_first(tmp_path: Path, monkeypatch, finder: str) -> None:
    """Linux reports it to no descriptor that is opened afterwards."""
    disk, path, payloads = RecordingDisk(), tmp_path / "log", [random.Random(seed).randbytes(6000) for seed in range(8)]

    def fail_to_sync(*_: object) -> None:
        disk.fail("sync", 1, errno.EIO)
        sync_file(str(path / "wal-000000001"), disk)

    def fail_behind_the_writer(*_: object) -> None:
        wait_until(lambda: log.last.index == len(payloads))
        fail_to_sync()

    with monkeypatch.context() as patch, contextlib.suppress(LogPoisoned), \
            Log.open(path, create=True, disk=disk, durability="os", segment_size="16KiB",
                     archive=tmp_path / "archive" if finder == "archive" else None) as log:
        patch.setattr(log_archive, "sync_file", fail_behind_the_writer)
        patch.setattr(os, "fdatasync", fail_to_sync)
        for payload in payloads:
            log.append(payload).wait()
        if finder == "archive":
            wait_until(lambda: log.writer.is_poisoned)
        else:
            with pytest.raises(DiskError):
                back_up_log(str(path), tmp_path / "backup")
        with pytest.raises((DiskError, LogPoisoned)):
            log.sync()
    with Log.open(path, disk=disk, durability="os") as log:
        log.sync()

    def check(root: Path, *_: object) -> None:
        with Log.open(root / "log") as log:
            assert contents(log) == payloads

    each_state(CrashedDirectory(tmp_path, disk.calls(), {"log/": b""}, evicts=True), iter([Fate("new", "kept")]), check)
