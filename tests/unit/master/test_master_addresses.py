"""How the master and tablet servers in this process handle new addresses, and copies of a server's directories."""
import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest
from support.ports import reserve_address
from support.servers.master_calls import SERVICE
from support.servers.master_stage import Stage
from support.waiting import in_loop, until

from consensus.transport.addresses import split_address
from kudu_servers.base.heartbeat_extras import announced_of, cursor_of, put_cursor
from kudu_servers.master.group import host_port
from kudu_servers.master.state import tservers
from kudu_servers.tserver.server import TabletServer
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, RemoteError
from kudu_storage.fs.files import kinds
from kudu_storage.rpc import Proxy

pytestmark = pytest.mark.simulated


async def with_tablet(stage: Stage, master: Any, names: str) -> list[TabletServer]:
    servers = [await stage.tserver(name) for name in names]
    await stage.caller(master).create("t", replicas=len(names))
    await until(lambda: all(any(one.rows.applied_index for one in server.manager.tablets()) for server in servers))
    await until(lambda: not master.leader.catalog.unsettled)
    return servers


async def started(stage: Stage, name: str, **flags: Any) -> TabletServer:
    """At a new address, and without waiting for the master."""
    return await stage._start(TabletServer, name, {"rpc_bind_addresses": reserve_address(), "heartbeat_interval_ms": 50,
                                                   "tserver_master_addrs": stage.address("m"), **flags})


async def beat(caller: Any, uuid: bytes, seqno: int, address: str | None, cursor: bytes = b"") -> Any:
    request = pb.TSHeartbeatRequestPB(
        common={"ts_instance": {"permanent_uuid": uuid, "instance_seqno": seqno}},
        registration=address and {"rpc_addresses": [host_port(address)]},
        replica_management_info={"replacement_scheme": 1})
    put_cursor(request, cursor)
    return (await Proxy(caller.channel, SERVICE).call("TSHeartbeat", request)).message


@in_loop
async def test_a_server_gets_each_address_once_unless_its_cursor_is_of_another_term(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        caller, first, second = stage.caller(master), b"1" * 32, b"2" * 32

        async def announced(cursor: bytes) -> list[bytes]:
            return [one.permanent_uuid for one in announced_of(await beat(caller, first, 1, None, cursor))]

        early = cursor_of(await beat(caller, first, 1, stage.address("1")))
        late = cursor_of(await beat(caller, second, 1, stage.address("2")))
        assert (await announced(early), await announced(late)) == ([second], [])
        await master.stop()
        caller = stage.caller(await stage.master())
        for uuid, name in ((first, "1"), (second, "2")):
            await beat(caller, uuid, 1, stage.address(name))
        assert await announced(late) == [first, second]


@in_loop
async def test_a_stalled_server_keeps_its_uuid_until_it_is_presumed_dead(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(tservers, "_DOUBTFUL_AFTER_S", 0)
    monkeypatch.setattr(tservers, "_PROBE_S", 0.05)
    async with Stage(tmp_path) as stage:
        master, uuid, writers = await stage.master(), b"1" * 32, []
        async with await asyncio.start_server(lambda _, writer: writers.append(writer),
                                              *split_address(stage.address("silent"))):
            await beat(stage.caller(master), uuid, 1, stage.address("silent"))
            with pytest.raises(RemoteError, match="may still be running"):
                await beat(stage.caller(master), uuid, 2, stage.address("new"))
            master.flags.change("tserver_unresponsive_timeout_ms", "1")
            await beat(stage.caller(master), uuid, 2, stage.address("new"))
            for writer in writers:
                writer.close()
        assert master.tservers.by_uuid[uuid].addresses == [split_address(stage.address("new"))]


@in_loop
async def test_a_copy_that_reaches_a_restarted_master_first_is_rejected(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        (original,) = await with_tablet(stage, master, "1")
        await original.stop()
        await master.stop()
        shutil.copytree(tmp_path / "1", tmp_path / "copy")
        await stage.master()
        await stage.tserver("1", tserver_master_addrs="")
        with pytest.raises(InvalidArgument, match=f"is running at {stage.address('1')}"):
            await stage.tserver("copy")
        assert (tmp_path / "copy" / kinds.DUPLICATE_UUID.name).exists()


@in_loop
async def test_a_restarted_master_waits_for_a_server_that_may_be_stalled(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(tservers, "_PROBE_S", 0.05)
    async with Stage(tmp_path) as stage:
        master, writers = await stage.master(), []
        (original,) = await with_tablet(stage, master, "1")
        await master.stop()
        await original.stop()
        master = await stage.master(tserver_unresponsive_timeout_ms=3_600_000)
        async with await asyncio.start_server(lambda _, writer: writers.append(writer),
                                              *split_address(stage.address("1"))):
            with pytest.raises(RemoteError, match="may still be running there"):
                await beat(stage.caller(master), original.uuid.encode(), 2, stage.address("new"))
            master.flags.change("tserver_unresponsive_timeout_ms", "1")
            assert (await beat(stage.caller(master), original.uuid.encode(), 2, None)).leader_master
            for writer in writers:
                writer.close()


@in_loop
async def test_two_processes_that_the_catalog_both_has_do_not_reject_each_other(tmp_path: Path,
                                                                                monkeypatch: Any) -> None:
    async def rival(*_: Any) -> tservers.Occupant:
        return tservers.Occupant.RIVAL

    async with Stage(tmp_path) as stage:
        master, uuid = await stage.master(), b"1" * 32
        monkeypatch.setattr(master.tservers, "occupant_of", rival)
        master.leader.catalog.by_address[uuid] = {split_address(stage.address(name)): set() for name in "ab"}
        assert "is running at" in (await beat(stage.caller(master), uuid, 1, stage.address("a"))).error.status.message
        assert not (await beat(stage.caller(master), uuid, 2, stage.address("b"))).HasField("error")


@in_loop
async def test_a_copy_that_advertises_the_address_of_the_original_is_rejected(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        original = await stage.tserver("1")
        shutil.copytree(tmp_path / "1", tmp_path / "copy")
        registered = master.tservers.by_uuid[original.uuid.encode()]
        with pytest.raises(InvalidArgument, match="a copy of another server's"):
            await stage.tserver("copy", rpc_advertised_addresses=original.address)
        assert [one.instance for one in master.tservers.by_uuid.values()] == [registered.instance]


@in_loop
async def test_a_moved_server_starts_no_election_until_the_master_accepts_it(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        server, *_ = await with_tablet(stage, master, "123")
        await master.stop()
        await server.stop()
        server = await started(stage, "1")
        (tablet,) = await until(server.manager.tablets)
        await server.manager.settled()
        assert tablet.status().quiescing
        await stage.master()
        await until(lambda: not tablet.status().quiescing)


@in_loop
async def test_a_moved_leader_serves_the_tablet_copy_that_its_config_change_needs(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers = await with_tablet(stage, master, "123")
        (tablet_id,) = servers[0].manager.replicas
        for server in servers:
            await server.stop()
        emptied = await stage.tserver("2")
        await emptied.manager.delete(tablet_id, "TABLET_DATA_TOMBSTONED")
        moved = await started(stage, "1")
        await until(lambda: list(master.leader.catalog.by_address[moved.uuid.encode()]) == [
            split_address(moved.address)])
        assert emptied.manager.tablets()
