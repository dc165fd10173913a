"""A tablet's replica logs its elections with their reasons, and does not flood the log when it cannot win."""
import logging

import pytest
from support.replicas.tablet_group import group
from support.waiting import in_loop

from consensus.raft import Config, Peer, Raft, Recovered, RunElection, UpdateRequest, VoteDenial, VoteResponse
from consensus.raft import effects as fx
from consensus.raft.inputs import LeaderLost, SendFailed, SendFailure, Start, Tick
from consensus.raft.timing import TABLET_TIMING
from kudu_servers.tablet_replica.raft_event_log import RaftEventLog
from kudu_storage.common.opid import MINIMUM_OPID

pytestmark = pytest.mark.simulated

FOLLOWING = "following leader b (db-b:7050) in term 2"


class Follower:
    """Replica a, which has just heard from its leader b."""

    def __init__(self, caplog):
        caplog.set_level(logging.INFO)
        self.raft = Raft("a", Recovered(Config(tuple(Peer(name, address=f"db-{name}:7050") for name in "abc")), term=2),
                         TABLET_TIMING)
        self.log, self.now_us, self._caplog = RaftEventLog("t"), 1_000_000, caplog
        self.step(Start())
        self.step(UpdateRequest("b", 2, MINIMUM_OPID, 0, time_floor=1))

    def step(self, event):
        for effect in self.raft.step(event, self.now_us, 0.4, self.now_us):
            if isinstance(effect, fx.RoleChanged):
                self.log.role_changed(effect, self.raft.state)
            elif isinstance(effect, fx.HealthChanged):
                self.log.health_changed(self.raft.state)

    def time_out(self):
        while self.raft.state.election is None:
            self.now_us = self.raft.state.scheduled_us
            self.step(Tick())

    @property
    def lines(self):
        return [message.removeprefix("tablet t: ") for message in self._caplog.messages]


def test_an_election_after_missed_heartbeats_is_logged_step_by_step(caplog):
    a = Follower(caplog)
    a.time_out()
    silent_s = a.now_us / 1e6 - 1
    a.step(VoteResponse("c", 3, True, True))
    a.step(VoteResponse("c", 3, False, True))
    for _ in range(3):
        a.step(SendFailed("b", a.raft.state.seq, SendFailure.TABLET_FAILED))
    a.step(UpdateRequest("c", 4, MINIMUM_OPID, 0, time_floor=1))
    assert a.lines == [
        FOLLOWING,
        f"starting a pre-election for term 3: no heartbeat from leader b (db-b:7050) for {silent_s:.1f} s",
        "starting an election for term 3: won the pre-election",
        "won the election and became leader in term 3",
        "reporting peer b (db-b:7050) as FAILED_UNRECOVERABLE, so that the master can evict and re-replicate its "
        "replica",
        "stepped down as leader in term 4",
        "following leader c (db-c:7050) in term 4"]


def test_a_lost_connection_is_given_as_the_reason(caplog):
    a = Follower(caplog)
    a.step(LeaderLost("b"))
    a.time_out()
    assert a.lines == [FOLLOWING, "starting a pre-election for term 3: lost the connection to leader b (db-b:7050)"]


def test_a_forced_election_is_given_as_the_reason(caplog):
    a = Follower(caplog)
    a.step(RunElection())
    assert a.lines == [FOLLOWING, "starting an election for term 3: requested by a master, the leader or an operator"]


def test_a_replica_that_keeps_losing_logs_one_pre_election_a_minute(caplog):
    a = Follower(caplog)
    while a.now_us < 150_000_000:
        a.time_out()
        for voter in "bc":
            a.step(VoteResponse(voter, 3, True, False, denial=VoteDenial.LEADER_IS_ALIVE))
    assert len(a.lines) == 4 and all(line.startswith("starting a pre-election for term 3") for line in a.lines[1:])
    assert a.lines[-1].endswith("earlier attempts were not logged)")


@in_loop
async def test_a_running_tablet_logs_its_election(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    async with group(tmp_path, 1) as (node,):
        assert f"tablet {node.tablet.tablet_id}: starting an election for term 1: this replica is the only voter" \
            in caplog.messages
