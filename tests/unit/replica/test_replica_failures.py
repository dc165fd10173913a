"""What a replica says of peers that it cannot use, and of a leader that is silent."""
import asyncio
import logging
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from support.replicas.replica_group import Group, Register
from support.waiting import until

from consensus import RaftReplica, Timeout
from consensus.member.failures import PeerFailures
from consensus.raft.inputs import SendFailed
from consensus.raft.messages import UpdateResponse
from consensus.raft.refusals import UpdateError

pytestmark = pytest.mark.simulated

WHEN = datetime(2026, 1, 2, tzinfo=UTC)


def test_each_change_of_peer_health_is_logged_once_and_the_last_failure_is_kept(
        caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    failures = PeerFailures("a", lambda: WHEN)
    for _ in range(3):
        failures.failed("b", "refused")
        failures.heard("b", SendFailed("b", 1))
    for _ in range(2):
        failures.failed("b", "another server")
    assert len(caplog.records) == 2
    failures.heard("b", UpdateResponse("b", 1))
    failures.heard("b", UpdateResponse("b", 1, error=UpdateError.PRECEDING_ENTRY_DIDNT_MATCH))
    assert len(caplog.records) == 3
    assert failures.all() == (("b", "another server", WHEN, True),)
    failures.failed("b", "another server")
    failures.heard("c", SendFailed("c", 1))
    failures.heard("c", UpdateResponse("c", 1, error=UpdateError.MALFORMED))
    assert len(caplog.records) == 6 and failures.of("c") is not None
    failures.follow(frozenset("ab"))
    assert [failure.name for failure in failures.all()] == ["b"]


@pytest.mark.parametrize("has_details", [True, False])
@pytest.mark.parametrize("ends_well", [True, False])
def test_a_peer_that_loses_some_rpcs_does_not_flood_the_log(
        has_details: bool, ends_well: bool, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    now = WHEN
    failures = PeerFailures("a", lambda: now)

    def send(is_lost: bool) -> None:
        nonlocal now
        now += timedelta(milliseconds=10)
        if is_lost and has_details:
            failures.failed("b", "timed out")
        failures.heard("b", SendFailed("b", 1) if is_lost else UpdateResponse("b", 1))
        assert failures.of("b").over is not is_lost

    for number in range(1000):
        send(is_lost=number % 2 == 0)
    assert len(caplog.records) == 5
    for _ in range(500):
        send(is_lost=not ends_well)
    assert ("is responding again" if ends_well else "are failing") in caplog.messages[-1]


async def until_logged(group: Group, name: str, text: str) -> None:
    """By the one that leads, whichever it is."""
    def is_reported() -> bool:
        peers = [peer for replica in group.replicas.values() for peer in replica.status().peers]
        return any(peer.name == name and text in (peer.last_failure or "") for peer in peers)
    await until(is_reported, text)


def test_the_leader_says_why_it_cannot_use_a_peer(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, wire=True) as group:
            leader = await group.leader()
            name = next(n for n in "abc" if n != leader.name)
            await group.stop(name)
            await until_logged(group, name, "refused")
            here = {name: group.peers[name]}
            async with RaftReplica(tmp_path / "x", me=name, peers=here, sm=Register(), group="another"):
                await until_logged(group, name, "no replica of this group")
            async with RaftReplica(tmp_path / "y", me="y", peers={"y": here[name]}, sm=Register()):
                await until_logged(group, name, "a server with a different UUID is running at the peer's address")
            with socket.create_server(("127.0.0.1", int(here[name].rpartition(":")[2]))):
                await until_logged(group, name, "took longer than")  # it listens, and says nothing
            await group.start(name)
            await group.level()
            await until(lambda: (name, True) in [(failure.name, failure.over) for replica in group.replicas.values()
                                                 for failure in replica.status().failures])
    asyncio.run(main())


def test_a_silent_leader_is_not_reported_as_the_leader(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path) as group:
            leader = await group.leader()
            third, other = (r for r in group.replicas.values() if r is not leader)
            await until(lambda: third.leader == leader.name)
            await group.stop(other.name)
            group.network.isolate(leader.name)
            await until(lambda: third.leader is None)
            assert third.status().leader is None
            with pytest.raises(Timeout) as caught:
                await third.wait_for_leader(timeout=0.01)
            assert not caught.value.maybe_applied
            group.network.heal()
            assert await third.wait_for_leader(timeout=60) in (leader.name, third.name)
    asyncio.run(main())


def test_failures_that_alternate_are_logged_once_each(caplog: pytest.LogCaptureFixture) -> None:
    failures = PeerFailures("a")
    for text in ["it has no replica", "it rejected the tablet copy"] * 3:
        failures.failed("b", text)
    assert len(caplog.records) == 2
