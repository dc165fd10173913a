"""A repair fills a log from the backups in a repository, and takes a tablet's blocks from them."""
import os
import shutil
from pathlib import Path

import pytest
from support.commands import run_ours
from support.models.backed_up_service import run_advised
from support.wal.stored_faults import overwrite

from kudu_storage import Log, Tablet, archive, repair, schema_of
from kudu_storage.errors import DirectoryOutdated, NotFound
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


# -- a tablet whose whole log is lost ----------------------------------------------------------------------------------
def deploy(path: str, *keys: int, flush: bool = False) -> list[int]:
    with Tablet.open(path, create=SCHEMA, archive="safe", archive_name="shop", restore_if_missing=True) as shop:
        for key in keys:
            shop.insert((key, b"item"))
            if flush:
                shop.flush()
        return sorted(row[0] for row in shop.to_rows())


def lose_log(path: str) -> None:
    shutil.rmtree(next(Path(path).glob("wals/*")))


@pytest.mark.parametrize("sources", [[], ["safe"]], ids=["own", "named"])
@pytest.mark.parametrize("deploy_count", [1, 3])
def test_a_lost_log_comes_from_the_archive_and_goes_on_there(sources, deploy_count):
    os.mkdir("safe")
    for number in range(deploy_count):
        shutil.rmtree("shop", ignore_errors=True)
        deploy("shop", 2 * number, flush=True)
        keys = deploy("shop", 2 * number + 1)
    lose_log("shop")
    assert "neither flushed nor archived" in repair("shop", sources=sources, accept_loss=True).losses[0]
    assert deploy("shop", 10) == deploy("successor") == [*keys, 10]
    assert not archive.check("safe")[0].problems


def test_a_lost_log_does_not_take_the_commits_of_a_successor():
    """They name the successor's stores. The repaired tablet then continues no archive, and says how it can."""
    os.mkdir("safe")
    deploy("shop", 1, flush=True)
    deploy("successor", 2, 3, flush=True)
    lose_log("shop")
    repair("shop", accept_loss=True)
    with Tablet.open("shop") as shop:
        shop.insert((4, b"item"))
    with pytest.raises(DirectoryOutdated) as refused:
        deploy("shop")
    assert deploy("third") == [1, 2, 3]
    run_advised(str(refused.value).rpartition("of its own")[2])
    assert deploy("shop", 5) == deploy("fourth") == [1, 4, 5]


def test_rows_that_were_flushed_but_not_archived_outlast_the_loss_of_the_log():
    os.mkdir("safe")
    deploy("shop", 1, 2)
    with Tablet.open("shop") as shop:
        shop.insert((3, b"item"))
        shop.flush()
    lose_log("shop")
    repair("shop", accept_loss=True)
    with Tablet.open("shop") as shop:
        assert sorted(row[0] for row in shop.to_rows()) == [1, 2, 3]
