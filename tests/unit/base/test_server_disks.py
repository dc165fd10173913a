"""Tablet servers with full or replaced disks or without file descriptors, and scans of replicas that are deleted."""
import asyncio
import contextlib
import errno
import logging
import os
import shutil
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.files import copies
from support.servers.lone_server import ONE, Served, serving
from support.servers.tablet_calls import COLUMNS, Caller, code, tablet_id
from support.waiting import WAIT_S, in_loop, until, until_result

from kudu_servers.base import space
from kudu_servers.tablet_manager import backoff, files
from kudu_servers.tablet_manager.backoff import Backoff, is_transient
from kudu_servers.tablet_manager.replica import State
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.limits import MIB
from kudu_storage.errors import (
    BadChecksum,
    DirectoryFailed,
    DiskError,
    NoSpace,
    NotFound,
    ServerTooBusy,
    ServerUnavailable,
)
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.extension import add_data_directories
from kudu_storage.fs.file_system import check_file_system, format_file_system
from kudu_storage.fs.files.replacement import replace_file
from kudu_storage.fs.files.space import DiskSpace
from kudu_storage.fs.roots import server_roots
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.tablet.stores import metadata

ALL_OF_IT = str(1 << 62)
RESERVES = ["fs_wal_dir_reserved_bytes", "fs_data_dirs_reserved_bytes"]


@pytest.fixture
def quick_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backoff, "FIRST_DELAY_S", 0.01)
    monkeypatch.setattr(backoff, "DELAY_MAX_S", 0.05)


async def flush(server: Served, number: int) -> None:
    await asyncio.to_thread(server.server.manager.running(tablet_id(number).decode()).store.maintenance.flush_memory)


def allocated_bytes(root: Path) -> int:
    return sum(path.stat().st_blocks * 512 for path in (root / "data").rglob("*") if path.is_file())


# -- a shortage that passes --------------------------------------------------------------------------------------------
def test_only_failures_that_may_pass_are_retried_and_ever_less_often() -> None:
    assert all(map(is_transient, [NoSpace("full"), MemoryError(), OSError(errno.EMFILE, ""), DiskError("failed")]))
    lasting = [None, BadChecksum("bad"), NotFound("gone"), DirectoryFailed("failed"), KeyError()]
    assert not any(map(is_transient, lasting))
    delays = Backoff()
    assert [delays.next_delay_s(NoSpace("full"), now) for now in (0, 1, 3, 6, 11, 20, 31, 500)] == \
        [0.5, 1, 2, 4, 8, 10, 10, 0.5]
    assert Backoff().next_delay_s(OSError(errno.EIO, ""), 0) == 10


@pytest.mark.parametrize(("call", "number"), [("write", errno.ENOSPC), ("open", errno.EMFILE), ("write", errno.EDQUOT)])
@pytest.mark.usefixtures("quick_retries")
@in_loop
async def test_a_replica_runs_again_when_the_shortage_has_passed(tmp_path: Path, call: str, number: int,
                                                                 caplog: pytest.LogCaptureFixture) -> None:
    disk = RecordingDisk()
    async with serving(tmp_path, disk=disk) as server:
        await server.fill(1)
        last = server.server.manager.replicas[ONE].last
        disk.fail(call, 1, number, onwards=True)
        with contextlib.suppress(ServerUnavailable):
            # A vote opens a file, and a write does not.
            await (server.votes(1, "b", 5) if call == "open" else server.try_write(1, range(100)))
        await until(lambda: caplog.text.count("has failed") >= 3)       # attempts to reopen it fail as well
        assert await until(lambda: server.server.manager.replicas[ONE].last) >= last        # None while it closes
        disk.fail(call, 0, 0)
        await server.write(1, range(200))
        await server.has_rows(1, 200)


@pytest.mark.usefixtures("quick_retries")
@in_loop
async def test_a_deletion_that_a_shortage_cut_short_is_finished(tmp_path: Path,
                                                                monkeypatch: pytest.MonkeyPatch) -> None:
    def no_space(_: object) -> None:
        raise NoSpace("the data directory is full")

    async with serving(tmp_path) as server:
        await server.fill(1)
        await server.flush()
        blocks = server.server._base.tenant.blocks
        with monkeypatch.context() as patch:
            patch.setattr(blocks, "delete_blocks", no_space)
            assert await server.delete(1, "DELETED") is not None
        await until(lambda: not server.server.manager.replicas)
        assert not blocks.live_blocks() and await server.create(1) == "TABLET_ALREADY_EXISTS"


@pytest.mark.usefixtures("quick_retries")
@in_loop
async def test_a_creation_without_descriptors_is_not_taken_for_done(tmp_path: Path,
                                                                    monkeypatch: pytest.MonkeyPatch) -> None:
    def no_descriptors(*_: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    async with serving(tmp_path) as server:
        with monkeypatch.context() as patch:
            patch.setattr(files, "read_single", no_descriptors)
            assert not {await server.create(1), await server.create(1)} & {None, "TABLET_ALREADY_EXISTS"}
        await until_result(lambda: server.create(1), lambda refusal: refusal is None)


@in_loop
async def test_a_deletion_frees_the_space_that_it_needs_on_a_full_disk(tmp_path: Path) -> None:
    disk = RecordingDisk()
    async with serving(tmp_path, disk=disk) as server:
        await server.fill(1)
        await server.server.manager.replicas[ONE].stop()
        disk.fail("write", 1, errno.ENOSPC)
        assert await server.delete(1, "DELETED") is None and not list(tmp_path.rglob(f"{ONE}*"))


@in_loop
async def test_a_tombstone_votes_again_when_the_shortage_has_passed(tmp_path: Path) -> None:
    disk = RecordingDisk()
    async with serving(tmp_path, disk=disk) as server:
        await server.fill(1)
        assert await server.delete(1) is None and await server.votes(1, "b", 5)
        disk.fail("write", 1, errno.ENOSPC)
        assert [await server.votes(1, *ballot) for ballot in (("c", 6), ("c", 5), ("c", 6))] == [False, False, True]


@pytest.mark.parametrize("kind", ["log", "file"])
def test_a_directory_does_not_fail_for_want_of_a_descriptor_to_sync_it(tmp_path: Path, kind: str) -> None:
    roots, disk = server_roots(tmp_path), RecordingDisk()
    format_file_system(roots, block_manager=kind)
    with open_block_manager(roots.data_roots, disk=disk) as blocks:
        def add_block() -> None:
            with blocks.transaction() as transaction:
                transaction.create_block().append(b"x")
                transaction.commit()

        disk.fail("sync_dir", 1, errno.EMFILE, onwards=True)
        with pytest.raises(DiskError, match="Too many open files"):
            add_block()
        disk.fail("sync_dir", 0, 0)
        add_block()
        assert len(blocks.live_blocks()) == 1


def test_rewritten_records_get_their_durable_name_before_the_next_append(tmp_path: Path) -> None:
    roots, disk = server_roots(tmp_path), RecordingDisk()
    format_file_system(roots)
    with open_block_manager(roots.data_roots, disk=disk) as blocks:
        with blocks.transaction() as transaction:
            for _ in range(3):
                transaction.create_block().append(b"x")
            first, second, third = transaction.commit()
        blocks.delete_blocks([first])
        (container,) = blocks._containers.values()
        disk.fail("sync_dir", 1, errno.EMFILE, onwards=True)
        for change in (lambda: container.compact(1), lambda: blocks.delete_blocks([second])):
            with pytest.raises(DiskError, match="Too many open files"):
                change()
        disk.fail("sync_dir", 0, 0)
        blocks.delete_blocks([second])
    with open_block_manager(roots.data_roots) as blocks:
        assert list(blocks.live_blocks()) == [third] and not blocks.report.damaged


@in_loop
async def test_a_replica_whose_flush_has_failed_leaves_no_block_open(tmp_path: Path,
                                                                     monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_after_rename(path, data, **options):
        replace_file(path, data, **options)
        raise DiskError("cannot sync the directory")

    async with serving(tmp_path, block_manager="file") as server:
        await server.fill(1)
        tablet = server.server.manager.running(ONE)     # as if the garbage collector had not come by yet
        with monkeypatch.context() as patch, contextlib.suppress(DiskError):
            patch.setattr(metadata, "replace_file", fail_after_rename)
            await flush(server, 1)
        assert tablet.store.metadata.failed and await server.delete(1, "DELETED") is None
        await until(lambda: not [link for link in Path("/proc/self/fd").iterdir()
                                 if str(tmp_path / "data") in (target := os.path.realpath(link))
                                 and target.endswith("(deleted)")])


def test_blocks_that_ran_out_of_descriptors_leave_no_records(tmp_path: Path) -> None:
    for attempt in range(1, 9):
        roots, disk = server_roots(tmp_path / str(attempt)), RecordingDisk()
        format_file_system(roots)
        with open_block_manager(roots.data_roots, disk=disk) as blocks:
            for fails in False, True:
                with blocks.transaction() as transaction:
                    for _ in range(5):
                        transaction.create_block().append(b"x" * 100)
                    disk.fail("open", attempt + 5 if fails else 0, errno.EMFILE if fails else 0, onwards=fails)
                    try:
                        transaction.commit()
                    except DiskError as error:
                        assert error.errno == errno.EMFILE
            live = blocks.live_blocks()
        with open_block_manager(roots.data_roots) as blocks:
            assert blocks.live_blocks() == live and not blocks.report.damaged and not blocks.report.malformed


# -- reserved space ----------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("flag", RESERVES)
@in_loop
async def test_at_its_reserve_a_server_takes_no_data_but_flushes_scans_and_deletes(tmp_path: Path, flag: str) -> None:
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b") as server:
        await source.fill(3)
        await server.fill(1, 2)
        await server.call("SetFlag", flag=flag, value=ALL_OF_IT)
        with pytest.raises(ServerTooBusy, match=flag):
            await server.try_write(1, range(200))
        assert flag in (await server.call("CreateTablet", **server.creation(4))).error.status.message
        assert await server.copy(3, source) is not None
        await server.flush()
        budget_units = server.server._base.scheduler.policy.compaction.budget_units
        assert budget_units == 1 or flag == "fs_wal_dir_reserved_bytes", "no merge may eat into the reserve"
        await server.has_rows(1, 100)
        assert await server.delete(2, "DELETED") is None and await server.states() == {1: "RUNNING"}
        await server.call("SetFlag", flag=flag, value="0")
        assert [code(await server.try_write(1, range(200))), await server.create(4)] == [None, None]


@in_loop
async def test_the_default_reserve_is_one_percent_and_the_log_is_collected_there(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    free = {"mib": 200}
    monkeypatch.setattr(space, "disk_space", lambda _: DiskSpace(free["mib"] * MIB, 10_000 * MIB))
    async with serving(tmp_path, log_segment_size_mb=1, log_compression_codec="none", flush_threshold_secs=10**6,
                       fs_wal_dir_reserved_bytes=-1) as server:
        await server.fill(1)
        for _ in range(8):
            await server.write(1, range(20_000))
        first_segment = tmp_path / "wals" / ONE / "wal-000000001"
        assert first_segment.exists()
        free["mib"] = 101       # the next segment would not fit
        await until(lambda: not first_segment.exists())
        with pytest.raises(ServerTooBusy, match="WAL directory"):
            await server.try_write(1, range(1))
        free["mib"] = 102
        await until(lambda: server.server.manager.host.shared.space_shortage is None)
        await server.write(1, range(1))


@in_loop
async def test_new_blocks_avoid_a_data_directory_that_is_at_its_reserve(tmp_path: Path,
                                                                        monkeypatch: pytest.MonkeyPatch) -> None:
    def statvfs(path: Path) -> os.statvfs_result:
        return os.statvfs_result((MIB, MIB, 1000, 0, 400 if "small" in Path(path).parts else 600, 0, 0, 0, 0, 255))

    monkeypatch.setattr(os, "statvfs", statvfs)
    directories = [tmp_path / "small" / "1", tmp_path / "small" / "2", tmp_path / "large"]
    async with serving(tmp_path / "wal", fs_data_dirs=directories, fs_data_dirs_reserved_bytes=500 * MIB) as server:
        await server.fill(1, 2, 3)
        await server.flush()
    assert {path.parents[1] for path in tmp_path.rglob("*.data")} == {tmp_path / "large"}


@in_loop
async def test_a_copy_stops_at_the_reserve_and_is_not_begun_again_at_once(tmp_path: Path,
                                                                          monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backoff, "FIRST_DELAY_S", 10 * WAIT_S)
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b") as server:
        await source.fill(1)
        manager = server.server.manager
        async with copies.serving(*source.server.manager.tablets()) as served:
            served.spoil = lambda method, _: method == "FetchData" and manager.set_space_shortage("nearly full")
            assert await server.copy(1, Caller(served.address, copies.SOURCE)) is None
            await server.server.ready()
        manager.set_space_shortage(None)
        assert await server.states() == {1: "STOPPED"} and await server.copy(1, source) == "THROTTLED"


@pytest.mark.slow
@in_loop
async def test_a_group_goes_on_without_the_replica_whose_disk_is_at_its_reserve(tmp_path: Path) -> None:
    async with serving(tmp_path / "a") as a, serving(tmp_path / "b") as b, serving(tmp_path / "c") as c:
        assert [await server.create(1, [a, b, c]) for server in (a, b, c)] == [None] * 3
        await a.lead(1)
        await a.call("SetFlag", flag=RESERVES[0], value=ALL_OF_IT)
        full = a.server.manager.running(ONE)

        async def write(keys: range) -> bool:
            return any([code(await server.try_write(1, keys)) is None for server in (b, c)])

        for first in range(0, 150_000, 30_000):
            await until_result(lambda first=first: write(range(first, first + 30_000)), bool)
        await b.has_rows(1, 150_000)
        assert full.failure is None and (await a.try_count(1)).rows_checksummed < 150_000
        await a.call("SetFlag", flag=RESERVES[0], value="0")
        await a.has_rows(1, 150_000)


# -- data directories --------------------------------------------------------------------------------------------------
@in_loop
async def test_a_data_directory_that_vanishes_fails_although_no_block_goes_there(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(space, "_INTERVAL_MAX_S", 0.05)
    async with serving(tmp_path / "wal", fs_data_dirs=[tmp_path / "kept", tmp_path / "lost"]) as server:
        await server.fill(1)
        (tmp_path / "lost").rename(tmp_path / "unmounted")
        await until(lambda: "a data directory has failed" in caplog.text)
        assert [one.failure is None for one in server.server._base.tenant.directories] == [True, False]
        await server.flush()
        await server.has_rows(1, 100)


@pytest.mark.parametrize("prepare", [lambda path: None, lambda path: (path / "lost+found").mkdir(parents=True)],
                         ids=["missing", "new file system"])
@in_loop
async def test_a_replaced_disk_is_used_and_the_old_one_can_come_back(tmp_path: Path,
                                                                     prepare: Callable[[Path], None]) -> None:
    wal, kept, replaced = tmp_path / "wal", tmp_path / "kept", tmp_path / "replaced"

    async def fill_in(server: Served, number: int, root: Path) -> None:
        for directory in server.server._base.tenant.directories:
            directory.reserved_bytes = 0 if directory.path.parent == root else int(ALL_OF_IT)
        await server.fill(number)
        await flush(server, number)

    async with serving(wal, fs_data_dirs=[kept, replaced]) as server:
        await fill_in(server, 1, kept)
        await fill_in(server, 2, replaced)
        await fill_in(server, 3, replaced)
    replaced.rename(tmp_path / "old")
    prepare(replaced)
    async with serving(wal, fs_data_dirs=[kept, replaced]) as server:
        assert await server.states() == {1: "RUNNING", 2: "FAILED", 3: "FAILED"}
        assert await server.delete(3, "DELETED") is None
        await fill_in(server, 4, replaced)
        assert list(replaced.rglob("*.data"))
    async with serving(wal, fs_data_dirs=[kept, replaced]) as server:
        await fill_in(server, 5, kept)
    shutil.rmtree(replaced)
    (tmp_path / "old").rename(replaced)
    async with serving(wal, fs_data_dirs=[kept, replaced]) as server:
        assert await server.states() == {1: "RUNNING", 2: "RUNNING", 4: "FAILED", 5: "RUNNING"}
        for number in 1, 2, 5:
            await server.has_rows(number, 100)


@in_loop
async def test_nothing_is_written_under_the_mount_point_of_a_disk_that_is_not_mounted(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wal, mount_point = tmp_path / "wal", tmp_path / "mnt"
    directories, mounted = [tmp_path / "kept", mount_point / "kudu"], {str(mount_point.resolve())}
    monkeypatch.setattr(os.path, "ismount", lambda path: str(path) in mounted)

    async def start_and_fill(*numbers: int) -> None:
        async with serving(wal, fs_data_dirs=directories) as server:
            await server.fill(*numbers)
            for number in numbers:
                await flush(server, number)

    await start_and_fill(1)
    mount_point.rename(tmp_path / "disk")
    mount_point.mkdir()
    mounted.clear()
    for number in 2, 3:
        await start_and_fill(number)
    mount_point.rmdir()     # it is still empty
    (tmp_path / "disk").rename(mount_point)
    mounted.add(str(mount_point.resolve()))
    async with serving(wal, fs_data_dirs=directories) as server:
        for number in 1, 2, 3:
            await server.has_rows(number, 100)

    shutil.rmtree(directories[1])       # a new disk is mounted in its place
    await start_and_fill(4)
    assert directories[1].exists()
    shutil.rmtree(directories[1])       # the operator does without that disk
    mounted.clear()
    assert add_data_directories(server_roots(wal, directories), force=True) == [directories[1]]
    async with serving(wal, fs_data_dirs=directories) as server:
        assert not any(directory.failure for directory in server.server._base.tenant.directories)


@in_loop
async def test_a_directory_can_be_added_after_another_was_removed_and_beside_an_unusable_one(tmp_path: Path) -> None:
    wal, first, removed, added, unusable = (tmp_path / name for name in ("wal", "first", "removed", "added", "file"))
    unusable.write_text("not a directory")
    for number, directories in enumerate(([first, removed], [first], [first, unusable, added]), 1):
        async with serving(wal, fs_data_dirs=directories) as server:
            await server.fill(number)
            statuses = await server.statuses()
    assert [status.state for status in statuses.values()] == [State.RUNNING] * 3
    assert sorted(statuses[3].data_dirs) == [bytes(added / "data"), bytes(first / "data")]


# -- scans -------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("block_manager", "state", "mode"), [
    ("log", "TOMBSTONED", {}), ("file", "DELETED", {}),
    ("log", "DELETED", {"order_mode": "ORDERED", "read_mode": "READ_AT_SNAPSHOT"})])
@in_loop
async def test_a_scan_outlives_its_replica_and_then_the_space_is_returned(
        tmp_path: Path, block_manager: str, state: str, mode: dict[str, Any], caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with serving(tmp_path, block_manager=block_manager, enable_rowset_compaction=False) as server:
        await server.fill(1)
        for first in 0, 20_000, 40_000:
            await server.write(1, range(first, first + 20_000))
            await flush(server, 1)
        await server.write(1, range(59_000, 61_000))
    async with serving(tmp_path, enable_rowset_compaction=False) as server:     # no column's file is open yet
        await server.lead(1)
        columns = [{**column, "is_key": False} for column in COLUMNS]
        response = await server.call("Scan", call_seq_id=0, batch_size_bytes=1000, new_scan_request={
            "tablet_id": ONE.encode(), "projected_columns": columns, **mode})
        scanner_id, count, calls = response.scanner_id, response.data.num_rows, 1
        assert await server.delete(1, state) is None and code(await server.try_count(1)) == "TABLET_NOT_FOUND"
        assert f"Deleting tablet data with delete state TABLET_DATA_{state}" in caplog.text
        assert "successfully deleted" in caplog.text
        during = allocated_bytes(tmp_path)
        while response.has_more_results:
            response = await server.call("Scan", scanner_id=scanner_id, call_seq_id=calls, batch_size_bytes=200_000)
            assert code(response) is None
            count, calls = count + response.data.num_rows, calls + 1
        assert count == 61_000
        if block_manager == "log":      # the other one has unlinked its files, and the kernel does the rest
            await until(lambda: allocated_bytes(tmp_path) < during)
    assert not check_file_system(server_roots(tmp_path)).orphaned


@in_loop
async def test_a_tablet_that_never_had_a_row_does_not_keep_its_whole_log(tmp_path: Path) -> None:
    updates = b"".join(struct.pack("<BBqq", RowOp.UPDATE_IGNORE, 3, key, key) for key in range(60_000))
    flags = {"log_segment_size_mb": 1, "log_compression_codec": "no_compression", "flush_threshold_secs": 0}
    async with serving(tmp_path, **flags) as server:
        assert await server.create(1) is None
        await server.lead(1)
        for _ in range(4):
            response = await server.call("Write", tablet_id=tablet_id(1), schema={"columns": COLUMNS},
                                         row_operations={"rows": updates})
            assert not response.HasField("error") and not response.per_row_errors
        await until(lambda: server.server.manager.running(ONE).store.log.first_index > 1)
    async with serving(tmp_path, **flags) as server:
        await server.write(1, range(5))
        await server.has_rows(1, 5)


@in_loop
async def test_a_failed_maintenance_operation_does_not_keep_blocks_from_being_deleted(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(tmp_path) as server:
        await server.fill(1)
        await server.flush()
        store, errors = server.server.manager.running(ONE).store, []

        def no_space(_: int) -> None:
            view = store.rows.view
            errors.append(NoSpace(f"no space for the deltas of {len(view.flushed)} rowsets"))
            raise errors[-1]        # the list keeps it, as a reference cycle or a failed directory does

        with monkeypatch.context() as patch:
            patch.setattr(store.maintenance, "flush_deltas", no_space)
            await server.write(1, range(100))
            await until(lambda: errors)
        await asyncio.to_thread(store.maintenance.merge, [0])
        await until(lambda: not store.metadata.message.orphaned_blocks)
