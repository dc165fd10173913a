"""What a master tells clients while a tablet replaces a leader that was killed."""
import asyncio

import pytest
from support.servers.master_stage import Stage
from support.waiting import in_loop, until

from kudu_servers.master import service
from kudu_servers.master.state import tservers

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize("is_replaced", [True, False])
@in_loop
async def test_locations_wait_a_moment_for_the_next_leader(tmp_path, monkeypatch, is_replaced):
    monkeypatch.setattr(tservers, "_JUST_LOST_S", 3600)
    monkeypatch.setattr(service, "_HOLD_S", 3600 if is_replaced else 0.01)
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers, caller = await stage.simulated(3), stage.caller(master)
        table = await caller.create("t")
        await until(lambda: all(server.replicas for server in servers.values()))
        for server in servers.values():
            await server.beat()
        [report] = server.replicas.values()
        killed, successor, _ = (servers[peer.permanent_uuid] for peer in report.consensus_state.committed_config.peers)
        await killed.master.channel.close()
        await until(lambda: master.leader.tservers.by_uuid[killed.uuid].was_just_lost)

        lookups = asyncio.gather(caller.done("GetTableLocations", table=table),
                                 caller.done("GetTabletLocations", tablet_ids=[report.tablet_id]))
        if is_replaced:
            for _ in range(2):      # the second RPC follows the lookups on their connection
                await caller.names()
            report.consensus_state.current_term, report.consensus_state.leader_uuid = 2, successor.uuid
            await successor.beat([report])
        for response in await lookups:
            [located] = response.tablet_locations
            leaders = [one.ts_info.permanent_uuid for one in located.DEPRECATED_replicas if one.role == 1]
            assert leaders == [(successor if is_replaced else killed).uuid]
