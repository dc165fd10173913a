"""Coalesced heartbeats: one RPC between two servers for all their idle groups (consensus/raft/idle_groups.py).

Apache Kudu has no such service and is never sent these RPCs: a group becomes idle only with peers whose responses show
that they are ours.

    Heartbeat         lists the tablets led here whose follower on the called server is idle; the response lists
                      those that are not idle there
    AdvanceSafeTime   a reader is waiting at a follower

- Each RPC lists all such tablets, and both sides query their Raft cores each time, so no list can become stale.
- A follower is woken when an RPC omits it, or none arrived for two heartbeat intervals. A leader is woken when the
  response lists it, or none arrives. Both learn how long the silence has lasted, so being idle does not delay an
  election.
- A follower that was woken only by silence becomes idle again with the next RPC, at no cost to its leader.
May not touch: files. Runs on one loop's thread.
"""
import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final

from consensus.raft.inputs import CoalescedHeartbeat, Wake
from consensus.raft.messages import SafeTimeRequest
from consensus.raft.timing import TABLET_TIMING, Timing
from consensus.transport.peers import Peers
from consensus.transport.ports import Driven
from consensus.transport.service import ConsensusService
from consensus.transport.wire import caller_of, parse
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, RpcError
from kudu_storage.rpc.connection import OnDone, Reply
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.services import CallRefused, Request, Service

SERVICE: Final = "kudu_storage.HeartbeatService"
# Enough for the ids of about 100,000 tablets.
REQUEST_BYTES_MAX: Final = 4 << 20
# The most leaders that one failed RPC wakes. After a server dies, elections for the tablets that it led are more
# urgent.
WAKES_MAX: Final = 64
_HEARTBEAT: Final = Method(SERVICE, "Heartbeat")
_ADVANCE: Final = Method(SERVICE, "AdvanceSafeTime")
_request_pb = pb.HeartbeatRequestPB
_response_pb = pb.HeartbeatResponsePB


class Heartbeats:
    """Sends and receives one server's coalesced heartbeats, at the shortest interval among its replicas."""

    def __init__(self, consensus: ConsensusService, peers: Peers) -> None:
        self._consensus, self._peers = consensus, peers
        self._names = consensus.names
        self._uuid = self._names.wire(consensus.me)
        self._replicas: dict[str, Driven] = {}
        self._timings: dict[str, Timing] = {}
        self._timing = TABLET_TIMING
        self._timer: asyncio.TimerHandle | None = None
        self._heard_s: dict[str, float] = {}        # leaders' servers: when each called last
        self._in_flight_s: dict[str, list[float]] = {}      # followers' servers: when each pending RPC was sent
        self._excused = False                       # the last heartbeat ran late, so it woke no follower

    def service(self) -> Service:
        """Return the RPC service, for a server's registry."""
        return Service(SERVICE, {"Heartbeat": self._on_heartbeat, "AdvanceSafeTime": self._on_advance})

    def add(self, tablet_id: str, replica: Driven, timing: Timing) -> None:
        """Register a replica. Call this again when its timing changes."""
        self._replicas[tablet_id], self._timings[tablet_id] = replica, timing
        if self._timer is None or timing.heartbeat_us < self._timing.heartbeat_us:
            if self._timer is not None:
                self._timer.cancel()
            self._timing = timing
            self._schedule()

    def remove(self, tablet_id: str) -> None:
        self._replicas.pop(tablet_id, None)
        self._timings.pop(tablet_id, None)
        if not self._replicas and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._heard_s.clear()

    def ask_for_safe_time(self, leader: str, tablet_id: str, timestamp: int) -> None:
        """Ask a leader to advance safe time. Delivery is not guaranteed."""
        self._call(leader, _ADVANCE, lambda _: None, tablet_ids=[tablet_id], timestamp=timestamp)

    def silence_s(self, peer: str) -> float:
        """Return for how long a follower's server has owed a response, or 0. Its leaders are woken much later."""
        return _now_s() - sent_s[0] if (sent_s := self._in_flight_s.get(peer)) else 0.0

    # -- at each heartbeat ---------------------------------------------------------------------------------------------
    def _schedule(self) -> None:
        due_s = _now_s() + self._timing.heartbeat_us / 1e6
        self._timer = asyncio.get_running_loop().call_at(due_s, self._beat, due_s)

    def _beat(self, due_s: float) -> None:
        self._timing = min(self._timings.values(), key=attrgetter("heartbeat_us"))
        self._schedule()
        now_s = _now_s()
        led: defaultdict[str, list[str]] = defaultdict(list)
        following: defaultdict[str, list[str]] = defaultdict(list)
        for tablet_id, replica in self._replicas.items():
            if (leader := replica.raft.resting_leader()) is not None:
                following[leader].append(tablet_id)
            elif replica.failure is None:
                for peer in replica.raft.resting_peers():
                    led[peer].append(tablet_id)
        for peer, tablet_ids in led.items():
            self._in_flight_s.setdefault(peer, []).append(now_s)
            self._call(peer, _HEARTBEAT, partial(self._on_response, peer, tablet_ids, now_s), tablet_ids=tablet_ids)
        heartbeat_s = self._timing.heartbeat_us / 1e6
        self._heard_s = {leader: self._heard_s.get(leader, now_s - heartbeat_s / 2) for leader in following}
        # After this process stalled, the other servers' RPCs are still queued.
        self._excused = not self._excused and now_s - due_s > self._timing.late_us / 1e6
        for leader, heard_s in list(self._heard_s.items()):
            if now_s - heard_s > 2 * heartbeat_s and not self._excused:
                self._wake(following[leader], leader, heard_s)

    def _call(self, to: str, method: Method, on_done: OnDone, **fields: Any) -> None:
        request = _request_pb(caller_uuid=self._uuid, dest_uuid=self._names.wire(to), **fields).SerializeToString()
        timeout_us = min(self._timing.slow_answer_us, self._timing.follower_failed_us)
        try:
            self._peers.start_call(to, method, request, on_done, timeout_us / 1e6)
        except RpcError as error:
            on_done(error)

    def _on_response(self, peer: str, tablet_ids: list[str], sent_s: float, outcome: Reply | RpcError) -> None:
        if later_s := [other_s for other_s in self._in_flight_s.pop(peer, ()) if other_s > sent_s]:
            self._in_flight_s[peer] = later_s
        awake = set(tablet_ids[:WAKES_MAX])
        if isinstance(outcome, Reply):
            with suppress(BadFrame):
                awake = set(tablet_ids).intersection(parse(_response_pb, outcome.message).awake_tablet_ids)
        self._wake(awake, peer, sent_s)

    def _wake(self, tablet_ids: Iterable[str], peer: str, heard_s: float) -> None:
        for tablet_id in tablet_ids:
            replica = self._replicas.get(tablet_id)
            if replica is not None and replica.failure is None:
                replica.feed(Wake(peer, int((_now_s() - heard_s) * 1e6)))

    # -- incoming RPCs -------------------------------------------------------------------------------------------------
    def _on_heartbeat(self, request: Request) -> bytes:
        leader, named, _ = self._parsed(request)
        resting = {tablet_id for tablet_id, replica in self._replicas.items()
                   if replica.raft.resting_leader() == leader and replica.failure is None}
        for tablet_id in named - resting:
            if (replica := self._replicas.get(tablet_id)) is not None and replica.failure is None:
                replica.feed(CoalescedHeartbeat(leader))
                if replica.raft.resting_leader() == leader:
                    resting.add(tablet_id)
        if resting:
            self._wake(resting - named, leader, self._heard_s.get(leader, _now_s()))
            self._heard_s[leader] = _now_s()
        response: bytes = _response_pb(awake_tablet_ids=named - resting).SerializeToString()
        return response

    def _on_advance(self, request: Request) -> bytes:
        follower, named, timestamp = self._parsed(request)
        for tablet_id in named:
            if (route := self._consensus.routes.get(tablet_id)) is not None:
                route.deliver(follower, SafeTimeRequest(follower, timestamp), None)
        return b""

    def _parsed(self, request: Request) -> tuple[str, set[str], int]:
        """Return the request's sender, tablet ids and timestamp. Raises CallRefused."""
        try:
            if len(request.message) > REQUEST_BYTES_MAX:
                raise BadFrame(f"the heartbeat has {len(request.message)} bytes; the limit is {REQUEST_BYTES_MAX}")
            message = parse(_request_pb, request.message)
            if message.dest_uuid != self._uuid:
                raise BadFrame(f"the heartbeat is addressed to another server; this one is {self._uuid.decode()}")
            named = set(message.tablet_ids)
            if bytes in map(type, named):       # protobuf returns invalid UTF-8 as bytes
                raise BadFrame("the heartbeat has a tablet id that is not valid text")
            return caller_of(message.caller_uuid, self._names), named, message.timestamp
        except BadFrame as error:
            raise CallRefused(f"Invalid argument: {error}", code=RpcCode.ERROR_INVALID_REQUEST) from None


def _now_s() -> float:
    return asyncio.get_running_loop().time()
