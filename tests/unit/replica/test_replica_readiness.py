"""`/status`, `ready()` and a client's `status()` agree on whether a member is ready, and on who is a member."""
import asyncio
import json
import re
import shutil
import subprocess

import pytest
from support.replicas.disk_machines import OnTablet
from support.replicas.operated_group import InMemory, Operated, healthy
from support.replicas.replica_group import TIMING, Group
from support.replicas.replica_process import free_addresses
from support.waiting import in_loop, until

import consensus
from consensus.raft import Change
from consensus.raft.configuration import ChangeType, MemberType
from kudu_storage.errors import BadChecksum, CorruptionError, RequestDenied, Timeout
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import replace_record

pytestmark = pytest.mark.simulated
ELECTIONS_S = 4 * TIMING.election_timeout_us / 1e6


class Slow(InMemory):
    """It applies an operation, and loads a snapshot, only while `may_work` is set."""

    def __init__(self, path):
        super().__init__(path)
        self.may_work = asyncio.Event()

    async def apply(self, op):
        await self.may_work.wait()
        return super().apply(op)

    async def restore(self, data):
        await self.may_work.wait()
        super().restore(data)


async def verdicts(replica, client):
    """Return whether `/status`, `ready()` and the client find the replica ready."""
    async def send(message):
        sent.append(message)

    sent = []
    await consensus.asgi_app(replica)({"type": "http", "path": "/status"}, None, send)
    assert (sent[0]["status"] == 200) == (json.loads(sent[1]["body"])["why_not_ready"] is None)
    waited, = await asyncio.gather(replica.ready(0.5), return_exceptions=True)
    assert waited is None or isinstance(waited, Timeout | CorruptionError)
    listed = [one for one in (await client.astatus(0.5)).members if one.name == replica.name]
    return sent[0]["status"] == 200, waited is None, bool(listed) and listed[0].problem is None


@pytest.mark.parametrize("loses", ["nothing", "its directory"])
@in_loop
async def test_a_member_that_returns_is_ready_only_once_it_has_caught_up(tmp_path, loses):
    async with Operated(tmp_path) as group, group.client() as client:
        await client.atransfer("a")
        await healthy(client)
        await group.stop("b")
        await client.apropose(b"missed")
        if loses != "nothing":
            shutil.rmtree(tmp_path / "b")
        b = await group.start("b", sm=Slow(None))
        await b.wait_for_leader()
        assert await verdicts(b, client) == (False, False, False)
        b.machine.may_work.set()
        await until(lambda: not b.status().why_not_ready)
        assert b.machine.values == ["missed"] and "b" in group.replicas["a"].status().config.voters
        assert await verdicts(b, client) == (True, True, True)


@in_loop
async def test_a_member_is_not_ready_after_a_partition_until_it_has_what_it_missed(tmp_path):
    async with Group(tmp_path) as group:
        await (await group.leader()).transfer_leadership("a")
        await group.stop("b")
        b = await group.start("b", sm=Slow(None))
        await b.ready()
        group.network.isolate("b")
        await (await group.leader()).propose(b"missed")
        await asyncio.sleep(ELECTIONS_S)
        group.network.heal()
        await b.wait_for_leader()
        assert "has not applied" in b.status().why_not_ready
        b.machine.may_work.set()
        await until(lambda: not b.status().why_not_ready)


@pytest.mark.parametrize("is_learner", [False, True])
@in_loop
async def test_a_learner_is_ready_unless_it_still_awaits_its_promotion(tmp_path, is_learner):
    async with Operated(tmp_path) as group, group.client() as client:
        (await group.leader())._core.may_promote = lambda name: False
        new = await group.start("d", join=True, peers={**group.peers, **(address := free_addresses("d"))})
        await client.aadd("d", address["d"], learner=is_learner)
        await until(lambda: new.status().config.peer("d") and new.status().applied_index)
        await asyncio.sleep(ELECTIONS_S)
        assert await verdicts(new, client) == (is_learner,) * 3


@pytest.mark.parametrize("call", ["apropose", "aquery", "asnapshot"])
@in_loop
async def test_a_sole_member_with_a_corrupt_tablet_is_not_ready_until_its_state_is_loaded_again(tmp_path, call):
    class Reading(OnTablet):
        is_reading = False

        def apply(self, op):
            self.query(b"")
            return super().apply(op)

        def query(self, payload):
            return len(self.payloads()) if self.is_reading else 0

    async with Operated(tmp_path, "a", Reading) as group, group.client() as client:
        await client.apropose(b"a payload that is easy to find")
        (replica := group.replicas["a"]).machine.tablet.flush()
        assert await verdicts(replica, client) == (True, True, True)
        for path in (tmp_path / "a.db").glob("data/*.data"):
            path.write_bytes(path.read_bytes().replace(b"easy to find", b"hard to find"))
        replica.machine.is_reading = True
        with pytest.raises(CorruptionError):
            await getattr(client, call)(*[b"rejected"] * (call != "asnapshot"))
        assert await verdicts(replica, client) == (False, False, False)
        ended = await group.command("status")
        assert ended.returncode == 1
        await group.stop("a")
        subprocess.run(re.search("`(.*)`", ended.stdout)[1], shell=True, check=True)
        replica.machine.close()
        shutil.rmtree(tmp_path / "a.db")
        await (replica := await group.start("a")).ready()
        assert replica.machine.payloads() == [b"a payload that is easy to find", *[b"rejected"] * (call == "apropose")]
    replica.machine.close()


@in_loop
async def test_corruption_that_an_operation_causes_on_all_members_makes_none_unready(tmp_path):
    class Parsing(InMemory):
        def apply(self, op):
            raise BadChecksum("the payload is corrupt")

        query = apply

    async with Operated(tmp_path, kind=Parsing) as group, group.client() as client:
        for call in client.apropose, client.aquery:
            with pytest.raises(BadChecksum):
                await call(b"x")
        await healthy(client)


@in_loop
async def test_a_promotion_waits_through_temporary_refusals(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        peers = {**group.peers, **free_addresses("d")}
        await client.aadd("d", peers["d"], learner=True)
        for name, is_temporary in ("d", True), ("e", False):
            with pytest.raises(RequestDenied) as denied:
                await (await group.leader()).change_config(changes=[Change(ChangeType.MODIFY, name, MemberType.VOTER)])
            assert denied.value.is_temporary == is_temporary
        with pytest.raises(Timeout, match="until it has responded"):
            await client.apromote("d", 10)
        promoting = asyncio.create_task(client.apromote("d", 60))
        await asyncio.sleep(ELECTIONS_S)
        await group.start("d", join=True, peers=peers)
        await promoting
        assert "d" in (await group.leader()).status().config.voters


@pytest.mark.parametrize("wire", [False, True])
@in_loop
async def test_initial_members_that_start_with_join_become_voters(tmp_path, wire):
    group = Group(tmp_path, wire=wire)
    await asyncio.gather(*[(await group.start(name, join=name != "a")).ready(30) for name in "abc"])
    await group.__aexit__()
    # Release 0.6.0 took the initial config, which lacks the member, for its removal.
    (path := tmp_path / "b" / "removal").mkdir()
    replace_record(kinds.REMOVAL, str(path / group.make("b").tablet_id),
                   {"config_index": -1, "own_index": -1, "peers": []}, None)
    await asyncio.gather(*[(await group.start(name, join=True)).ready(30) for name in "bc"])
    assert await (await group.leader()).propose(b"without a") == 1
    await group.__aexit__()


@in_loop
async def test_a_new_member_is_not_removed_by_a_config_from_before_its_addition(tmp_path, monkeypatch):
    def until_its_addition(replica, sender, message, call):
        if replica.name != "d" or not replica._core.terms.last_index:
            received(replica, sender, message, call)

    received = consensus.RaftReplica._received
    monkeypatch.setattr(consensus.RaftReplica, "_received", until_its_addition)
    async with Group(tmp_path, wire=True) as group:
        leader, peers = await group.leader(), {**group.peers, **free_addresses("de")}
        await leader.change_config(add={"e": peers["e"]}, learner=True)
        await group.level()
        await group.stop(lagging := next(name for name in "abc" if name != leader.name))
        await leader.propose(b"x" * 3_000_000)
        await leader.change_config(add={"d": peers["d"]})
        new = await group.start("d", join=True, peers=peers)
        await until(lambda: new.status().last.index)
        await asyncio.gather(*[group.stop(name) for name in "abc" if name != lagging])
        await group.start(lagging)
        await asyncio.sleep(ELECTIONS_S)
        assert new.status().lacks_acknowledged and not new.status().is_removed
