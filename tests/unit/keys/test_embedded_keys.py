"""`key=` of Log, Tablet and RaftReplica."""
import asyncio
import contextlib
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.files.descriptors import spare_descriptors
from support.files.encryption import (
    KEY,
    MARKER,
    OTHER_KEY,
    contents,
    files_with_marker,
    filled_tablet,
    forget_keys,
    reused_keystreams,
    write_rows,
)
from support.ports import reserve_address
from support.replicas.disk_machines import OnSqlite
from support.replicas.replica_group import Group
from support.waiting import in_loop

from consensus import RaftReplica
from kudu_storage import Log, Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.directories import Directories
from kudu_storage.errors import InvalidArgument, LogLocked, MissingKey, ViewOutdated, WrongKey
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.files import server_keys
from kudu_storage.fs.files.encryption import stored_form
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.keys import readable_with
from kudu_storage.tablet.replica.key_rotation import rotate_key


def filled_log(path: Path, **options: object) -> Log:
    log = Log.open(path, create=True, compression="none", segment_size="16KiB", **options)
    for number in range(30):
        log.append(MARKER.encode() * 5 * number).wait()
    return log


def writes_marker(disk: RecordingDisk) -> bool:
    return any(MARKER.encode() in call[-1] for call in disk.calls())


def test_a_log_is_read_truncated_and_rotated_without_plaintext(tmp_path: Path) -> None:
    disk, large = RecordingDisk(), MARKER.encode() * 20_000
    with filled_log(tmp_path, key=KEY, disk=disk) as log:
        log.truncate_after(25)
        log.append(large).wait()
    assert not writes_marker(disk) and not files_with_marker(tmp_path) and not reused_keystreams(disk)
    rotate_key(server_roots(tmp_path), ClusterKey(KEY), ClusterKey(OTHER_KEY))
    expected = [MARKER.encode() * 5 * number for number in range(25)] + [large]
    for read_only in (False, True):
        with Log.open(tmp_path, key=OTHER_KEY, read_only=read_only) as log:
            assert [entry.payload for entry in log.read()] == [log.get(n).payload for n in range(1, 27)] == expected


@pytest.mark.parametrize("block_manager", ["log", "file"])
def test_a_tablet_has_the_same_rows_as_a_plain_one_and_writes_no_plaintext(block_manager: str, tmp_path: Path) -> None:
    root, disk = tmp_path / "encrypted", RecordingDisk()
    format_file_system(server_roots(root), block_manager=block_manager, key=ClusterKey(KEY).generate())
    filled_tablet(root, key=KEY, disk=disk).close()
    with filled_tablet(tmp_path / "plain") as plain:
        checksum = plain.checksum()
    assert {name.split("/")[0] for name in files_with_marker(tmp_path / "plain")} == {"wals", "data", "tablet-meta"}
    forget_keys()
    with Tablet.open(root, key=KEY, disk=disk, maintenance="manual") as tablet:
        tablet.flush()
        assert tablet.compact() and tablet.checksum() == checksum
    rotate_key(server_roots(root), ClusterKey(KEY), ClusterKey(OTHER_KEY))
    for read_only in (False, True):
        with Tablet.open(root, key=OTHER_KEY, read_only=read_only) as tablet:
            assert tablet.checksum() == checksum and tablet.contains(f"{MARKER}7")
    assert not writes_marker(disk) and not files_with_marker(root) and not reused_keystreams(disk)


@pytest.mark.parametrize("block_manager", ["log", "file"])
@pytest.mark.parametrize("was_ignored", [False, True])
def test_a_root_that_is_named_wals_is_encrypted_unless_it_has_plaintext_blocks(block_manager, was_ignored, tmp_path,
                                                                               monkeypatch, caplog) -> None:
    root = tmp_path / "wals"
    format_file_system(server_roots(root), block_manager=block_manager, key=ClusterKey(KEY).generate())
    with monkeypatch.context() as earlier_release:
        if was_ignored:
            earlier_release.setattr(server_keys, "ENCRYPTED_DIRECTORIES", ())
        filled_tablet(root, key=KEY).close()
    for count in 110, 120:
        with Tablet.open(root, key=KEY) as tablet:
            write_rows(tablet, range(count - 10, count))
            tablet.flush()
            assert len(tablet.scanner().to_dicts()) == count
    assert bool(files_with_marker(root)) == ("these blocks are not encrypted" in caplog.text) == was_ignored


@in_loop
async def test_a_replica_in_a_root_that_is_named_wals_loads_its_plaintext_snapshot(tmp_path, monkeypatch) -> None:
    def replica(state):
        return RaftReplica(tmp_path / "wals", me="a", peers={"a": reserve_address()}, key=KEY,
                           sm=OnSqlite(tmp_path / state))

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(server_keys, "ENCRYPTED_DIRECTORIES", ())
        async with replica("first") as first:
            await first.ready()
            await first.propose(b"x")
            await first.snapshot()
    async with replica("second") as second:
        assert second.machine.payloads() == [b"x"]


@pytest.mark.parametrize("has_root", [False, True])
def test_a_log_that_is_named_like_a_directory_of_a_root_has_the_key_of_any_other_log(has_root, tmp_path) -> None:
    if has_root:
        format_file_system(server_roots(tmp_path / "root"), key=ClusterKey(KEY).generate())
    for name in "other", "data":
        with Log.open(tmp_path / "root" / "wals" / name, create=True, key=KEY) as log:
            log.append(b"x").wait()
        assert (tmp_path / "root" / "wals" / name / "kudu-storage.instance").exists() != has_root
        assert not any(b"kudulogf" in path.read_bytes() for path in tmp_path.glob(f"root/wals/{name}/wal-*"))


@pytest.mark.slow
def test_the_containers_of_earlier_openings_do_not_pile_up(tmp_path: Path) -> None:
    filled_tablet(tmp_path, key=KEY).close()
    for number in range(100, 108):
        with Tablet.open(tmp_path, key=KEY, maintenance="manual") as tablet:
            write_rows(tablet, range(number, number + 1))
            tablet.flush()
            tablet.compact()
    assert len(list(tmp_path.glob("data/*.data"))) <= 3


def test_a_view_survives_the_removal_of_a_container(tmp_path: Path) -> None:
    filled_tablet(tmp_path, key=KEY).close()
    (container,) = tmp_path.glob("data/*.data")
    with Tablet.open(tmp_path, key=KEY, read_only=True) as view, \
            Tablet.open(tmp_path, key=KEY, maintenance="manual") as tablet:
        tablet.flush()
        tablet.compact()
        assert not container.exists()
        with contextlib.suppress(ViewOutdated):
            assert view.checksum() == tablet.checksum()
        view.refresh()
        assert view.checksum() == tablet.checksum()


@pytest.mark.parametrize(("fill", "kind"), [(filled_log, Log), (filled_tablet, Tablet)])
def test_a_wrong_missing_or_needless_key_is_named_and_changes_nothing(fill, kind, tmp_path: Path) -> None:
    fill(tmp_path / "encrypted", key=KEY).close()
    fill(tmp_path / "plain").close()
    before = contents(tmp_path)
    for read_only in (False, True):
        with pytest.raises(MissingKey, match="no key was given"):
            kind.open(tmp_path / "encrypted", read_only=read_only)
        with pytest.raises(WrongKey):
            kind.open(tmp_path / "encrypted", read_only=read_only, key=OTHER_KEY)
        with pytest.raises(InvalidArgument, match="created without it"):
            kind.open(tmp_path / "plain", read_only=read_only, key=KEY)
    for key in (b"", KEY[:16], KEY.hex()):
        with pytest.raises(InvalidArgument, match="key must"):
            fill(tmp_path / "new", key=key)
    assert contents(tmp_path) == before and not (tmp_path / "new").exists()


@pytest.mark.parametrize("fill", [filled_log, filled_tablet])
def test_a_directory_that_is_created_again_does_not_inherit_the_key(fill, tmp_path: Path) -> None:
    fill(tmp_path / "it", key=KEY).close()
    shutil.rmtree(tmp_path / "it")
    fill(tmp_path / "it").close()
    assert not any(data.startswith(b"kuduenc") for data in contents(tmp_path).values())


def test_a_lost_instance_file_leads_neither_to_plaintext_nor_to_a_new_key(tmp_path: Path) -> None:
    with filled_tablet(tmp_path / "tablet", key=KEY) as tablet:
        (tmp_path / "tablet/instance").unlink()
        tablet.flush()
    assert not files_with_marker(tmp_path)
    filled_log(tmp_path / "log", key=KEY).close()
    (tmp_path / "log/kudu-storage.instance").unlink()
    for key in (None, KEY):
        with pytest.raises(MissingKey, match="instance file"):
            Log.open(tmp_path / "log", create=True, key=key)


@pytest.mark.real_time
@pytest.mark.parametrize(("fill", "code", "expected"), [
    (filled_log, "len(list(k.Log.open({}).read()))", "30"), (filled_tablet, "k.Tablet.open({}).count()", "100")])
def test_each_process_that_shares_a_directory_needs_the_key(fill, code: str, expected: str, tmp_path: Path) -> None:
    def in_guest(key: bytes | None) -> subprocess.CompletedProcess[str]:
        call = code.format(f"{str(tmp_path)!r}, shared=True, key={key!r}")
        return subprocess.run([sys.executable, "-c", f"import kudu_storage as k; print({call})"], check=False,
                              capture_output=True, text=True)

    with fill(tmp_path, key=KEY, shared=True):
        assert in_guest(KEY).stdout.strip() == expected
        assert "WrongKey" in in_guest(OTHER_KEY).stderr and "MissingKey" in in_guest(None).stderr
    assert not files_with_marker(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
def test_sql_does_not_spill_encrypted_rows_to_disk(key: bytes | None, tmp_path: Path) -> None:
    query = "SELECT count(*), current_setting('temp_directory') = '' FROM t"
    with filled_tablet(tmp_path, key=key) as tablet:
        assert tablet.sql(query).fetchall() == [(100, bool(key))]
    forget_keys()
    with readable_with(KEY), Directories(tmp_path) as found:
        assert found.sql(query).fetchall() == found.duckdb().sql(query).fetchall() == [(100, bool(key))]


@pytest.mark.slow
def test_replicas_with_different_keys_exchange_a_snapshot(tmp_path: Path) -> None:
    disk, values = RecordingDisk(), [f"{number}{MARKER * 2000}" for number in range(30)]

    async def story() -> None:
        group = Group(tmp_path, wire=True, key=KEY, disk=disk, segment_size="16KiB")
        async with group:
            await group.leader()
            await group.level()
            with pytest.raises(LogLocked):
                rotate_key(server_roots(tmp_path / "c"), ClusterKey(KEY), ClusterKey(OTHER_KEY))
            await group.stop("c")
            for value in values:
                await (await group.leader()).propose(value.encode())
            for _ in range(3):      # Each restart begins a segment, which lets log GC remove the others.
                for name in "ab":
                    await group.stop(name)
                    await group.start(name)
                await group.leader()
                await group.level()
                for name in "ab":
                    await group.replicas[name].snapshot()
            rotate_key(server_roots(tmp_path / "c"), ClusterKey(KEY), ClusterKey(OTHER_KEY))
            with pytest.raises(WrongKey):
                await group.start("c")
            await group.start("c", key=OTHER_KEY)
            await group.level()
            assert group.values("c") == values

    asyncio.run(story())
    assert any(call[0] == "open" and call[-1].endswith(b".incoming") for call in disk.calls())
    assert not writes_marker(disk) and not files_with_marker(tmp_path)


def test_a_directory_stays_encrypted_under_each_name_while_its_instance_file_is_unreadable(tmp_path: Path) -> None:
    filled_tablet(tmp_path / "root", key=KEY).close()
    (tmp_path / "link").symlink_to("root")
    with spare_descriptors(0):
        for name in ("root", "link"):
            assert MARKER.encode() not in stored_form(MARKER.encode(), f"{tmp_path}/{name}/tablet-meta/new")
