"""A repair fills a log from the backups in a repository, and takes a tablet's blocks from them."""
import os
from pathlib import Path

import pytest
from support.commands import run_ours
from support.wal.stored_faults import overwrite

from kudu_storage import Log, Tablet, archive, repair, schema_of
from kudu_storage.errors import NotFound
from kudu_storage.recovery.repository.stored.packs import Packs

PAYLOADS = [os.urandom(2000) for _ in range(4)]
SCHEMA = schema_of({"id": "int64 key", "item": "binary"})


def log_with_corrupt_segment(*, keep: int = 2, **options) -> None:
    """Segment 2 is corrupt, and only backups have another copy of it."""
    for payload in PAYLOADS:
        with Log.open("events", create=True, **options) as log:
            log.append(payload).wait()
        archive.backup("events", "safe", key=options.get("key"))
    archive.expire("safe", keep=keep, key=options.get("key"))
    for segment in Path("safe").glob("*/wal-00000000[12]"):
        segment.unlink()
    overwrite(Path("events/wal-000000002"), 2000 if "key" in options else 600)


def payloads_in(path: str, **options) -> list[bytes]:
    with Log.open(path, read_only=True, **options) as log:
        return list(map(bytes, log.payloads()))


@pytest.mark.parametrize("options", [{"archive": "safe"}, {}], ids=["expired", "never archived"])
def test_wal_repair_takes_entries_that_only_backups_have(options):
    log_with_corrupt_segment(**options)
    done = run_ours("wal", "repair", "events", "--from", "safe", "--out", "repaired")
    assert done.returncode == 0 and "backup 00000" in done.stdout
    assert payloads_in("repaired") == PAYLOADS
    assert not os.listdir("tmp")


@pytest.mark.parametrize("key", [{}, {"key": bytes(range(32))}], ids=["plain", "encrypted"])
def test_a_repair_in_place_reads_the_backups_in_the_logs_own_repository(key):
    log_with_corrupt_segment(archive="safe", **key)
    assert repair("events", **key).losses == ()
    assert payloads_in("events", **key) == PAYLOADS


def test_a_corrupt_backup_gives_way_to_another():
    log_with_corrupt_segment(keep=3)
    max(Path("safe").rglob("packs/*")).unlink()
    assert run_ours("repair", "events", "--from", "safe").returncode == 0
    assert payloads_in("events") == PAYLOADS


def test_a_repository_of_other_logs_is_refused():
    log_with_corrupt_segment()
    with Log.open("other", create=True) as log:
        log.append(b"other").wait()
    archive.backup("other", "elsewhere")
    with pytest.raises(NotFound, match="no segments"):
        repair("events", sources=["elsewhere"])


def test_no_backup_is_fetched_if_the_archive_has_the_entries(monkeypatch):
    log_with_corrupt_segment(archive="safe")
    assert repair("events").losses == ()
    overwrite(Path("events/wal-000000004"), 600)
    monkeypatch.delattr(Packs, "files")
    assert repair("events").losses == ()


def test_a_tablets_log_is_filled_from_a_backup():
    for key, payload in enumerate(PAYLOADS):
        with Tablet.open("shop", create=SCHEMA, maintenance="manual") as shop:
            shop.insert((key, payload))
    archive.backup("shop", "safe")
    overwrite(next(Path("shop").glob("wals/*/wal-000000003")), 600)
    assert repair("shop", sources=["safe"]).losses == ()
    with Tablet.open("shop") as shop:
        assert len(shop.to_dicts()) == len(PAYLOADS)


@pytest.mark.parametrize("sources", [[], ["safe"]], ids=["own", "named"])
def test_a_tablets_blocks_come_from_a_backup(sources):
    for key, payload in enumerate(PAYLOADS):
        with Tablet.open("the shop", create=SCHEMA, archive="safe", maintenance="manual") as shop:
            shop.insert((key, payload))
            shop.maintenance.flush_memory()
            shop.log.flush_archive()
            shop.log.gc()
        archive.backup("the shop", "safe", name="my service")
    min(Path("safe").glob("*/wal-*")).unlink()
    for container in Path("the shop/data").rglob("*.data"):
        container.write_bytes(b"\xff" * container.stat().st_size)
    assert repair("the shop", sources=sources).losses == ()
    with Tablet.open("the shop") as shop:
        assert len(shop.to_dicts()) == len(PAYLOADS)
