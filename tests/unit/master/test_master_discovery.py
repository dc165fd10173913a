"""Tablet servers follow the masters' Raft configuration, whatever their flag says."""
import asyncio
import shutil
from pathlib import Path

import pytest
from support.servers.master_stage import Stage
from support.waiting import in_loop, until, until_result

from kudu_servers.master import Master, service
from kudu_servers.master.group import host_port
from kudu_servers.tserver.server import TabletServer

pytestmark = pytest.mark.simulated


@pytest.fixture(params=["ours", "Kudu's"])
def protocol(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "Kudu's":
        monkeypatch.setattr(service, "put_master_list", lambda *_: None)
        monkeypatch.setattr("kudu_servers.tserver.heartbeats._LIST_EVERY_S", 0.5)


def asked_by(server: TabletServer) -> list[str]:
    return sorted(heartbeater.address for heartbeater in server._masters.heartbeaters)


def addresses(masters: list[Master]) -> list[str]:
    return sorted(master.address for master in masters)


@in_loop
async def test_a_tablet_server_follows_masters_that_are_added_and_removed(tmp_path: Path, protocol: None) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master("m", "m")]
        server = await stage.tserver("t")
        for group in ("mn", "mno"):
            masters.append(await stage.master(group[-1], group))
            await until(lambda: all(master.tservers.by_uuid for master in masters))
        await until(lambda: all(len(one.catalog_manager.tablet.status().committed_config.voters) == 3
                                for one in masters))
        first = masters.pop(0)
        await first.stop()
        caller = stage.caller(await stage.leading(masters))
        await until_result(lambda: caller.call("RemoveMaster", rpc_addr=host_port(first.address)),
                           lambda response: not response.HasField("error"))
        await until(lambda: asked_by(server) == addresses(masters))
        assert server.why_not_ready() is None

        for master in masters:
            await master.stop()
        await until(lambda: first.address in asked_by(server))


@in_loop
async def test_a_follower_under_another_name_leads_to_all_masters_once(tmp_path: Path, protocol: None) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master(name, "abc") for name in "abc"]
        leader = await stage.leading(masters)
        follower = next(master for master in masters if master is not leader)
        alias = follower.address.replace("127.0.0.1", "localhost")
        server = await stage.tserver("t", tserver_master_addrs=alias)
        await asyncio.sleep(2)
        assert asked_by(server) == sorted([alias, *(one.address for one in masters if one is not follower)])


@in_loop
async def test_a_master_that_has_founded_another_cluster_takes_no_tablet_server_away(tmp_path: Path,
                                                                                     protocol: None) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master(name, "mno") for name in "mno"]
        server = await stage.tserver("t")
        await until(lambda: all(one.masters.cluster_id for one in server._masters.heartbeaters)
                    and asked_by(server) == addresses(masters))
        await masters[0].stop()
        shutil.rmtree(tmp_path / "m")
        stray = await stage.master("m", "m")
        await until(lambda: stray.tservers.by_uuid)
        await asyncio.sleep(2)
        assert asked_by(server) == addresses(masters)
        assert all(one.responds for one in server._masters.heartbeaters)
