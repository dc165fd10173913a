"""Flags that are changed while a server runs take effect, also for the replicas and scanners that exist already."""
import asyncio
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.commands import run_ours
from support.servers.flagged_servers import Operator, master, tablet_server
from support.servers.master_calls import SERVICE, request
from support.servers.tablet_calls import code, tablet_id
from support.waiting import WAIT_S, in_loop, until, until_result

from consensus.raft.progress import Health
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import message_class
from kudu_storage.errors import ClusterError, RemoteError, RpcError
from kudu_storage.rpc import CallOptions, Proxy

HOUR_MS = 3_600_000


def tablet_of(server: Operator, number: int = 1) -> Any:
    return server.server.manager.running(tablet_id(number).decode())


@asynccontextmanager
async def group(directory: Path, **flags: Any) -> AsyncIterator[list[Operator]]:
    """Three servers with replicas of tablet 1. The leader comes first."""
    async with AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(tablet_server(directory / name, **flags)) for name in "abc"]
        for server in servers:
            assert await server.create(1, servers) is None
        for key in range(5):        # outlasts the elections of the start, and opens the fast paths
            await servers[0].lead(1)
            await servers[0].try_write(1, range(key + 1))
        for server in servers:
            await server.has_rows(1, 5)
        yield servers


# -- SetFlag -----------------------------------------------------------------------------------------------------------
@in_loop
async def test_by_force_a_flag_that_is_read_at_the_start_is_shown_but_not_used(tmp_path: Path) -> None:
    async with tablet_server(tmp_path) as server:
        assert await server.try_set("max_cell_size_bytes", 5) == "NOT_SAFE"
        assert await server.try_set("max_cell_size_bytes", "x", force=True) == "BAD_VALUE"
        response = await server.call("SetFlag", flag="max_cell_size_bytes", value="5", force=True)
        assert (response.result, response.old_value) == (response.SUCCESS, "65536") and "no effect" in response.msg
        shown = {flag.name: flag for flag in (await server.call("GetFlags")).flags}["max_cell_size_bytes"]
        assert (shown.value, shown.is_default_value) == ("5", False)
        await server.set("scanner_ttl_ms", 5)
        assert server.server.manager.host.shared.options.limits.cell_bytes == 65536


@in_loop
async def test_force_does_not_turn_on_what_the_server_lacks_or_reveal_a_secret(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, user_acl="alice", rpc_authentication="optional") as server:
        assert await server.try_set("enable_multi_tenancy", True, force=True) == "BAD_VALUE"
        response = await server.call("SetFlag", flag="user_acl", value="bob", force=True)
        assert "alice" not in str(response) and "bob" not in str(response)


@in_loop
async def test_an_inconsistent_change_is_rolled_back_unless_the_check_is_turned_off(tmp_path: Path) -> None:
    async with master(tmp_path) as (operator, _):
        assert await operator.try_set("max_num_replicas", 1, run_consistency_check=True) == "BAD_VALUE"
        assert operator.server.flags["max_num_replicas"] == 7
        await operator.set("max_num_replicas", 1, run_consistency_check=False)


@in_loop
async def test_force_is_advised_for_a_flag_that_is_not_safe(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> Any:
        return message_class("kudu.server.SetFlagResponsePB")(result="NOT_SAFE", msg="not safe")

    monkeypatch.setattr(SingleServer, "call", refuse)
    with pytest.raises(ClusterError, match="try: --force"):
        await SingleServer.__new__(SingleServer).set_flag("fs_wal_dir", "x", force=False)


@pytest.mark.real_time
def test_the_command_takes_a_negative_value_and_moves_the_log_to_its_file(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "kudu_storage", "tserver", "run", "--tserver_master_addrs=", "--logtostderr",
               "--rpc_bind_addresses=127.0.0.1:0", f"--fs_wal_dir={tmp_path / 'data'}", f"--log_dir={tmp_path}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None
            listening = next(line for line in process.stderr if "listens on" in line)
            address = listening.partition("listens on ")[2].partition(",")[0]
            assert not (tmp_path / "tserver.log").exists()
            assert run_ours("tserver", "set_flag", address, "logtostderr", "false").returncode == 0
            assert run_ours("tserver", "set_flag", address, "tablet_history_max_age_sec", "-1").returncode == 0
            process.terminate()
            assert process.wait(WAIT_S) == 0 and "tablet_history_max_age_sec" not in process.stderr.read()
        finally:
            process.kill()
    assert "--tablet_history_max_age_sec changed from 604800 to -1" in (tmp_path / "tserver.log").read_text()


# -- scans -------------------------------------------------------------------------------------------------------------
@in_loop
async def test_batch_sizes_change(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 1000) as server:
        assert (await server.scan(1)).data.num_rows == 1000
        await server.set("scanner_default_batch_size_bytes", 1)
        await server.set("scanner_batch_size_rows", 7)
        assert (await server.scan(1)).data.num_rows == 7
        assert (await server.scan(1, MIB)).data.num_rows == 1000
        await server.set("scanner_max_batch_size_bytes", 1)
        assert (await server.scan(1, MIB)).data.num_rows == 7


@in_loop
async def test_an_open_scanner_expires_by_the_new_time_to_live(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 1000, scanner_ttl_ms=HOUR_MS, scanner_gc_check_interval_us=2**31 - 1) as server:
        assert (await server.scan(1, 1)).has_more_results
        await server.set("scanner_ttl_ms", 1)
        await server.set("scanner_gc_check_interval_us", 1000, force=True)
        await until_result(lambda: server.call("Quiesce", return_stats=True),
                           lambda response: not response.num_active_scanners)


# -- replicas ----------------------------------------------------------------------------------------------------------
@in_loop
async def test_history_follows_the_flag_unless_the_table_has_its_own_setting(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 10, enable_maintenance_manager=False) as server:
        assert await server.create(2, extra_config={"history_max_age_sec": 60}) is None
        await server.write(2, range(10))

        async def can_read(number: int, days_ago: int) -> bool:
            at = from_micros(int((time.time() - days_ago * 86_400) * 1e6))
            return code(await server.scan(number, read_mode="READ_AT_SNAPSHOT", snap_timestamp=at)) is None

        assert await can_read(1, 1) and not await can_read(1, 30)
        await server.set("tablet_history_max_age_sec", -1)
        assert await can_read(1, 30) and not await can_read(2, 1)
        await server.set("tablet_history_max_age_sec", 60)
        assert not await can_read(1, 1)


@in_loop
async def test_the_history_of_a_masters_catalog_follows_the_flag(tmp_path: Path) -> None:
    async with master(tmp_path, enable_maintenance_manager=False) as (operator, _):
        rows, an_hour_ago = operator.server.catalog_manager.tablet.rows, from_micros(int((time.time() - 3600) * 1e6))
        assert rows.ancient_history_mark > an_hour_ago
        await operator.set("tablet_history_max_age_sec", 7200)
        assert rows.ancient_history_mark < an_hour_ago


@in_loop
async def test_tablet_copies_get_the_forced_idle_timeout(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 10) as server:
        await server.set("tablet_copy_idle_timeout_sec", 7000, force=True)
        session = await server.call("BeginTabletCopySession", requestor_uuid=b"b" * 32, tablet_id=tablet_id(1))
        assert session.session_idle_timeout_millis == 7_000_000


@in_loop
async def test_maintenance_can_be_paused_and_resumed(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 10, enable_maintenance_manager=False, flush_threshold_secs=0) as server:
        scheduler, tablet = server.server.manager.host.shared.scheduler, tablet_of(server)
        assert await asyncio.to_thread(scheduler.run_one) is None and not tablet.superblock.rowsets
        await server.set("enable_maintenance_manager", True)
        await until(lambda: tablet.superblock.rowsets)


@in_loop
async def test_a_stopped_follower_is_failed_or_not_by_the_current_limit(tmp_path: Path) -> None:
    flag = "follower_unavailable_considered_failed_sec"
    async with group(tmp_path, raft_heartbeat_interval_ms=50, leader_failure_max_missed_heartbeat_periods=1e4,
                     **{flag: 3600}) as (leader, _, stopped):
        await stopped.server.stop()

        def health() -> Health:
            return {peer.peer_id: peer.health for peer in tablet_of(leader).status().peers}[stopped.server.uuid]

        await leader.set(flag, 1)
        await until(lambda: health() is Health.FAILED)
        await leader.set(flag, 3600)
        assert health() is not Health.FAILED


@pytest.mark.slow
@in_loop
async def test_the_log_that_is_kept_for_a_stopped_follower_shrinks(tmp_path: Path) -> None:
    async with group(tmp_path, leader_failure_max_missed_heartbeat_periods=1e4, log_segment_size_mb=1,
                     log_compression_codec="no_compression", flush_threshold_secs=0) as (leader, _, stopped):
        await stopped.server.stop()
        for _ in range(6):
            await leader.write(1, range(30_000))
        log = tablet_of(leader).store.log
        assert log.first_index == 1 and len(log.segments()) > 2
        await leader.set("log_max_segments_to_retain", 1)
        await until(lambda: log.first_index > 1)


@pytest.mark.slow
@in_loop
async def test_followers_time_out_by_the_forced_heartbeat_interval(tmp_path: Path) -> None:
    async with group(tmp_path, leader_failure_max_missed_heartbeat_periods=1e4) as servers:
        leader, *followers = servers
        for server in followers:
            assert await server.try_set("raft_heartbeat_interval_ms", 20) == "NOT_SAFE"
            await server.set("raft_heartbeat_interval_ms", 20, force=True)
        await leader.set("raft_heartbeat_interval_ms", 20, force=True)
        await leader.write(1, range(5, 6))
        term = tablet_of(leader).status().term
        tablet_of(leader).member.driver.close()     # it falls silent, and its connections stay open
        for server in followers:
            await server.set("leader_failure_max_missed_heartbeat_periods", 10, force=True)
        await until(lambda: any(tablet_of(server).status().term > term for server in followers))


@pytest.mark.slow
@in_loop
async def test_a_leader_keeps_its_heartbeat_rate_until_it_steps_down(tmp_path: Path) -> None:
    async with group(tmp_path, leader_failure_max_missed_heartbeat_periods=1e4) as (leader, successor, _):
        state = tablet_of(leader).member.raft.state
        before = state.timing
        for server in (leader, successor):
            await server.set("raft_heartbeat_interval_ms", 5000, force=True)
        await until(lambda: tablet_of(successor).member.raft.state.timing.election_timeout_us == 5000 * 10**7)
        assert state.timing == before
        await successor.lead(1)
        await until(lambda: state.timing.heartbeat_us == 5_000_000)


# -- RPC ---------------------------------------------------------------------------------------------------------------
@pytest.mark.slow
@in_loop
async def test_the_message_size_limit_changes_on_open_connections(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, rpc_max_message_size=16 * MIB) as server:
        large = ["x" * 17 * MIB]
        await server.set("rpc_max_message_size", 20 * MIB)
        await server.call("GetFlags", flags=large)
        await server.set("rpc_max_message_size", 16 * MIB)
        with pytest.raises(RpcError):
            await server.call("GetFlags", flags=large)


@in_loop
async def test_access_control_is_turned_on_and_off(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 10) as server:
        await server.set("tserver_enforce_access_control", True)
        for call in (server.scan(1), server.try_write(1, [10])):
            with pytest.raises(RemoteError, match="no authorization token"):
                await call
        await server.set("tserver_enforce_access_control", False)
        assert (await server.scan(1)).data.num_rows == 10


@in_loop
async def test_a_master_withdraws_a_feature(tmp_path: Path) -> None:
    async with master(tmp_path) as (operator, caller):
        def ping() -> Any:
            return Proxy(caller.channel, SERVICE).call("Ping", request("Ping"), CallOptions(60, required_flags=(7,)))

        await ping()
        await operator.set("master_support_ignore_operations", False)
        with pytest.raises(RemoteError, match="unsupported feature"):
            await ping()
