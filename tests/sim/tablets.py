"""The world of world.py for a tablet's group: Kudu's rules, rest, quiescing servers, new timeouts, waiting readers.

In half of the seeds some machines show themselves as Kudu's do: they tell no floor and never rest. What they are sent
is held against what a real server needs. Beside them safe time is as good as the clocks only, so R15 is not checked.
"""
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from consensus.raft.inputs import (
    AdvanceSafeTime,
    CoalescedHeartbeat,
    Input,
    LimitAppends,
    Quiesce,
    Retime,
    SendFailed,
    Wake,
)
from consensus.raft.messages import UpdateRequest, UpdateResponse
from consensus.raft.progress import Health
from consensus.raft.timing import MS
from sim.world import EVERYTHING, TIMING, Node, Plan, World

CALL_TIMEOUT_US = 400 * MS
_CALL = -1      # an event that calls a function


class TabletWorld(World):
    timing = replace(TIMING, kudu_rules=True, slow_answer_us=600 * MS, rest_us=3000 * MS, follower_failed_us=1000 * MS)
    has_incarnations = False
    records_floors = True
    # For tablets, a real election may take two timeouts longer.
    leader_within_us = World.leader_within_us + 2 * TIMING.election_timeout_us
    option = " --tablets"

    def __init__(self, seed: int, voter_count: int | None = None, log_line: Callable[[str], None] | None = None,
                 plan: Plan = EVERYTHING) -> None:
        self._luck = luck = Random(f"{seed} tablets")
        self._allowances = Random(f"{seed} allowances")
        self._timings = Random(f"{seed} timings")
        self.kudus = set(luck.sample("abcd", luck.randint(1, 3))) if seed % 2 else set()
        self._calls: dict[tuple[str, int, int], tuple[str, int]] = {}       # (sender, life, seq) -> (peer, term)
        self._vouched_us: dict[tuple[str, str], int] = {}
        self._idle = False
        super().__init__(seed, voter_count, log_line, plan)
        self.observer.checks_safe_time = not self.kudus
        self._heartbeats()
        self._change_mood()

    def _handle(self, kind: int, a: Any, b: Any, c: Any) -> None:
        if kind == _CALL:
            a(*b)
        else:
            super()._handle(kind, a, b, c)

    # -- the transport -------------------------------------------------------------------------------------------------
    def send(self, sender: str, to: Any, message: Any) -> None:
        if type(message) is UpdateResponse and sender in self.kudus:
            message = replace(message, time_floor=0)
        elif type(message) is UpdateRequest:
            node = self.nodes[sender]
            if to in self.kudus:
                self._judge_as_kudu(node, to, message)
            self.faults["rest"] += message.rests
            call = (sender, node.life, message.seq)
            self._calls[call] = (to, message.term)
            self._at(self.now_us + CALL_TIMEOUT_US, _CALL, self._time_out, (node, call))
        super().send(sender, to, message)

    def _judge_as_kudu(self, node: Node, to: str, request: UpdateRequest) -> None:
        assert not request.rests, f"{to} is told to rest"
        lacking = node.disk.ops[request.preceding.index:]
        assert not (request.safe_time and request.runs), f"{to} gets a safe time with operations"
        assert all(op.timestamp > request.safe_time for op in lacking), f"{to} lacks what is called safe"
        others = [call for call, what in self._calls.items()
                  if call[:2] == (node.name, node.life) and what == (to, request.term)]
        # A peer that was removed and added again is a new one to its leader.
        was_out = any(op.config is not None and op.config.peer(to) is None for op in node.disk.ops)
        assert not others or was_out, f"{to} has two requests under way"

    def _time_out(self, node: Node, call: tuple[str, int, int]) -> None:
        if call in self._calls and call[1] == node.life:
            self._step(node, SendFailed(self._calls[call][0], call[2]))

    def _step(self, node: Node, event: Input) -> None:
        """Each update has one outcome."""
        if isinstance(event, UpdateResponse | SendFailed) and node.paused_until_us <= self.now_us:
            call = (node.name, node.life, event.seq)
            if call not in self._calls or self._calls[call][0] != event.peer_id:
                return
            del self._calls[call]
        super()._step(node, event)

    def _heartbeats(self) -> None:
        """A model of kudu_servers/tablet_replica/coalesced_heartbeats.py."""
        self._at(self.now_us + self.timing.heartbeat_us, _CALL, self._heartbeats, ())
        cores = {name: node.replica.raft for name, node in self.nodes.items()
                 if node.replica is not None and node.paused_until_us <= self.now_us}
        leading = {(name, peer) for name, core in cores.items() for peer in core.resting_peers()}
        for leader, follower in sorted(leading - self.blocked):
            if follower in cores and cores[follower].resting_leader() is None:
                self._step(self.nodes[follower], CoalescedHeartbeat(leader))
        following = {(leader, name) for name, core in cores.items() if (leader := core.resting_leader())}
        for pair in sorted(leading | following):
            leader, follower = pair
            silent_us = self.now_us - self._vouched_us.get(pair, 0)
            arrives = pair in leading and pair in following and pair not in self.blocked
            if arrives:
                self._vouched_us[pair] = self.now_us
            elif pair in following:
                self._step(self.nodes[follower], Wake(leader, silent_us))
            if pair in leading and (not arrives or (follower, leader) in self.blocked):
                self._step(self.nodes[leader], Wake(follower, silent_us))

    # -- clients and operators -----------------------------------------------------------------------------------------
    def _change_mood(self) -> None:
        if not self.calm:
            luck = self._luck
            self._at(self.now_us + luck.randint(50, 900) * MS, _CALL, self._change_mood, ())
            self._idle = luck.random() < 0.7
            node = self.nodes[luck.choice(self._names)]
            self._step(node, luck.choice((AdvanceSafeTime(), AdvanceSafeTime(), Quiesce(True), Quiesce(False))))
            self._step(node, LimitAppends(self._allowances.choice((None, None, None, 0, 100))))
            self._retime(self.nodes[self._timings.choice(self._names)], self._timings.choice((1, 1, 1, 0.5, 3, 100)))

    def _retime(self, node: Node, factor: float) -> None:
        """An operator sets --raft_heartbeat_interval_ms on one server."""
        self._step(node, Retime(replace(self.timing, heartbeat_us=int(factor * self.timing.heartbeat_us),
                                        election_timeout_us=int(factor * self.timing.election_timeout_us))))

    def _has_clients(self) -> bool:
        return not self._idle

    def _recover(self) -> None:
        """Then, without a write: each reader is served, all are healthy, and a group of ours comes to rest."""
        for node in self.nodes.values():
            self._step(node, Quiesce(False))
            self._step(node, LimitAppends(None))
            self._retime(node, 1)
        super()._recover()
        self._idle = True
        if not self.stuck:
            for node in self.nodes.values():
                self._step(node, AdvanceSafeTime())
            until_us = self.now_us + 2000 * MS
            while not self._is_settled():
                assert self.now_us < until_us, "liveness: a reader waits, a peer is not healthy, or none rests"
                self._advance(1)

    def _is_settled(self) -> bool:
        leader = self._leader()
        if leader is None:
            return False
        peers = leader.raft.status().peers
        names = {peer.peer_id for peer in peers}
        states = [r.raft.state for name in (leader.name, *names) if (r := self.nodes[name].replica) is not None]
        return (all(s.times.safe >= s.wanted_time for s in states) and all(p.health is Health.HEALTHY for p in peers)
                and set(leader.raft.resting_peers()) == (set() if names & self.kudus else names))
