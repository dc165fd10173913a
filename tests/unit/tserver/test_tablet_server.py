"""Tablet servers in this process, without a master: the life of replicas, and what is refused."""
import asyncio
import errno
import gc
import logging
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.files import copies
from support.files.copies import SOURCE
from support.servers.lone_server import ALONE, ONE, Served, serving
from support.servers.tablet_calls import COLUMNS, SERVICES, Caller, code, tablet_id
from support.tablet.write_requests import request_id
from support.waiting import WAIT_S, in_loop, until, until_result

from kudu_servers.tablet_manager import files as replica_files
from kudu_servers.tablet_manager.backoff import Backoff
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tserver.server import TabletServer
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import message_class
from kudu_storage.errors import ConnectionLost, DirectoryLocked, InvalidArgument, NotFound, RemoteError, RequestRefused
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.file_system import check_file_system
from kudu_storage.fs.roots import server_roots
from kudu_storage.rpc import CallOptions, ConnectionOptions, Method, Proxy, Request, Server, Service, ServiceRegistry


# -- life of replicas --------------------------------------------------------------------------------------------------
@in_loop
async def test_tablets_are_opened_again_the_quickest_first(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with serving(tmp_path) as server:
        await server.fill(1, 2, 3)
        await server.write(1, range(9000))
        await server.write(3, range(3000))
        assert await server.create(1) == "TABLET_ALREADY_EXISTS"
    caplog.set_level(logging.INFO)
    async with serving(tmp_path, num_tablets_to_open_simultaneously=1) as server:
        await server.has_rows(1, 9000)
    assert re.findall(r"\[\d/3\] bootstrap of tablet 0+(\d) of 'numbers': running", caplog.text) == ["2", "3", "1"]


@in_loop
async def test_the_server_responds_while_a_tablet_is_opening(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(tmp_path) as server:
        await server.fill(1)
    disk = RecordingDisk()
    open_replicas = TabletManager.start

    def open_on_a_disk_that_hangs(manager: TabletManager) -> None:
        disk.hold("sync")
        open_replicas(manager)

    monkeypatch.setattr(TabletManager, "start", open_on_a_disk_that_hangs)
    async with TabletServer(*ALONE, fs_wal_dir=tmp_path, disk=disk) as started:
        server = Served(started)
        try:
            assert await server.states() == {1: "BOOTSTRAPPING"}
            assert code(await server.try_count(1)) == "TABLET_NOT_RUNNING"
            assert await server.delete(1) == "ALREADY_INPROGRESS"
        finally:
            disk.release()
        await server.has_rows(1, 100)
        await server.channel.close()


@in_loop
async def test_an_io_error_lets_no_stale_request_delete_a_failed_replica(tmp_path: Path,
                                                                         monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_once(path: str) -> None:
        monkeypatch.setattr(replica_files, "read_consensus_metadata", read_consensus_metadata)
        raise OSError(errno.EIO, "Input/output error", path)

    async with serving(tmp_path) as server:
        await server.fill(1)
        await server.call("ChangeConfig", tablet_id=tablet_id(1), type="MODIFY_PEER",
                          server={"permanent_uuid": server.server.uuid.encode(), "attrs": {"replace": True}})
        manager = server.server.manager
        assert manager.replicas[ONE].config_index > 0
        manager.running(ONE).fail(OSError(errno.EIO, "Input/output error"))
        monkeypatch.setattr(replica_files, "read_consensus_metadata", fail_once)
        with pytest.raises(OSError, match="Input/output error"):
            await manager.delete(ONE, "TABLET_DATA_TOMBSTONED", 0)
        assert await server.delete(1, at_most=0) == "CAS_FAILED"
        await manager.reopen(ONE)
        await server.has_rows(1, 100)


@in_loop
async def test_a_corrupt_replica_is_not_tombstoned_without_space_to_set_it_aside(tmp_path: Path) -> None:
    async with serving(tmp_path) as server:
        await server.fill(1)
    (tmp_path / "consensus-meta" / ONE).write_bytes(b"corrupt")
    async with serving(tmp_path, fs_data_dirs_reserved_bytes=1 << 60) as server:
        with pytest.raises(OSError, match="setting its files aside needs"):
            await server.server.manager.delete(ONE, "TABLET_DATA_TOMBSTONED")
        assert list(tmp_path.glob(f"wals/{ONE}/wal-*"))
        assert await server.delete(1, "DELETED") is None


@in_loop
async def test_a_tombstone_votes_by_its_last_operation_until_the_tablet_is_deleted(tmp_path: Path) -> None:
    async with serving(tmp_path) as server:
        await server.fill(1)
        await server.flush()
        assert await server.delete(1, at_most=-2) == "CAS_FAILED"
        await server.has_rows(1, 100)
        assert [await server.delete(1, at_most=-1), await server.delete(1, at_most=-2)] == [None, None]
        assert code(await server.try_count(1)) == "TABLET_NOT_FOUND"
        assert [await server.votes(1, "b", 5, (1, 1)), await server.votes(1, "c", 5)] == [False, True]
    assert not check_file_system(server_roots(tmp_path)).orphaned and not list(tmp_path.glob("wals/*"))
    async with serving(tmp_path) as server:
        assert [await server.votes(1, "d", 5), await server.votes(1, "d", 6)] == [False, True]
        assert [await server.delete(1, "DELETED"), await server.delete(1, "DELETED")] == [None, "TABLET_NOT_FOUND"]
        assert await server.create(1) == "TABLET_ALREADY_EXISTS" and await server.states() == {}
    assert not list(tmp_path.rglob(f"{ONE}*"))


@in_loop
async def test_a_replica_that_has_voted_and_has_no_operation_yet_runs_after_a_restart(tmp_path: Path) -> None:
    async with serving(tmp_path / "b") as other:
        async with serving(tmp_path / "a") as server:
            assert await server.create(1, [server, other]) is None
            assert await server.votes(1, "b", 1)
        async with serving(tmp_path / "a") as server:
            assert await server.states() == {1: "RUNNING"}


@in_loop
async def test_a_write_too_large_to_replicate_or_respond_to_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path, rpc_max_message_size=16 << 20) as server:
        await server.fill(1)
        for limit, rows in (14 << 20, {"indirect_data": bytes((16 << 20) - 200)}), (480_000, {"rows": b"\1\0" * 10**6}):
            response = await server.call("Write", tablet_id=ONE.encode(), schema={"columns": COLUMNS},
                                         row_operations=rows)
            assert str(limit) in response.error.status.message


@in_loop
async def test_nothing_holds_a_tombstoned_tablet(tmp_path: Path) -> None:
    async with serving(tmp_path) as server:
        await server.fill(1)
        await server.has_rows(1, 100)
        await server.states()
        tablet = weakref.ref(server.server.manager.running(ONE))
        assert await server.delete(1) is None
        await until_result(server.states, lambda _: gc.collect() >= 0 and tablet() is None)


@pytest.mark.slow
@in_loop
async def test_a_copy_replaces_a_tombstone_or_a_replica_of_no_later_term(tmp_path: Path) -> None:
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b") as target:
        await source.fill(1)
        await source.flush()
        assert await target.copy(2, source) is not None and await target.states() == {}
        for rows, is_tombstone in ((200, False), (300, True), (400, False)):
            await source.write(1, range(rows))
            await source.write(1, range(1))     # the copy hears of no commit but by the log
            assert await target.copy(1, source) is None
            await target.server.ready()
            assert target.server.manager.replicas[ONE].sizes[1] == rows
            assert not is_tombstone or await target.delete(1) is None
            assert await target.copy(1, source, term=0) == "INVALID_CONFIG"
        assert await target.states() == {1: "RUNNING"}
    assert not check_file_system(server_roots(tmp_path / "b")).orphaned


@in_loop
async def test_a_copy_knows_the_request_ids_of_log_that_was_collected(tmp_path: Path) -> None:
    async def attempt(server: Served) -> Any:
        request = server.request("Write", tablet_id=tablet_id(1), schema={"columns": COLUMNS})
        options = CallOptions(timeout_s=WAIT_S, request_id=request_id(1))
        return (await Proxy(server.channel, SERVICES["Write"]).call("Write", request, options)).message

    async with serving(tmp_path / "a") as source:
        await source.fill(1)
        first = await attempt(source)
        index = source.server.manager.running(ONE).rows.applied_index
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b") as target:     # it begins another segment
        await source.write(1, range(1))
        await source.flush()
        tablet = source.server.manager.running(ONE)
        tablet.update_log_retention()
        await asyncio.to_thread(tablet.store.kept.collect_log)
        assert tablet.store.log.first_index > index
        assert await target.copy(1, source) is None
        await target.server.ready()
        assert (await attempt(target)).timestamp == first.timestamp > 0


@in_loop
async def test_a_replica_votes_while_it_is_copied_and_runs_before_the_session_ends(tmp_path: Path) -> None:
    held: list[Request] = []
    ran_at_the_end = []

    def spoil(method: str, request: Request) -> bool:
        if method == "EndTabletCopySession":
            ran_at_the_end.append(target.server.manager.find(ONE) is not None)
        if method == "FetchData" and not held:
            held.append(request)
        return request in held

    async with serving(tmp_path / "a") as first, \
            serving(tmp_path / "b", num_tablets_to_copy_simultaneously=1) as target:
        await first.fill(1)
        async with copies.serving(*first.server.manager.tablets()) as slow:
            slow.spoil, source = spoil, Caller(slow.address, SOURCE)
            assert [await target.copy(number, source) for number in (1, 1, 2)] == [
                None, "ALREADY_INPROGRESS", "THROTTLED"]
            await until(lambda: held)
            assert await target.votes(1, "c", 7)
            held[0].fail("busy", 4)
            await target.server.ready()
        assert ran_at_the_end == [True] and not await target.votes(1, "d", 7)
    kept = read_consensus_metadata(tmp_path / "b" / "consensus-meta" / ONE)
    assert (kept.current_term, kept.voted_for) == (7, "c" * 32)


@in_loop
async def test_a_copy_keeps_the_vote_of_its_sources_term(tmp_path: Path) -> None:
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b") as target:
        await source.fill(1)
        assert await target.create(1, [source, target]) is None
        assert await target.votes(1, "c", 1)
        assert await target.copy(1, source) is None
        await target.server.ready()
        assert not await target.votes(1, "d", 1)


@in_loop
async def test_a_stop_does_not_wait_for_a_copy_and_the_next_start_leaves_a_tombstone(tmp_path: Path) -> None:
    async with serving(tmp_path / "a") as first:
        await first.fill(1)
        async with copies.serving(*first.server.manager.tablets()) as slow, serving(tmp_path / "b") as target:
            slow.spoil = lambda method, _: method == "FetchData"
            assert await target.copy(1, Caller(slow.address, SOURCE)) is None
        async with serving(tmp_path / "b") as target:
            assert (await target.statuses())[1].last_status == "Tombstoned" and await target.votes(1, "c", 7)


# -- corruption --------------------------------------------------------------------------------------------------------
def flip(path: Path, at: int = -9) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


@pytest.mark.slow
@in_loop
async def test_a_replica_that_lacks_a_part_fails_alone_gives_no_vote_and_can_be_replaced(tmp_path: Path) -> None:
    harms: dict[int, tuple[str, Callable[[Path], None]]] = {
        1: ("tablet-meta", flip), 2: ("tablet-meta", Path.unlink), 3: ("consensus-meta", flip),
        4: ("consensus-meta", Path.unlink), 5: ("wals", shutil.rmtree),
        6: ("wals", lambda log: flip(log / "wal-000000001", 2))}
    async with serving(tmp_path / "b") as server:
        await server.fill(*harms, 9)
    for number, (directory, harm) in harms.items():
        harm(tmp_path / "b" / directory / tablet_id(number).decode())
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b") as server:
        await source.fill(*harms)
        assert await server.states() == {**dict.fromkeys(harms, "FAILED"), 9: "RUNNING"}
        await server.has_rows(9, 100)
        async with copies.serving(*source.server.manager.tablets()) as broken:
            broken.spoil = lambda method, request: method == "FetchData" and not request.fail("no piece")
            for number, (directory, _) in harms.items():
                refused = await server.try_count(number)
                assert code(refused) == "TABLET_FAILED" and directory in refused.error.status.message
                assert await server.delete(number, at_most=5) is None and not await server.votes(number, "c", 7)
                assert await server.create(number) == "TABLET_ALREADY_EXISTS"
                assert await server.copy(number, Caller(broken.address, SOURCE)) is None
                await server.server.ready()
                assert not await server.votes(number, "c", 8), "half a copy knows no more than the tombstone did"
                assert await server.copy(number, source) is None
        await server.server.ready()
        assert await server.states() == dict.fromkeys((*harms, 9), "RUNNING")


@in_loop
async def test_operations_refused_by_a_full_disk_succeed_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Backoff, "next_delay_s", lambda *_: 10 * WAIT_S)      # only the caller retries
    disk = RecordingDisk()
    async with serving(tmp_path / "a") as source, serving(tmp_path / "b", disk=disk) as server:
        await source.fill(3)
        await server.fill(1)
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        refused = await server.call("CreateTablet", **server.creation(2))
        assert "No space" in refused.error.status.message
        assert None not in (await server.delete(1), await server.copy(3, source))
        assert await server.states() == {1: "FAILED"}
        disk.fail("write", 0, 0)
        assert [await server.delete(1), await server.create(2), await server.copy(3, source)] == [None] * 3
        await server.server.ready()
        assert await server.states() == {1: "STOPPED", 2: "RUNNING", 3: "RUNNING"}


# -- calls -------------------------------------------------------------------------------------------------------------
@in_loop
async def test_an_invalid_tablet_is_refused_and_leaves_nothing(tmp_path: Path) -> None:
    key = {**COLUMNS[0], "id": 0}
    async with serving(tmp_path) as server:
        for fields, expected in [
                ({"dest_uuid": b"b" * 32}, "WRONG_SERVER_UUID"), ({"tablet_id": b"../x\xff"}, "UNKNOWN_ERROR"),
                ({"tablet_id": tablet_id(0)}, "UNKNOWN_ERROR"),
                ({"table_type": "TXN_STATUS_TABLE"}, "UNKNOWN_ERROR"), ({"schema": {"columns": []}}, "INVALID_SCHEMA"),
                ({"schema": {"columns": COLUMNS}}, "INVALID_SCHEMA"),
                ({"schema": {"columns": [key, key]}}, "INVALID_SCHEMA"),
                ({"partition_schema": {"range_schema": {"columns": [{"id": 7}]}}}, "INVALID_SCHEMA"),
                ({"config": {"peers": [{"permanent_uuid": b"b" * 32, "member_type": "VOTER"}]}}, "INVALID_CONFIG")]:
            assert await server.create(1, **fields) == expected, fields
        assert await server.delete(1, "READY") == "UNKNOWN_ERROR"
    assert not list(tmp_path.glob("*-meta/*"))


@pytest.mark.slow
@in_loop
async def test_corrupt_requests_get_a_response(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    luck, parsed = random.Random(1), 0
    async with serving(tmp_path) as server:
        for number in range(1, 300):
            method, fields = luck.choice([
                ("CreateTablet", server.creation(number)), ("GetFlags", {"flags": ["v"], "tags": ["runtime"]}),
                ("DeleteTablet", {"tablet_id": tablet_id(number - 1), "reason": "gone", "delete_type": 2}),
                ("SetFlag", {"flag": "v", "value": "1000"})])
            data = bytearray(server.request(method, dest_uuid=None, **fields).SerializeToString()
                             if "Tablet" in method else server.request(method, **fields).SerializeToString())
            data[luck.randrange(len(data))] = luck.randrange(256)
            try:
                await server.channel.call(Method(SERVICES[method], method), bytes(data), timeout_s=WAIT_S)
                parsed += 1
            except RequestRefused:
                continue
        assert parsed > 100 and set((await server.states()).values()) == {"RUNNING"}
    assert "Traceback" not in caplog.text


@in_loop
async def test_users_read_servers_replicate_and_superusers_do_all(tmp_path: Path) -> None:
    methods = ("Ping", "ListTablets", "GetStatus", "Quiesce", "GetNodeInstance", "CheckSessionActive", "GetFlags")
    async with serving(tmp_path, superuser_acl="boss", user_acl="ann,bob", rpc_authentication="optional") as server:
        for user, expected in {"boss": "yyyyyyy", "bob": "yyy----", ConnectionOptions().user: "y--yyy-",
                               "eve": "-------"}.items():
            caller, allowed = Caller(server.server.address, server.server.uuid, ConnectionOptions(user=user)), ""
            for method in methods:
                try:
                    await caller.call(method, **{"session_id": b"x"} if "Session" in method else {})
                    allowed += "y"
                except RemoteError as error:
                    allowed += "-" if f"Not authorized: unauthorized access to method: {method}" in str(error) else "?"
            await caller.channel.close()
            assert allowed == expected, user


@in_loop
async def test_without_force_a_flag_changes_only_if_the_change_takes_effect(tmp_path: Path) -> None:
    async with serving(tmp_path, block_cache_capacity_mb=1) as server:
        for flag, value, expected in [("nothing", "1", "NO_SUCH_FLAG"), ("fs_wal_dir", "x", "NOT_SAFE"),
                                      ("v", "x", "BAD_VALUE"), ("memory_limit_hard_bytes", str(9 << 20), "SUCCESS")]:
            response = await server.call("SetFlag", flag=flag, value=value)
            assert response.Code.Name(response.result) == expected
        assert (await server.call("DumpMemTrackers")).root_tracker.limit == 8 << 20
        assert [(flag.name, flag.value) for flag in (await server.call("GetFlags", tags=["runtime"])).flags] == [
            ("memory_limit_hard_bytes", str(9 << 20))]


@in_loop
async def test_a_master_hears_of_changes_at_once_and_of_all_when_it_must(tmp_path: Path) -> None:
    calls: asyncio.Queue[tuple[Any, asyncio.Future[bytes]]] = asyncio.Queue()

    def take(request: Request) -> asyncio.Future[bytes]:
        response: asyncio.Future[bytes] = asyncio.Future()
        calls.put_nowait((message_class("kudu.master.TSHeartbeatRequestPB").FromString(request.message), response))
        return response

    async def heard(**fields: Any) -> str:
        beat, response = await asyncio.wait_for(calls.get(), WAIT_S)
        response.set_result(message_class("kudu.master.TSHeartbeatResponsePB")(**fields).SerializeToString())
        report = beat.tablet_report
        return " ".join(["new" if beat.HasField("registration") else "part" if report.is_incremental else "full",
                         *(f"+{int(tablet.tablet_id, 16)}" for tablet in report.updated_tablets),
                         *(f"-{int(gone, 16)}" for gone in report.removed_tablet_ids), f"of {beat.num_live_tablets}"])

    master = Server(ServiceRegistry([
        Service("kudu.master.MasterService", {"Ping": lambda _: b"", "TSHeartbeat": take}, [4])]))
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        masters = [f"127.0.0.1:{port}" for _, port in (hanging.getsockname(), await master.start())]
        async with TabletServer(*ALONE, fs_wal_dir=tmp_path, tserver_master_addrs=masters, heartbeat_interval_ms=10**8,
                                heartbeat_rpc_timeout_ms=10**8, update_tablet_stats_interval_ms=10**8) as own:
            server = Served(own)
            await until(calls.qsize)
            await server.fill(1, 2)
            await server.delete(2, "DELETED")
            assert await heard() == "new of 0"
            assert await heard(leader_master=True) == "part +1 -2 of 1"
            assert await heard(leader_master=True, needs_full_tablet_report=True) == "full +1 of 1"
            assert await heard(error={"code": 6, "status": {"code": 13}}) == "full +1 of 1"
            assert await heard(leader_master=True) == "new +1 of 1"
            await own.ready()
            await server.create(3)
            assert (await heard(leader_master=True)).startswith("part +3")
            await server.channel.close()
    await master.stop(0)


# -- starting ----------------------------------------------------------------------------------------------------------
@in_loop
async def test_a_start_that_fails_says_why_and_holds_nothing(tmp_path: Path) -> None:
    first, second = tmp_path / "a", tmp_path / "b"
    async with serving(first) as server:
        for flags, error, said in [
                ({"fs_wal_dir": first}, DirectoryLocked, "another server"),
                ({"fs_wal_dir": tmp_path}, InvalidArgument, "it is not empty"),
                ({"fs_wal_dir": second, "rpc_bind_addresses": server.server.address}, ConnectionLost, "in use"),
                ({"fs_wal_dir": tmp_path / "c", "fs_data_dirs": [second]}, NotFound,
                 "--fs_wal_dir that the server last ran")]:
            with pytest.raises(error, match=said):
                await TabletServer(*ALONE, **flags).start()
    async with serving(second) as server:
        assert await server.states() == {}


@in_loop
async def test_a_data_directory_can_be_added_and_takes_copies_when_another_is_lost(tmp_path: Path) -> None:
    first, second = tmp_path / "a", tmp_path / "b"
    async with serving(first) as server:
        await server.fill(1)
        await server.flush()
    async with serving(first, fs_data_dirs=[first, second]) as server:
        await server.fill(2)
        assert len((await server.statuses())[2].data_dirs) == 2
    shutil.rmtree(first / "data")
    async with serving(tmp_path / "c") as source, serving(first, fs_data_dirs=[first, second]) as server:
        assert (await server.states())[1] == "FAILED"
        await source.fill(1)
        await source.flush()
        assert [await server.delete(1), await server.copy(1, source)] == [None, None]
        await server.server.ready()
        assert (await server.states())[1] == "RUNNING"
        assert sorted((await server.statuses())[1].data_dirs) == [bytes(first / "data"), bytes(second / "data")]


@pytest.mark.real_time
def test_the_command_prints_its_address_and_stops_on_ctrl_c(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "kudu_storage", "tserver", "run", *ALONE, "-fs_wal_dir", str(tmp_path / "t"),
               f"--server_dump_info_path={tmp_path / 'info'}", "--server_dump_info_format=pb", "--never_fsync"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None and "--never_fsync is not a flag" in process.stderr.readline()
            listening = next(line for line in process.stderr if "listens on" in line)
            process.send_signal(signal.SIGINT)
            assert process.wait(WAIT_S) == 0 and process.stderr.read().endswith("stopped\n")
        finally:
            process.kill()
    status: Any = message_class("kudu.server.ServerStatusPB").FromString((tmp_path / "info").read_bytes())
    assert f"listens on 127.0.0.1:{status.bound_rpc_addresses[0].port}," in listening
