"""Masters in this process: with tablet servers, among themselves, and with what is wrong around them."""
import contextlib
import errno
import random
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from support.ports import reserve_address
from support.servers.master_calls import COLUMNS, LOWER, SERVICE, UPPER, MasterCaller, hashed, request, rows, step
from support.servers.master_stage import NO_SERVERS, Stage
from support.waiting import in_loop, until, until_result

from kudu_servers.master import Master
from kudu_servers.master.group import host_port
from kudu_servers.master.rules.entries import TabletState, copy_of
from kudu_servers.master.rules.replication import Health
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import (
    ConnectionLost,
    CorruptionError,
    DirectoryLocked,
    InvalidArgument,
    RemoteError,
    Unsupported,
)
from kudu_storage.rpc import Method

pytestmark = pytest.mark.simulated


async def finished(caller: MasterCaller, table: Any, what: str = "Create") -> Any:
    await until_result(lambda: caller.done(f"Is{what}TableDone", table=table), lambda response: response.done)
    return table


def only_tablet(master: Master) -> Any:
    (tablet,) = master.leader.catalog.by_name[b"t"].tablets
    return tablet


# -- with tablet servers -----------------------------------------------------------------------------------------------
@in_loop
async def test_the_next_master_delivers_what_a_server_missed(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master, server = await stage.master(), await stage.tserver("1")
        caller = stage.caller(master)
        kept, dropped = [await finished(caller, await caller.create(name, replicas=1)) for name in "tu"]
        await server.stop()
        await caller.done("AlterTable", table=kept, alter_schema_steps=[step("drop_column", name="v")])
        await caller.done("DeleteTable", table=dropped)
        late = await caller.create("w", replicas=1)
        await master.stop()

        caller = stage.caller(await stage.master())
        assert len((await caller.done("GetTableSchema", table=kept)).schema.columns) == 4
        assert [table.name for table in (await caller.done("ListInFlightTables")).tables] == ["w"]
        server = await stage.tserver("1")
        await finished(caller, kept, "Alter")
        await finished(caller, late)
        assert len((await caller.done("GetTableSchema", table=kept)).schema.columns) == 3
        await until(lambda: len(server.manager.replicas) == 2)
        assert {one.superblock.table_name: len(one.rows.schema) for one in server.manager.tablets()} == {"t": 3, "w": 4}


@in_loop
async def test_a_deleted_table_is_recalled_or_expires_and_is_forgotten(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master(enable_metadata_cleanup_for_deleted_tables_and_tablets=True)
        server, caller = await stage.tserver("1"), stage.caller(master)
        table = await finished(caller, await caller.create("t", replicas=1))
        await caller.done("DeleteTable", table=table, reserve_seconds=600)
        assert (await caller.names(), await caller.names(show_soft_deleted=True)) == ([], ["t"])
        (tablet,) = master.leader.catalog.by_name[b"t"].tablets
        assert tablet.entry.state == TabletState.SOFT_DELETED
        await caller.done("RecallDeletedTable", table=table, new_table_name="back")
        await finished(caller, table, "Alter")
        assert await caller.names() == [server.manager.tablets()[0].superblock.table_name] == ["back"]
        assert tablet.entry.state == TabletState.RUNNING
        await caller.done("DeleteTable", table=table, reserve_seconds=1)
        await until(lambda: not server.manager.replicas)
        master.flags.change("metadata_for_deleted_table_and_tablet_reserved_secs", "0")
        await until(lambda: not master.leader.catalog.tables)
        assert not master.leader.catalog.load
        await master.stop()
        assert not (await stage.master()).leader.catalog.deleted


@in_loop
async def test_a_lost_replica_is_replaced_after_maintenance_and_tombstoned_when_it_returns(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        caller = stage.caller(master)
        # A server that only syncs slowly must not count as failed.
        lost, *others = [await stage.tserver(name, follower_unavailable_considered_failed_sec=4) for name in "123"]
        table = await finished(caller, await caller.create("t"))
        tablet = only_tablet(master)
        await until(lambda: all(any(one.rows.applied_index for one in server.manager.tablets())
                                for server in (lost, *others)))
        await caller.done("ChangeTServerState", change={"uuid": lost.uuid, "change": "ENTER_MAINTENANCE_MODE"})
        spare = await stage.tserver("4")
        await lost.stop()
        await until(lambda: any(one.health == Health.FAILED for one in tablet.replicas))
        await caller.done("ListTables")
        assert not tablet.incoming and not spare.manager.replicas
        await caller.done("ChangeTServerState", change={"uuid": lost.uuid, "change": "EXIT_MAINTENANCE_MODE"})
        await until(lambda: lost.uuid.encode() not in tablet.known.members)
        assert spare.manager.tablets()
        (replica,) = (await stage.tserver("1")).manager.replicas.values()
        await until(lambda: replica.stored.data_state == "TABLET_DATA_TOMBSTONED")
        await caller.done("AlterTable", table=table, num_replicas=1)
        await until(lambda: len(tablet.known.members) == 1)


@in_loop
async def test_replicas_of_another_cluster_are_kept(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with Stage(tmp_path) as stage:
        master, server = await stage.master(), await stage.tserver("1")
        caller = stage.caller(master)
        await finished(caller, await caller.create("t", replicas=1))
        await master.stop()
        caller = stage.caller(await stage.master(fs_wal_dir=tmp_path / "other"))
        await until(lambda: "belong to another cluster" in caplog.text)
        await finished(caller, await caller.create("t", replicas=1))
        assert len(server.manager.tablets()) == 2


@in_loop
async def test_a_tablet_that_gets_no_leader_is_replaced(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master(**NO_SERVERS, tablet_creation_timeout_ms=50)
        await stage.caller(master).create("t", replicas=1)
        first, (server,) = only_tablet(master), (await stage.simulated(1)).values()
        await until(lambda: server.orders["DeleteTablet"] and only_tablet(master).id in server.replicas)
        assert server.orders["DeleteTablet"][0].tablet_id == first.id != only_tablet(master).id


@in_loop
async def test_an_alteration_is_done_only_when_the_leader_has_applied_it(tmp_path: Path, monkeypatch) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers, caller = await stage.simulated(3), stage.caller(master)
        table = await caller.create("t")
        leader, follower, _ = [servers[uuid] for uuid in only_tablet(master).known.members]
        report = await until(lambda: leader.replicas.get(only_tablet(master).id))
        await leader.beat()
        await finished(caller, table)
        monkeypatch.setattr(master.leader.tasks, "alter", lambda tablet: None)      # its response is late
        await caller.done("AlterTable", table=table, alter_schema_steps=[step("drop_column", name="v")])
        report.schema_version = 1
        await follower.beat([report])
        assert only_tablet(master).version == 0
        await leader.beat([report])
        await finished(caller, table, "Alter")


@in_loop
async def test_a_replica_that_keeps_failing_is_added_again_with_a_backoff(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers = await stage.simulated(3)
        await stage.caller(master).create("t")
        tablet = only_tablet(master)
        leader = servers[tablet.known.members[0]]
        report, orders = await until(lambda: leader.replicas.get(tablet.id)), leader.orders["ChangeConfig"]
        await leader.beat()
        config, started_at = report.consensus_state.committed_config, time.monotonic()

        async def next_order(kind: str) -> Any:
            config.opid_index += 1
            await leader.beat([report])
            await until(lambda: orders)
            assert orders[0].type == type(orders[0])(type=kind).type
            return orders.pop()

        for _ in range(4):
            config.peers[2].health_report.overall_health = Health.FAILED_UNRECOVERABLE
            await next_order("REMOVE_PEER")
            del config.peers[2]
            config.peers.append((await next_order("ADD_PEER")).server)
        assert time.monotonic() - started_at >= 0.1 + 0.2 + 0.4


@in_loop
async def test_false_health_reports_evict_no_replica(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers, caller = await stage.simulated(4), stage.caller(master)
        await caller.create("t")
        tablet = only_tablet(master)
        leader, follower, _ = [servers.pop(uuid) for uuid in tablet.known.members]
        (outsider,), orders = servers.values(), leader.orders["ChangeConfig"]
        truth = await until(lambda: leader.replicas.get(tablet.id))
        await leader.beat()
        for count, server in ((77, leader), (5, follower)):
            truth.stats.live_row_count = count
            await server.beat([truth])
            assert (await caller.done("GetTableStatistics", table={"table_name": "t"})).live_row_count == 77
        known, lie = tablet.known, copy_of(truth)
        lie.consensus_state.committed_config.peers[2].health_report.overall_health = Health.FAILED_UNRECOVERABLE
        usurped, later = copy_of(lie), copy_of(lie)
        usurped.consensus_state.leader_uuid, later.consensus_state.current_term = follower.uuid, 99
        for server, report in ((follower, lie), (follower, usurped), (outsider, later)):
            await server.beat([report])
            assert (tablet.known, tablet.replicas) == (known, [])
        await outsider.beat([])
        await leader.beat([lie])
        await until(lambda: orders)
        assert [(order.type, order.server.permanent_uuid) for order in orders] == [(1, outsider.uuid)]      # ADD_PEER


@in_loop
async def test_tablet_servers_register_reregister_and_unregister(tmp_path: Path) -> None:
    (tmp_path / "map").write_text('echo "/rack-$1"')
    async with Stage(tmp_path) as stage:
        master = await stage.master(location_mapping_cmd=f"sh {tmp_path / 'map'}")
        (server,), caller = (await stage.simulated(1)).values(), stage.caller(master)
        assert [one.location for one in (await caller.done("ListTabletServers")).servers] == ["/rack-127.0.0.1"]
        for addresses, words in (([], "at least one"), ([host_port(stage.address("x"))], "different host/port")):
            with pytest.raises(RemoteError, match=words):
                await server.register(registration={"rpc_addresses": addresses})
        refused = (await server.register(replica_management_info=None)).error
        assert refused.code == refused.INCOMPATIBLE_REPLICA_MANAGEMENT
        before, server.uuid = server.uuid, b"f" * 32        # it lost its disks
        assert (await caller.call("UnregisterTServer", uuid=before)).HasField("error")
        assert (await server.beat([])).needs_reregister and (await server.register()).needs_full_tablet_report
        assert not (await server.beat()).needs_full_tablet_report
        await caller.done("UnregisterTServer", uuid=before)
        assert list(master.tservers.by_uuid) == [server.uuid]


@in_loop
async def test_a_leader_that_has_restarted_may_report_no_consensus_state(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        (server,) = (await stage.simulated(1)).values()
        await stage.caller(master).create("t", replicas=1)
        (tablet,) = master.leader.catalog.by_name[b"t"].tablets
        await until(lambda: server.replicas)
        await server.beat()
        assert not (await server.beat([{"tablet_id": tablet.id, "state": "BOOTSTRAPPING"}])).HasField("error")


@pytest.mark.parametrize("registers_again", [False, True])
@in_loop
async def test_a_late_report_does_not_replace_a_newer_one(tmp_path: Path, registers_again: bool) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        (server,) = (await stage.simulated(1)).values()
        await stage.caller(master).create("t", replicas=1)
        (tablet,) = master.leader.catalog.by_name[b"t"].tablets
        await until(lambda: server.replicas)
        starting = [{"tablet_id": tablet.id, "state": "BOOTSTRAPPING"}]
        for late, newer in ((2, 3), (2**30 - 1, 2**30), (2**31 - 3, 2**31 - 2), (2**31 - 1, 0)):
            await server.beat(starting, late)
            assert tablet.not_running
            await server.beat(None, newer)
            if registers_again:
                await server.register(number=late)
            await server.beat(starting, late)
            assert not tablet.not_running


@in_loop
async def test_a_late_heartbeat_without_replicas_changes_nothing(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        (server,) = (await stage.simulated(1)).values()
        assert (await server.register(number=5)).needs_full_tablet_report
        registered = master.tservers.by_uuid[server.uuid]
        registered.lacks_space = True
        assert (await server.beat(None, 4)).needs_full_tablet_report and registered.lacks_space
        await server.register(number=4)
        registered = master.tservers.by_uuid[server.uuid]
        assert registered.lacks_space
        assert not (await server.beat(None, 6)).needs_full_tablet_report and not registered.lacks_space


@in_loop
async def test_corrupt_requests_get_a_response_and_leave_a_loadable_catalog(tmp_path: Path) -> None:
    luck, bounds = random.Random(5), rows((LOWER, {"a": 1, "b": b"x"}), (UPPER, {"a": 5}))
    table, schema = {"table_name": "t"}, {"columns": COLUMNS}
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        (server,), caller = (await stage.simulated(1)).values(), stage.caller(master)
        await caller.create("t", replicas=1)
        report = await until(lambda: [*server.replicas.values()])
        for number in range(1500):
            method, fields = luck.choice([
                ("CreateTable", {"name": f"n{number}", "schema": schema, "num_replicas": 1, "dimension_label": "d",
                                 "extra_configs": {"kudu.table.maintenance_priority": "1"}, "partition_schema": {
                                     "custom_hash_schema_ranges": [{"range_bounds": bounds}]}}),
                ("AlterTable", {"table": table, "schema": schema, "new_table_comment": "c", "alter_schema_steps": [
                    step("drop_range_partition", range_bounds=rows((LOWER, {}), (UPPER, {}))),
                    step("add_range_partition", range_bounds=rows((LOWER, {}), (UPPER, {}))),
                    step("alter_column", delta={"name": "v", "default_value": b"1234", "encoding": "RLE"})]}),
                ("GetTableLocations", {"table": table, "key_start": {"range_key": b"k"}}),
                ("ChangeTServerState", {"change": {"uuid": "abc", "change": 1}, "handle_missing_tserver": 1}),
                ("TSHeartbeat", {"common": {"ts_instance": {"permanent_uuid": server.uuid, "instance_seqno": 1}},
                                 "tablet_report": {"is_incremental": True, "sequence_number": 1,
                                                   "updated_tablets": report}})])
            data = bytearray(request(method, **fields).SerializeToString())
            data[luck.randrange(len(data))] = luck.choice([0, 1, 8, 255, luck.randrange(256)])
            with contextlib.suppress(RemoteError):
                await caller.channel.call(Method(SERVICE, method), bytes(data), timeout_s=60)
            master.tservers.by_uuid[server.uuid].report_number = None       # A corrupt one would outdate the next.
            report = [server.replicas.get(tablet.id, report[0]) for tablet in
                      master.leader.catalog.by_name[b"t"].tablets] or report
        names = await caller.names()
        await master.stop()
        assert len(names) > 5 and await stage.caller(await stage.master()).names() == names


@in_loop
async def test_oversized_requests_are_refused_with_their_limit(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        caller = stage.caller(await stage.master(**NO_SERVERS))
        large = {"name": "w", "type": "STRING", "read_default_value": bytes(40_000)}
        for columns, levels, words in ((COLUMNS, [hashed(name, 2**31 - 1) for name in "abc"], "10000 tablets"),
                                       ([*COLUMNS, large], [], "--max_cell_size_bytes is 65536")):
            response = await caller.call("CreateTable", name="t", schema={"columns": columns},
                                         partition_schema={"hash_schema": levels})
            assert words in response.error.status.message
        assert await caller.names() == []


@in_loop
async def test_the_largest_table_that_is_taken_can_be_deleted(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        caller = stage.caller(await stage.master(**NO_SERVERS, max_cell_size_bytes=4096))
        for size in range(2048, 0, -4):
            columns = [*COLUMNS, {"name": "w", "type": "STRING", "read_default_value": bytes(size)}]
            if not (await caller.call("CreateTable", name="t", schema={"columns": columns})).HasField("error"):
                break
        assert await caller.names() == ["t"]
        await caller.done("DeleteTable", table={"table_name": "t"})
        assert await caller.names() == []


@in_loop
async def test_replicas_begin_with_one_schema_though_the_table_is_altered_between_them(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        (server, *_), caller = (await stage.simulated(3)).values(), stage.caller(master)
        table, orders = await caller.create("t"), server.orders["CreateTablet"]
        await until(lambda: orders)
        await caller.done("AlterTable", table=table, alter_schema_steps=[step("drop_column", name="v")])
        await master.stop()
        await server.master.channel.close()
        server.master = caller = stage.caller(await stage.master())
        await server.register()
        await until(lambda: len(orders) > 1)
        assert orders[-1].schema == orders[0].schema == (await caller.done("GetTableSchema", table=table)).schema


@pytest.mark.parametrize(("flags", "mode"), [({}, 0o700), ({"umask": "027"}, 0o750)])
@in_loop
async def test_other_users_cannot_read_keys_or_rows(flags: dict[str, str], mode: int, tmp_path: Path) -> None:
    directories = [tmp_path / name for name in ("m", "data", "1")]
    for directory in directories:
        directory.mkdir()
        directory.chmod(0o755)
    async with Stage(tmp_path) as stage:
        await stage.master(fs_data_dirs=tmp_path / "data", **flags)
        await stage.tserver("1", **flags)
        with pytest.raises(InvalidArgument, match="--umask takes"):
            await stage.master("n", umask="777")
    assert {directory.stat().st_mode & 0o777 for directory in directories} == {mode}


# -- its directory -----------------------------------------------------------------------------------------------------
@in_loop
async def test_a_single_master_responds_on_a_full_disk_and_writes_once_space_returns(tmp_path: Path) -> None:
    disk = RecordingDisk()
    async with Stage(tmp_path) as stage:
        master, _ = await stage.master(disk=disk), await stage.tserver("1")
        caller = stage.caller(master)
        table = await finished(caller, await caller.create("t", replicas=1))
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        refused = await until_result(lambda: caller.call("DeleteTable", table=table),
                                     lambda response: response.error.code != response.error.NOT_THE_LEADER)
        assert "cannot write its catalog" in refused.error.status.message
        assert (await caller.done("ConnectToMaster")).role == 1     # LEADER
        assert len((await caller.done("GetTableLocations", table=table)).tablet_locations) == 1
        disk.fail("write", 0, 0)
        await until_result(lambda: caller.call("AlterTable", table=table, new_table_name="u"),
                           lambda response: not response.HasField("error"))
        await finished(caller, table, "Alter")


@in_loop
async def test_bad_directories_ports_and_flags_keep_a_master_from_starting(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master, server = await stage.master(group="m"), await stage.tserver("1")
        caller = stage.caller(master)
        await finished(caller, await caller.create("t", replicas=1))
        await server.stop()
        for flags, kind, words in (({"fs_wal_dir": tmp_path / "m"}, DirectoryLocked, "another server"),
                                   ({"fs_wal_dir": tmp_path / "1"}, InvalidArgument, "belongs to a tablet server"),
                                   ({"rpc_bind_addresses": master.address}, ConnectionLost, "free port"),
                                   ({"default_num_replicas": 2}, InvalidArgument, "even"),
                                   ({"ranger_config_path": "ranger"}, Unsupported, "Ranger")):
            with pytest.raises(kind, match=words):
                await stage.master("n", **flags)
        await master.stop()
        for group in ("n", "mno"):
            with pytest.raises(InvalidArgument, match=f"belongs to the masters {master.address},"):
                await stage.master(group=group)
        segment = next((tmp_path / "m" / "wals").glob("*/wal-*"))
        segment.write_bytes(b"damage" + segment.read_bytes()[6:])
        with pytest.raises(CorruptionError, match=segment.name):
            await stage.master()


@pytest.mark.real_time
def test_the_command_ends_when_the_other_masters_do_not_come(tmp_path: Path) -> None:
    own, other = reserve_address(), reserve_address()
    done = subprocess.run(
        [sys.executable, "-m", "kudu_storage", "master", "run", f"--fs_wal_dir={tmp_path}", "--nowebserver_enabled",
         f"--rpc_bind_addresses={own}", f"--master_addresses={other},{own}", "--raft_get_node_instance_timeout_ms=50"],
        capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode and f"the master at {other} is not available" in done.stderr
    assert "Traceback" not in done.stderr


# -- among themselves --------------------------------------------------------------------------------------------------
@in_loop
async def test_masters_with_different_address_lists_do_not_bootstrap(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master(name, group) for name, group in (("a", "abc"), ("b", "ab"), ("c", "ab"))]
        for master, words in zip(masters, ("the same --master_addresses",) * 2 + ("including this one",), strict=True):
            with pytest.raises(InvalidArgument, match=words):
                await master.ready()
            assert not master.manager.replicas


@in_loop
async def test_one_master_becomes_three_and_the_first_is_removed(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        first = await stage.master("a", **NO_SERVERS)
        await stage.caller(first).create("t")
        await first.stop()
        masters = [await stage.master("a", "a")]
        for group in ("ab", "abc"):
            masters.append(await stage.master(group[-1], group))
            await masters[-1].ready()
            await until(lambda: all(len(master.catalog_manager.tablet.status().committed_config.voters) == len(masters)
                                    for master in masters))
        await masters.pop(0).stop()
        caller = stage.caller(await stage.leading(masters))     # of two, the follower cannot win a pre-election
        assert await caller.names() == ["t"]
        assert [one.HasField("error") for one in (await caller.done("ListMasters")).masters] == [True, False, False]
        await caller.done("RemoveMaster", rpc_addr=host_port(first.address))
        connected = await caller.done("ConnectToMaster")
        assert (len(connected.master_addrs), connected.cluster_id) == (2, first.catalog_manager.cluster_id)


@in_loop
async def test_a_leader_with_a_full_disk_leaves_the_work_to_the_others_and_comes_back(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master(name, "abc", disk=RecordingDisk(), **NO_SERVERS) for name in "abc"]
        await until(lambda: all(master.catalog_manager.cluster_id for master in masters))
        full = await stage.leading(masters)
        full.base.disk.fail("write", 1, errno.ENOSPC, onwards=True)
        await stage.ask_leader(masters, "CreateTable", name="t", schema={"columns": COLUMNS})
        other = await stage.leading([master for master in masters if master is not full])
        assert list(other.leader.catalog.by_name) == [b"t"]
        full.base.disk.fail("write", 0, 0)
        await until(lambda: full.catalog_manager.tablet and
                    full.catalog_manager.tablet.rows.applied_index >= other.catalog_manager.tablet.rows.applied_index)
