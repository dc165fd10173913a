"""Changes of membership that an operator has begun are finished, and running clients follow them."""
from functools import partial
from pathlib import Path

import pytest
from support.servers.master_stage import Stage
from support.waiting import in_loop, until, until_result

from consensus.raft.configuration import Change, ChangeType
from consensus.raft.inputs import ChangeConfig, Quiesce
from kudu_servers.master.rules.entries import copy_of
from kudu_storage.client import aio

pytestmark = pytest.mark.simulated


@in_loop
async def test_a_leader_that_is_marked_for_replacement_is_replaced_without_the_tool(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers = [await stage.tserver(name) for name in "abcd"]
        await stage.caller(master).create("t")
        (tablet,) = master.leader.catalog.by_name[b"t"].tablets

        async def mark_leader():
            source, replica = await until(lambda: next(((server.uuid, replica) for server in servers for replica
                                                        in server.manager.tablets() if replica.is_leader), None))
            changes = (Change(ChangeType.MODIFY, source, replace=True),)
            return source, await replica.member.ask(partial(ChangeConfig, changes, None), 10, until_applied=True)

        # A new leader refuses until it has committed an operation.
        source, _ = await until_result(mark_leader, lambda response: response[1] is None)
        await until(lambda: source.encode() not in tablet.known.members)
        assert len(tablet.known.members) == 3


@in_loop
async def test_a_copy_is_tombstoned_once_the_change_that_was_to_add_it_is_aborted(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        servers = await stage.simulated(4)
        await stage.caller(master).create("t")
        (tablet,) = master.leader.catalog.by_name[b"t"].tablets
        leader, *_ = [servers.pop(uuid) for uuid in tablet.known.members]
        (newcomer,) = servers.values()
        report = await until(lambda: leader.replicas.get(tablet.id))
        await leader.beat()
        state = report.consensus_state
        state.pending_config.CopyFrom(state.committed_config)
        state.pending_config.peers.add(permanent_uuid=newcomer.uuid, member_type="NON_VOTER")
        await newcomer.beat([copy_of(report)])
        await until(lambda: len(leader.orders["GetConsensusState"]) >= 2)
        assert not newcomer.orders["DeleteTablet"]

        state.ClearField("pending_config")
        state.current_term += 1
        await leader.beat()
        (order,) = await until(lambda: newcomer.orders["DeleteTablet"])
        assert order.cas_config_opid_index_less_or_equal == tablet.known.config_index


@in_loop
async def test_a_running_client_finds_a_leader_among_masters_that_were_added(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master("a", "a")]
        async with aio.connect(masters[0].address) as client:
            assert await client.list_tables() == []
            masters.append(await stage.master("b", "ab"))
            await masters[1].ready()
            first = masters[0].catalog_manager.tablet
            await until(lambda: len(first.status().committed_config.voters) == 2)
            first.member.driver.feed(Quiesce(True))
            await until(lambda: masters[1].leader)
            assert await client.list_tables() == []
