"""Tablets whose replicas are on real servers and on ours, under a real master and moved about by the real tool."""
import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster, Server
from support.waiting import wait_until

from consensus.raft.progress import Health
from consensus.transport.addresses import split_address
from consensus.transport.service import SERVICE
from kudu_storage.common.protos import message_class
from kudu_storage.rpc import Proxy, connect

# Tests say who leads: a server that is slow for a moment must not change that.
QUICK = ["--raft_heartbeat_interval_ms=150", "--leader_failure_max_missed_heartbeat_periods=30",
         "--heartbeat_interval_ms=100"]


class Group:
    """The one tablet of a new table with three replicas."""

    def __init__(self, cluster: MiniCluster) -> None:
        self.cluster = cluster
        cluster.create_table("t", [{"column_name": "id", "column_type": "INT64"}], ["id"], replicas=3)
        (self.tablet_id,) = cluster.tablet_ids("t")
        self._rows = 0

    def tool(self, command: str, *arguments: Any) -> None:
        self.cluster.binaries.run("tablet", *command.split(), self.cluster.master_address, self.tablet_id, *arguments,
                                  check=True)

    def state(self, server: Server) -> Any:
        """Its ConsensusStatePB, or None."""
        async def ask() -> Any:
            connection = await connect(*split_address(server.address))
            request = message_class("kudu.consensus.GetConsensusStateRequestPB")(
                dest_uuid=server.uuid.encode(), tablet_ids=[self.tablet_id.encode()], report_health=2)
            response = await Proxy(connection, SERVICE).call("GetConsensusState", request)
            await connection.close()
            return next((tablet.cstate for tablet in response.message.tablets), None)

        server.raise_if_ended()
        return asyncio.run(ask())

    def settled(self) -> list[Server]:
        """Until a leader has three healthy voters and no other peer: these, the leader first."""
        def members() -> list[Server] | None:
            for server in self.cluster.tservers:
                state = self.state(server) if server.process else None
                if state is not None and state.leader_uuid == server.uuid and not state.HasField("pending_config"):
                    peers = {peer.permanent_uuid.decode(): (peer.member_type, peer.health_report.overall_health,
                                                            peer.attrs.replace)
                             for peer in state.committed_config.peers}
                    if list(peers.values()) == [(1, Health.HEALTHY.value, False)] * 3:
                        return [server, *(s for s in self.cluster.tservers if s.uuid in peers and s is not server)]
            return None

        return wait_until(members, "three healthy voters")

    def led_by(self, ours: bool) -> list[Server]:
        leader, *others = self.settled()
        if (leader in self.cluster.ours) != ours:
            successor = next(server for server in others if (server in self.cluster.ours) == ours)
            self.cluster.wait_healthy()
            self.cluster.hand_over(self.tablet_id, successor, lambda: self.settled()[0] is successor)
        self.cluster.wait_healthy()
        return self.settled()

    def writes_and_agrees(self) -> None:
        self.cluster.loadgen("--table_name=t", "--num_threads=1", "--num_rows_per_thread=100", "--flush_per_n_rows=10",
                             f"--seq_start={self._rows}", timeout_s=60)
        self._rows += 100
        assert self.cluster.checksums(60)[self.tablet_id]


@pytest.fixture(scope="module")
def group(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Group]:
    """Of four servers two are ours, so any three replicas are of both kinds."""
    with MiniCluster(kudu, tmp_path_factory.mktemp("mixed"), tservers=2, ours=2, tserver_flags=QUICK) as cluster:
        made = Group(cluster)
        made.writes_and_agrees()
        yield made


@pytest.mark.parametrize("ours", [True, False], ids=["ours leads", "Kudu leads"])
def test_replicas_move_to_both_kinds_of_servers(group: Group, ours: bool) -> None:
    """Each move marks a voter to be replaced, adds a learner, copies, promotes, and has the master evict."""
    members = group.led_by(ours)
    (spare,) = (server for server in group.cluster.tservers if server not in members)
    leaving = next(s for s in members[1:] if (s in group.cluster.ours) != (spare in group.cluster.ours))
    for source, target in ((leaving, spare), (spare, leaving)):
        group.tool("change_config move_replica", source.uuid, target.uuid)
        assert target in group.settled() and source not in group.settled()
    group.writes_and_agrees()


def test_our_leader_has_tombstoned_followers_copied_again(group: Group) -> None:
    for follower in group.led_by(True)[1:]:
        group.cluster.binaries.run("remote_replica", "delete", follower.address, group.tablet_id, "a test", check=True)
        group.cluster.wait_healthy()
    group.writes_and_agrees()


def test_our_leader_hands_over_to_the_one_that_does_not_quiesce(group: Group) -> None:
    leader, *followers = group.led_by(True)
    real, other = sorted(followers, key=lambda server: server in group.cluster.ours)
    for server in (real, leader):
        group.cluster.binaries.run("tserver", "quiesce", "start", server.address, check=True)
    assert wait_until(lambda: group.settled()[0] is other, "the third to lead")
    for server in (real, leader):
        group.cluster.binaries.run("tserver", "quiesce", "stop", server.address, check=True)


def test_a_group_grows_again_from_one_replica_of_ours(group: Group) -> None:
    survivor, *others = group.led_by(True)
    for server in others:
        server.kill()
    group.cluster.binaries.run("remote_replica", "unsafe_change_config", survivor.address, group.tablet_id,
                               survivor.uuid, check=True)
    wait_until(lambda: group.state(survivor).leader_uuid == survivor.uuid, "the survivor to lead")
    group.cluster.start()
    wait_until(lambda: survivor in group.settled(), "two new voters")
    group.writes_and_agrees()
