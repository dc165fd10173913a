"""A healthy majority serves, and only one: with removed members, a stalled state machine, or a busy program."""
import asyncio
import json
import shutil
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.replicas.replica_group import TIMING, Group, Register
from support.waiting import in_loop, until

import consensus
from consensus import NotLeader, Timeout
from consensus.replica import stalls
from consensus.transport.addresses import split_address
from kudu_storage.errors import CorruptionError

pytestmark = pytest.mark.simulated
SEVERAL_ELECTIONS_S = 10 * TIMING.election_timeout_us / 1e6


async def leader_named(group, name):
    while (leader := await group.leader()).name != name:
        await leader.transfer_leadership(name)
    return leader


async def force_out_all_but_a(group):
    survivor = await leader_named(group, "a")
    await survivor.propose(b"before")
    await group.level()
    await asyncio.gather(group.stop("b"), group.stop("c"))
    await survivor.unsafe_change_config(["a"])
    await (await group.leader()).propose(b"after")
    return survivor


async def refuses_writes(group, names):
    async with consensus.connect({name: group.peers[name] for name in names}) as client:
        with pytest.raises(Timeout):
            await client.apropose(b"lost", timeout=SEVERAL_ELECTIONS_S)
    return not any("lost" in group.values(name) for name in names)


def is_stored(group, name):
    return (group.folder / name / "removal" / group.replicas[name].tablet_id).exists()


@in_loop
async def test_removed_members_elect_no_leader_even_after_a_restart_without_the_survivor(tmp_path, caplog):
    async with Group(tmp_path, wire=True) as group:
        await force_out_all_but_a(group)
        await asyncio.gather(group.start("b"), group.start("c"))
        await until(lambda: is_stored(group, "b") and is_stored(group, "c"))
        await asyncio.gather(*map(group.stop, "abc"))
        caplog.clear()
        await asyncio.gather(group.start("b"), group.start("c"))
        assert caplog.text.count("was removed from its group") == 2
        assert await refuses_writes(group, "bc")
        assert all(replica.status().is_removed for replica in group.replicas.values())


@in_loop
async def test_one_member_that_knows_of_the_removal_neither_elects_nor_follows_the_other(tmp_path):
    async with Group(tmp_path, wire=True) as group:
        await force_out_all_but_a(group)
        await group.start("b")
        await until(lambda: is_stored(group, "b"))
        await group.stop("a")
        await group.start("c")
        assert await refuses_writes(group, "bc")


@in_loop
async def test_a_silent_peer_does_not_delay_the_news_of_a_removal(tmp_path):
    async with Group(tmp_path, wire=True) as group:
        await force_out_all_but_a(group)
        with socket.create_server(split_address(group.peers["c"])):
            returned = await group.start("b")
            await until(lambda: returned.status().is_removed, deadline_s=TIMING.election_timeout_us / 2e6)


@in_loop
async def test_a_leader_of_removed_members_resigns_once_it_reaches_the_survivor(tmp_path):
    async with Group(tmp_path, wire=True) as group:
        await force_out_all_but_a(group)
        await group.stop("a")
        await asyncio.gather(group.start("b"), group.start("c"))
        unaware = await group.leader()
        await group.start("a")
        await until(lambda: all(group.replicas[name].status().is_removed for name in "bc"))
        with pytest.raises(NotLeader):
            await unaware.propose(b"lost")
        await (await group.leader()).propose(b"last")
        assert group.values("a") == ["before", "after", "last"]


@in_loop
async def test_removed_members_can_be_added_again_and_lead(tmp_path):
    async with Group(tmp_path, wire=True) as group:
        survivor = await force_out_all_but_a(group)
        await asyncio.gather(group.start("b"), group.start("c"))
        await until(lambda: is_stored(group, "b") and is_stored(group, "c"))
        await survivor.change_config(add={"b": group.peers["b"]})
        await until(lambda: "b" in survivor.status().config.voters)
        leader = await leader_named(group, "b")
        await leader.change_config(add={"c": group.peers["c"]})
        await group.level()
        assert group.values("c") == ["before", "after"]
        await until(lambda: not is_stored(group, "b") and not is_stored(group, "c"))


@in_loop
async def test_a_removed_member_can_be_forced_to_lead_if_the_survivor_is_lost_too(tmp_path):
    async with Group(tmp_path, wire=True) as group:
        await force_out_all_but_a(group)
        last = await group.start("b")
        await until(lambda: is_stored(group, "b"))
        await group.stop("a")
        await last.unsafe_change_config(["b"])
        assert await (await group.leader()).propose(b"again") == 2
        assert not last.status().is_removed


@in_loop
async def test_a_directory_of_an_earlier_group_removes_no_member_of_a_new_one(tmp_path):
    async with Group(tmp_path, wire=True) as group:
        await force_out_all_but_a(group)
        await group.stop("a")
        (tmp_path / "a").rename(tmp_path / "old")
        for name in "bc":
            shutil.rmtree(tmp_path / name)
        await asyncio.gather(*map(group.start, "abc"))
        leader = await leader_named(group, "b")
        await group.level()
        await group.stop("a")
        shutil.rmtree(tmp_path / "a")
        (tmp_path / "old").rename(tmp_path / "a")
        await group.start("a")
        await leader.propose(b"new")
        await asyncio.sleep(SEVERAL_ELECTIONS_S)
        assert leader.is_leader and not leader.status().is_removed


@pytest.mark.parametrize("text", ["", "[]", json.dumps({"config_index": "x", "own_index": 1, "peers": []})])
@in_loop
async def test_a_corrupt_record_of_a_removal_is_named(tmp_path, text):
    replica = Group(tmp_path, "a").make("a", repair=False)
    (tmp_path / "a/removal").mkdir(parents=True)
    (tmp_path / "a/removal" / replica.tablet_id).write_text(text)
    with pytest.raises(CorruptionError, match="record of this replica's removal"):
        await replica.start()


class Stalling(Register):
    def __init__(self):
        super().__init__()
        self.runs = asyncio.Event()
        self.runs.set()

    async def apply(self, op):
        await self.runs.wait()
        return super().apply(op)


class StallingGroup(Group):
    def make(self, name, **options):
        return super().make(name, sm=Stalling(), **options)


@in_loop
async def test_a_stalled_leader_hands_over_and_recovers_by_itself(tmp_path, caplog):
    async with StallingGroup(tmp_path, wire=True) as group, consensus.connect(group.peers) as client:
        stalled = await group.leader()
        stalled.machine.runs.clear()
        assert await client.apropose(b"x", timeout=40) == 1
        assert not stalled.is_leader and stalled.status().stalled_s >= 10
        assert "has not applied operation" in caplog.text
        stalled.machine.runs.set()
        await until(lambda: not stalled.status().stalled_s)
        assert await leader_named(group, stalled.name) is stalled
        assert group.values(stalled.name) == ["x"]


@in_loop
async def test_an_operation_that_is_slow_on_every_member_keeps_the_leader(tmp_path):
    async with StallingGroup(tmp_path) as group:
        leader = await group.leader()
        term = leader.status().term
        for replica in group.replicas.values():
            replica.machine.runs.clear()
        proposing = asyncio.ensure_future(leader.propose(b"x", timeout=None))
        await until(lambda: leader.status().stalled_s >= 18 * stalls.CHECK_S)
        for replica in group.replicas.values():
            replica.machine.runs.set()
        assert await proposing == 1 and leader.status().term == term


@in_loop
async def test_a_group_needs_no_thread_of_the_programs_executor(tmp_path):
    loop, job_ends = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    loop.run_in_executor(None, job_ends.wait)
    try:
        async with asyncio.timeout(30), Group(tmp_path, wire=True) as group:
            leader = await group.leader()
            await leader.propose(b"x")
            await leader.snapshot()
            await group.stop(leader.name)
            assert await (await group.leader()).propose(b"y") == 2
    finally:
        job_ends.set()
    await until(lambda: not [thread for thread in threading.enumerate() if thread.name.startswith("raft")])
