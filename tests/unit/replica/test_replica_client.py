"""consensus.connect() applies each request once through failovers, and any member serves linearizable reads."""
import asyncio
import random
import subprocess
import sys
import threading

import pytest
from support.effort import tries
from support.replicas.replica_group import Group, Register
from support.replicas.replica_process import free_addresses
from support.waiting import in_loop, until, until_result

import consensus
from consensus import NotLeader, ReplicaClosed, ResultUnavailable, Timeout
from consensus.replica._native import Limits, RequestTable
from consensus.replica.client_service import ClientService
from consensus.transport.client_wire import REQUEST_HEADER, REQUEST_PREFIX, methods_of
from kudu_storage.errors import InvalidArgument, NotFound, RequestRefused, Unsupported, WrongType
from kudu_storage.rpc import Channel

simulated = pytest.mark.simulated


class Taken(Exception):
    def __init__(self, owner):
        super().__init__(f"taken by {owner}")
        self.owner = owner


class Queried(Register):
    def apply(self, op):
        if op.payload == b"taken":
            raise Taken("bo")
        count = super().apply(op)
        return {"object": object(), "plain": {"n": (count, b"\0")}, "bytes": b"\xff"}.get(self.values[-1], count)

    def query(self, payload):
        return self.values[int(payload)] if payload else len(self.values)


class InTwoSteps(Queried):
    is_between = False

    async def apply(self, op):
        self.is_between = True
        await asyncio.sleep(0.001)
        self.is_between = False
        return super().apply(op)

    def query(self, payload):
        assert not self.is_between
        return super().query(payload)


class Served(Group):
    def __init__(self, directory, names="abc", machine=Queried, **options):
        super().__init__(directory, names, wire=True, **options)
        self.machine = machine

    def make(self, name, **options):
        return super().make(name, **{"sm": self.machine(), **options})


@simulated
@pytest.mark.parametrize("machine", [Queried, InTwoSteps])
@in_loop
async def test_a_client_gets_the_results_and_the_errors_of_a_local_call(tmp_path, machine):
    async with Served(tmp_path, machine=machine) as group, consensus.connect(group.peers) as client:
        assert await client.apropose(b"plain") == {"n": (1, b"\0")}
        assert await client.apropose(bytearray(b"bytes")) == b"\xff"
        with pytest.raises(Taken, match="taken by bo") as caught:
            await client.apropose(b"taken")
        assert caught.value.owner == "bo"
        with pytest.raises(ValueError, match=r"^no$"):
            await client.apropose(b"!no")
        with pytest.raises(ResultUnavailable, match="has run"):
            await client.apropose(b"object")
        assert await (await group.leader()).propose(b"local") == 4
        assert [await client.aquery(member=name) for name in group.names] == [4, 4, 4]
        with pytest.raises(IndexError):
            await client.aquery(b"9")
        await group.level()
        assert all(group.values(name) == ["plain", "bytes", "object", "local"] for name in group.names)
    with pytest.raises(ReplicaClosed):
        await client.apropose(b"x")


@simulated
@pytest.mark.parametrize("seed", range(tries(8)))
@in_loop
async def test_each_request_is_applied_once_through_failovers_snapshots_and_restarts(tmp_path, seed):
    luck, results, is_calm = random.Random(seed), {}, False

    async def write(client, name):
        for number in range(10**6):
            if is_calm:
                return
            value = f"{name}{number}"
            results[value] = count = await client.apropose(value.encode(), timeout=None)
            assert await client.aquery(timeout=None, member=luck.choice("abc")) >= count
            await asyncio.sleep(luck.random() / 50)

    machine = (Queried, InTwoSteps)[seed % 2]
    async with Served(tmp_path, machine=machine, snapshot_every="4KiB", segment_size="16KiB") as group, \
            consensus.connect(group.peers) as one, consensus.connect(group.peers) as other:
        writers = [asyncio.create_task(write(client, name)) for name, client in zip("pqrstu", [one, other] * 3,
                                                                                    strict=True)]
        for _ in range(6):
            leader = await group.leader()
            await asyncio.sleep(luck.random() / 4)
            # The leader has appended requests, and has not responded to them.
            await until(lambda leader=leader: leader.status().last.index > leader.status().applied_index
                        or not leader.is_leader)
            names = group.names if luck.random() < 0.3 else [leader.name]
            await asyncio.gather(*map(group.stop, names))
            await asyncio.sleep(luck.random())
            await asyncio.gather(*map(group.start, names))
        is_calm = True
        await asyncio.gather(*writers)
        await group.leader()
        await group.level()
        for name in group.names:
            assert group.values(name) == sorted(results, key=results.get)
            assert group.replicas[name].status().snapshot_index
        assert sorted(results.values()) == list(range(1, len(results) + 1))


@simulated
@in_loop
async def test_a_retry_gets_its_first_result_after_a_snapshot_and_a_restart(tmp_path):
    async def send(message):
        replica = await group.leader()
        channel = Channel("127.0.0.1", int(group.peers["a"].split(":")[1]))
        try:
            return bytes((await channel.call(methods_of(replica.tablet_id).propose, message)).message[8:])
        finally:
            await channel.close()

    request = REQUEST_HEADER.pack(REQUEST_PREFIX, bytes(16), 0, 0, 0) + b"once"
    async with Served(tmp_path, "a") as group:
        assert await send(request) == b"v1"
        await group.replicas["a"].propose(b"other")
        await group.replicas["a"].snapshot()
        await group.stop("a")
        await group.start("a")
        assert await send(request) == b"v1" and group.values("a") == ["once", "other"]
        with pytest.raises(RequestRefused, match="no request id"):
            await send(b"bare")
        with pytest.raises(InvalidArgument, match="mark the request of a client"):
            await group.replicas["a"].propose(request)
        async with consensus.connect(group.peers) as client:
            with pytest.raises(UnicodeDecodeError):     # The state machine gets these bytes as they are.
                await client.apropose(request)


@simulated
@in_loop
async def test_a_query_does_not_see_an_operation_that_is_partly_applied(tmp_path):
    async with Served(tmp_path, machine=InTwoSteps) as group:
        leader = await group.leader()
        await leader.propose(b"first")
        for _ in range(5):
            count, seen = await asyncio.gather(leader.propose(b"x"), leader.query(b""))
            assert seen in (count - 1, count)


@simulated
@in_loop
async def test_clients_that_the_group_has_forgotten_go_on(tmp_path, monkeypatch):
    monkeypatch.setattr("consensus.replica.replica.RequestTable",
                        lambda: RequestTable(Limits(2, 100), 1000))
    async with Served(tmp_path, "a") as group:
        clients = [consensus.connect(group.peers) for _ in range(5)]
        assert [await client.apropose(b"x") for client in clients * 3] == list(range(1, 16))
        assert len(group.replicas["a"]._requests) == 2
        await asyncio.gather(*[client.aclose() for client in clients])


@simulated
@in_loop
async def test_a_timeout_says_whether_the_request_may_be_applied_and_why(tmp_path):
    async with Served(tmp_path) as group, consensus.connect(group.peers) as client:
        await client.apropose(b"one")
        leader = await group.leader()
        await asyncio.gather(*[group.stop(name) for name in group.names if name != leader.name])
        with pytest.raises(Timeout) as caught:
            await client.apropose(b"two", timeout=0.3)
        assert caught.value.maybe_applied
        with pytest.raises(Timeout) as caught:
            await client.aquery(timeout=0.3)
        assert not caught.value.maybe_applied
        await group.stop(leader.name)
        await asyncio.sleep(0.1)
        with pytest.raises(Timeout, match=r"within 0.5 s; the last error, from 127.*refused") as caught:
            await client.apropose(b"three", timeout=0.5)
        assert not caught.value.maybe_applied


@simulated
@in_loop
async def test_a_client_finds_a_leader_that_its_list_lacks_and_refuses_wrong_arguments(tmp_path):
    async with Served(tmp_path, machine=Register) as group:
        leader = await group.leader()
        follower = next(name for name in group.names if name != leader.name)
        async with consensus.connect({follower: group.peers[follower]}) as client:
            assert await client.apropose(b"x") == 1
            with pytest.raises(Unsupported, match="does not support queries"):
                await client.aquery()
            with pytest.raises(WrongType):
                await client.apropose("text")
            with pytest.raises(InvalidArgument, match="the limit is"):
                await client.apropose(bytes(16 << 20))
            with pytest.raises(InvalidArgument, match="no member named"):
                await client.aquery(member="z")
        async with consensus.connect(group.peers, group="other") as client:
            with pytest.raises(NotFound, match="serves the group 'other'"):
                await client.apropose(b"x")
    for peers in {}, ["127.0.0.1:1"], {"a": "no port"}:
        with pytest.raises(InvalidArgument):
            consensus.connect(peers)


@simulated
@in_loop
async def test_threads_and_event_loops_share_a_client(tmp_path):
    def work():
        results.append(client.propose(b"blocking"))
        results.append(asyncio.run(client.apropose(b"own loop")))
        acknowledged = max(results)     # Other threads go on writing during the query.
        assert client.query() >= acknowledged

    async with Served(tmp_path) as group:
        with consensus.connect(group.peers) as client:
            results = []
            await asyncio.gather(*[asyncio.to_thread(work) for _ in range(4)])
            assert sorted(results) == list(range(1, 9))
    assert sum(thread.name == "consensus client" for thread in threading.enumerate()) == 1


@simulated
@pytest.mark.parametrize("wire", [False, True])
@in_loop
async def test_a_replica_is_ready_once_it_has_what_was_acknowledged(tmp_path, wire):
    async with Group(tmp_path, wire=wire) as group:
        leader = await group.leader()
        name = next(name for name in group.names if name != leader.name)
        await group.stop(name)
        await leader.propose_many([b"x"] * 50)
        follower = await group.start(name, sm=Queried())
        await follower.ready()
        assert len(group.values(name)) == 50
        with pytest.raises(NotLeader):
            await follower.read_barrier()
        await leader.propose(b"y")
        assert await follower.query() == await asyncio.to_thread(follower.threadsafe.query) == 51
        await asyncio.gather(*[group.stop(other) for other in group.names if other != name])
        await until(lambda: follower.leader is None)
        with pytest.raises(Timeout, match="did not catch up with a leader within 1 s"):
            await follower.ready(1)
        waiting = asyncio.create_task(follower.ready())
        await asyncio.sleep(0)
    with pytest.raises(ReplicaClosed):
        await waiting


@simulated
@in_loop
async def test_a_block_of_leadership_runs_on_the_leader_and_ends_with_its_term(tmp_path):
    async def lead(replica):
        while True:
            with pytest.raises(NotLeader):
                async with replica.leadership() as term:
                    terms[term] = replica.name
                    await asyncio.Event().wait()
            assert not asyncio.current_task().cancelling()
            ended.append(term)

    async with Group(tmp_path) as group:
        terms, ended, first = {}, [], await group.leader()
        tasks = {name: asyncio.create_task(lead(replica)) for name, replica in group.replicas.items()}
        await until(lambda: terms)
        second = (await first.transfer_leadership()).leader
        await until(lambda: len(terms) == 2 and ended)
        assert list(terms.values()) == [first.name, second] and ended == [min(terms)]
        async with group.replicas[second].leadership() as term:
            assert term == max(terms)
        tasks[first.name].cancel()
        with pytest.raises(asyncio.CancelledError):
            await tasks.pop(first.name)
    for task in tasks.values():
        with pytest.raises(ReplicaClosed):
            await task


FORKS = """
import asyncio, os, sys, threading
import consensus

class Counter(consensus.StateMachine):
    count = 0

    def apply(self, op):
        self.count += 1
        return self.count

async def serve():
    async with consensus.RaftReplica(sys.argv[1], me="a", peers=peers, sm=Counter()):
        await asyncio.Event().wait()

peers = {"a": sys.argv[2]}
threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
client = consensus.connect(peers)
client.propose(b"", timeout=60)
for _ in range(2):
    if os.fork() == 0:
        os.write(1, b"%d " % client.propose(b"", timeout=60))
        os._exit(0)
    os.wait()
print(client.propose(b"", timeout=60))
"""
GREENLETS = """
from gevent import monkey
monkey.patch_all()
import gevent, sys
import consensus

client = consensus.connect({"a": sys.argv[1]})
print(sorted(job.get() for job in [gevent.spawn(client.propose, b"x", 60) for _ in range(4)]))
"""


@pytest.mark.real_time
def test_the_requests_of_forked_children_do_not_pass_for_retries(tmp_path):
    done = subprocess.run([sys.executable, "-c", FORKS, tmp_path, free_addresses("a")["a"]], capture_output=True,
                          text=True, timeout=120)
    assert done.stdout == "2 3 4\n", done.stderr


@pytest.mark.real_time
@in_loop
async def test_greenlets_share_a_client(tmp_path):
    pytest.importorskip("gevent")
    async with Served(tmp_path, "a") as group:
        done = await asyncio.to_thread(subprocess.run, [sys.executable, "-c", GREENLETS, group.peers["a"]],
                                       capture_output=True, text=True, timeout=120)
    assert (done.stdout, done.stderr) == ("[1, 2, 3, 4]\n", "")


class Reporting(Register):
    """Its query takes five seconds."""

    query_count = 0

    async def query(self, payload):
        self.query_count += 1
        await asyncio.sleep(5)
        return "totals"


@simulated
@pytest.mark.parametrize("on_leader", [True, False])
@in_loop
async def test_a_slow_query_runs_once(tmp_path, on_leader):
    async with Served(tmp_path, machine=Reporting) as group, consensus.connect(group.peers) as client:
        await client.apropose(b"x")
        member = next(name for name, replica in group.replicas.items() if replica.is_leader == on_leader)
        assert await client.aquery(member=member) == "totals"
        assert sum(replica.machine.query_count for replica in group.replicas.values()) == 1


@simulated
@in_loop
async def test_the_result_of_a_query_counts_although_its_member_has_seemed_dead(tmp_path, monkeypatch):
    async def never_respond(*_):
        await asyncio.Future()

    monkeypatch.setattr(ClientService, "_read_index", never_respond)
    async with Served(tmp_path, "a", machine=Reporting) as group, consensus.connect(group.peers) as client:
        assert await client.aquery(timeout=6) == "totals"
        assert group.replicas["a"].machine.query_count == 1


@simulated
@pytest.mark.parametrize("now_there", ["nothing", "a follower"])
@in_loop
async def test_a_client_follows_the_members_hint_to_a_leader_that_has_moved(tmp_path, now_there):
    async with Served(tmp_path) as group:
        leader = await group.leader()
        follower = next(address for name, address in group.peers.items() if name != leader.name)
        stale = free_addresses("x")["x"] if now_there == "nothing" else follower
        listed = {"another": follower} if now_there == "nothing" else {}
        async with consensus.connect({leader.name: stale, **listed}) as client:
            assert await client.apropose(b"x") == 1


@simulated
@in_loop
async def test_a_client_outlives_the_members_that_it_was_given(tmp_path):
    async with Served(tmp_path) as group:
        first = (await group.leader()).name
        async with consensus.connect({first: group.peers[first]}) as client:
            await until_result(client.aquery, lambda _: len(client._session()._addresses) == 3)
            await group.stop(first)
            assert await client.apropose(b"x") == 1
