"""Groups that rest, on real sockets and logs: what their servers' heartbeats must notice in their place."""
import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
from support.rpc.transport_nodes import group
from support.tablet.fake_ports import FakeMachine, FakeOwner
from support.waiting import until

from consensus.member._native import LoopClock, SystemRandom
from consensus.member.member import Member
from consensus.member.metadata import MetadataFile
from consensus.raft import Recovered, voters
from consensus.raft.inputs import AdvanceSafeTime, StepDown
from consensus.raft.progress import Health
from consensus.raft.timing import MS, TABLET_TIMING
from consensus.transport import Endpoint
from consensus.transport.addresses import split_address
from kudu_servers.tablet_replica.coalesced_heartbeats import REQUEST_BYTES_MAX, SERVICE, Heartbeats
from kudu_servers.tablet_replica.transport import TabletTransport
from kudu_storage import Log
from kudu_storage.common.protos import message_class
from kudu_storage.errors import RemoteError
from kudu_storage.fs import Disk
from kudu_storage.rpc import connect
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Method

# A rest is longer than any test: what is noticed here, the servers' heartbeats have noticed.
TIMING = replace(TABLET_TIMING, heartbeat_us=40 * MS, election_timeout_us=300 * MS, rest_us=600_000 * MS,
                 follower_failed_us=400 * MS)


class Replica:
    def __init__(self, endpoint: Endpoint, heartbeats: Heartbeats, tablet_id: str, directory: Path) -> None:
        config = voters("a", "b", "c")
        self.endpoint, self.name = endpoint, endpoint.me
        self.transport: Any = TabletTransport(endpoint, tablet_id, heartbeats)
        self.clock = LoopClock(asyncio.get_running_loop())
        metadata = MetadataFile.open(str(directory / "meta"), config, endpoint.names, Disk())
        self.log = Log.open(directory / "wal", create=True, durability="os")
        self.member = Member(self.name, tablet_id, log=self.log, metadata=metadata, recovered=Recovered(config),
                             timing=TIMING, clock=self.clock, random=SystemRandom(), transport=self.transport,
                             make_machine=lambda _: FakeMachine([]), owner=FakeOwner([]))
        self.raft, self.driver = self.member.raft, self.member.driver

    async def stop(self) -> None:
        self.member.end("stopped")
        await self.transport.stop()
        await self.driver.quiet()
        self.member.port.close()
        self.log.close()


def at_rest(directory: Path, story: Callable[[Replica, Replica, Replica], Awaitable[None]]) -> None:
    """Tell a story of the leader and the followers of one of four tablets. The servers outlive their replicas."""
    async def run() -> None:
        async with group("a", "b", "c") as nodes:
            heartbeats = {node: Heartbeats(node.endpoint.service, node.endpoint.peers) for node in nodes}
            for node in nodes:
                node.endpoint.registry.add(heartbeats[node].service())
            replicas = [Replica(node.endpoint, heartbeats[node], tablet, directory / tablet / node.name)
                        for tablet in "wxyz" for node in nodes]
            try:
                for replica in replicas:
                    await replica.transport.start(replica.driver.received, replica.driver.connection)
                    replica.member.start()
                await until(lambda: sum(r.raft.resting_leader() is not None for r in replicas) == 8)
                await story(*sorted(replicas[:3], key=lambda r: r.raft.resting_leader() is not None))
            finally:
                for replica in replicas:
                    await replica.stop()

    asyncio.run(run())


@pytest.mark.parametrize("fault", ["stops", "fails", "steps down"])
def test_a_leader_is_replaced_although_its_server_lives(tmp_path: Path, fault: str) -> None:
    async def story(*replicas: Replica) -> None:
        leader, term = replicas[0], replicas[0].raft.state.term
        if fault == "stops":
            await leader.stop()
        elif fault == "fails":
            leader.driver.fail(OSError("its disk"))
        else:
            leader.driver.feed(StepDown())
        assert await until(lambda: any(r.raft.resting_peers() and r.raft.state.term > term for r in replicas))

    at_rest(tmp_path, story)


def test_a_follower_that_failed_is_reported(tmp_path: Path) -> None:
    async def story(leader: Replica, follower: Replica, other: Replica) -> None:
        follower.driver.fail(OSError("its disk"))
        assert await until(lambda: any(peer.peer_id == follower.name and peer.health is Health.FAILED
                                       for r in (leader, other) for peer in r.raft.status().peers))

    at_rest(tmp_path, story)


def test_readers_get_their_safe_time_and_the_group_rests_again(tmp_path: Path) -> None:
    async def read_at(replica: Replica) -> None:
        now = replica.clock.timestamp()
        assert replica.raft.status().safe_time < now
        replica.driver.feed(AdvanceSafeTime())
        await until(lambda: replica.raft.status().safe_time >= now)

    async def story(*replicas: Replica) -> None:
        for replica in replicas:
            await read_at(replica)
            await until(lambda: sum(r.raft.resting_leader() is not None for r in replicas) == 2)

    at_rest(tmp_path, story)


def test_a_peer_without_the_service_gets_ordinary_heartbeats(tmp_path: Path) -> None:
    async def story(*replicas: Replica) -> None:
        before = sum(r.raft.state.seq for r in replicas)
        replicas[1].endpoint.registry.remove(SERVICE)
        assert await until(lambda: sum(r.raft.state.seq for r in replicas) > before + 5)

    at_rest(tmp_path, story)


def test_corrupt_heartbeats_are_refused_or_get_a_response(tmp_path: Path) -> None:
    async def story(leader: Replica, follower: Replica, _: Replica) -> None:
        good = message_class("kudu_storage.HeartbeatRequestPB")(
            caller_uuid=follower.endpoint.uuid.encode(), dest_uuid=leader.endpoint.uuid.encode(),
            tablet_ids=["w", "unknown"], timestamp=2**64 - 1).SerializeToString()
        connection, random, codes = await connect(*split_address(leader.endpoint.address)), Random(1), set()
        for at in range(len(good)):
            for name in ("Heartbeat", "AdvanceSafeTime"):
                try:
                    await connection.call(Method(SERVICE, name), good[:at] + random.randbytes(1) + good[at + 1:])
                except RemoteError as error:
                    codes.add(error.code)
        assert codes == {RpcCode.ERROR_INVALID_REQUEST}
        with pytest.raises(RemoteError, match=f"the limit is {REQUEST_BYTES_MAX}"):
            await connection.call(Method(SERVICE, "Heartbeat"), bytes(REQUEST_BYTES_MAX + 1))
        await connection.close()
        assert leader.driver.failure is None and follower.clock.is_plausible(leader.clock.timestamp())

    at_rest(tmp_path, story)
