"""Drivers, transports and logs produce the same bytes with the fast path as without, under any fault.

both_ways.py compares the fast path's arithmetic with the core. Here its other parts are compared with the slow path: a
seed decides which RPC arrives, is lost or is altered in transit, and when a disk writes, is full or fails.
"""
import asyncio
import contextlib
import errno
from collections import deque
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from support.effort import tries
from support.rpc.consensus_wire import TABLET
from support.tablet.fake_ports import FakeMachine, FakeOwner

from consensus.member._native import LogMarks
from consensus.member.driver import Driver
from consensus.member.log_port import Events, ReplicaLog
from consensus.raft import Raft, Recovered, voters
from consensus.raft.inputs import Quiesce, ReadBarrier, Transfer
from consensus.transport import Endpoint
from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import message_class
from kudu_storage.errors import ConnectionLost, KuduStorageError, RpcBackpressure
from kudu_storage.rpc.connection import Reply, State
from kudu_storage.rpc.services import LATER, CallRefused
from sim.stack_node import TIMING, StackLoop

NAMES = "abc"
STEPS = 1500
CACHED_COUNT = 32       # of the written operations
UPDATE_NUMBERS = ("caller_term", "preceding_id.term", "preceding_id.index", "committed_index", "all_replicated_index")
RESPONSE_NUMBERS = ("responder_term", "status.last_committed_idx", *(
    f"status.{which}.{part}" for which in ("last_received", "last_received_current_leader")
    for part in ("term", "index")))


class Cable:
    """A connection, as both of its ends see it."""

    state = State.OPEN

    def __init__(self, to: str) -> None:
        self.to = to
        self.said: list[Any] = []
        self.requests: deque[Call] = deque()
        self.responses: deque[tuple[Call, bytes | None]] = deque()
        self.end_callbacks: list[Any] = []

    def start_call(self, method, payload, on_done, timeout_s) -> None:
        if len(self.requests) > 3:
            raise RpcBackpressure("the cable is full")
        message = payload if type(payload) is bytes else b"".join(payload)
        self.said.append(message)
        self.requests.append(Call(self, method, message, on_done))


class Call:
    answered = False

    def __init__(self, cable: Cable, method, message: bytes, on_done) -> None:
        self.peer, self.method, self.message, self.on_done = cable, method, message, on_done

    def respond(self, data: bytes | None) -> None:
        assert not self.answered
        self.answered = True
        self.peer.said.append(data)
        self.peer.responses.append((self, data))


class Node(FakeOwner):
    """A driver with its real log and transport; it is the driver's clock, luck and metadata, and the endpoint's peers.
    """

    def __init__(self, name: str, directory: Path, timing, durability: str) -> None:
        super().__init__([])
        self.name, self.loop, self.latest = name, asyncio.get_running_loop(), 0
        self.cables = {other: Cable(other) for other in NAMES if other != name}
        self.connection = self.cables.get
        self.endpoint = Endpoint(name, "127.0.0.1:0", peers=dict.fromkeys(NAMES, "127.0.0.1:1"))
        self.endpoint.peers, self.endpoint.start = self, partial(asyncio.sleep, 0)
        self.transport = self.endpoint.transport(TABLET)
        self.disk = RecordingDisk()
        self.log = Log.open(directory / name, create=True, disk=self.disk, durability=durability, queue_size="32KiB")
        self.log.writer.write_by_hand()
        self.port = ReplicaLog(self.log, self.loop, LogMarks(), None, None)
        self.machine = FakeMachine(self.said)
        self.machine.safe_time = self.said.append
        self.driver = driver = Driver(
            Raft(name, Recovered(voters(*NAMES)), timing), self.loop, clock=self, random=self, log=self.port,
            metadata=self, transport=self.transport, machine=self.machine, callers=self, owner=self)
        self.port.events = Events(driver.durable, driver.dropped, driver.fail)

    def start_call(self, to, *call) -> None:
        self.cables[to].start_call(*call)

    def now_us(self) -> int:
        return int(self.loop.time() * 1e6)

    def timestamp(self) -> int:
        return max(self.now_us() << 12, self.latest + 1)

    def is_plausible(self, timestamp: int) -> bool:
        return timestamp < self.timestamp() + (1 << 24)

    def observe(self, timestamp: int) -> None:
        self.latest = max(self.latest, timestamp)

    def draw(self) -> float:
        return NAMES.index(self.name) / 3

    def persist_vote(self, *vote) -> asyncio.Future[None]:
        return self.loop.run_in_executor(None, self.said.append, vote)

    def failed(self, error: BaseException) -> None:
        self.said.append(type(error).__name__)

    def appended(self, *place) -> None:
        self.said.append(place)

    logged = appended


def changed(data: bytes, is_response: bool, random: Random) -> bytes:
    """A number is a little off, as a confused peer would have it, or a bit is flipped."""
    if random.random() < 0.4:
        at = random.randrange(min(len(data), 200))
        return data[:at] + bytes([data[at] ^ 1 << random.randrange(8)]) + data[at + 1:]
    part = message = message_class(f"kudu.consensus.Consensus{'Response' if is_response else 'Request'}PB")()
    message.ParseFromString(data)
    if random.random() < 0.3:
        return of_another_term(message, is_response, random.choice((-1, -1, 1)))
    path = random.choice(RESPONSE_NUMBERS if is_response else UPDATE_NUMBERS)
    if not is_response and message.ops and random.random() < 0.3:
        part, path = message.ops[-1], random.choice(("id.term", "id.index"))
    *way, field = path.split(".")
    for name in way:
        part = getattr(part, name)
    setattr(part, field, random.choice((getattr(part, field) - 1, getattr(part, field) + 1, -1)))
    return message.SerializePartialToString()


def of_another_term(message: Any, is_response: bool, by: int) -> bytes:
    """In all its fields, so that it is sound in itself."""
    if is_response:
        message.responder_term += by
        ids = [message.status.last_received, message.status.last_received_current_leader]
    else:
        message.caller_term += by
        ids = [message.preceding_id, *(op.id for op in message.ops)]
    for op_id in ids:
        op_id.term += by
    return message.SerializePartialToString()


def carry(cable: Cable, nodes: dict[str, Node], random: Random, harm: float) -> None:
    def arrived(call: Call, data: bytes | None, is_response: bool) -> bytes | None:
        if data is None or random.random() < 0.005:
            return None
        is_harmed = call.method.name == "UpdateConsensus" and random.random() < harm
        return changed(data, is_response, random) if is_harmed else data

    if cable.responses and random.random() < 0.6:
        call, data = cable.responses.popleft()
        data = arrived(call, data, True)
        call.on_done(ConnectionLost("lost") if data is None else Reply(memoryview(data), ()))
    elif cable.requests:
        call, response = cable.requests.popleft(), None
        call.message = arrived(call, call.message, False)
        if call.message is not None and call.method.name != "RunLeaderElection":
            with contextlib.suppress(CallRefused):
                response = nodes[cable.to].endpoint.registry.find(call.method.service).methods[call.method.name](call)
        if response is not LATER:
            call.respond(response)


def befall(nodes: dict[str, Node], random: Random, harm: float) -> None:
    node, lot = nodes[random.choice(NAMES)], random.random()
    leaders = [each.driver for each in nodes.values() if each.driver.raft._state.leadership]
    busy = [cable for each in nodes.values() for cable in each.cables.values() if cable.requests or cable.responses]
    if lot < 0.0003:
        node.disk.fail("write", 1, errno.EIO)
    elif lot < 0.002:
        node.disk.fail("write", 1, errno.ENOSPC)
    elif lot < 0.0025 and harm:
        node.observe(node.timestamp() + (1 << 28))      # its clock leaps further than the others believe
    elif lot < 0.01:
        node.driver.feed(ReadBarrier() if random.random() < 0.7 else random.choice((Transfer(), Quiesce(lot < 0.005))))
    elif lot < 0.03:
        status = node.driver.raft.status()
        node.said.append((status, node.latest))
    elif lot < 0.15 and leaders:
        payloads = [bytes(random.choice((0, 10, 10, 6000))) for _ in range(random.randint(1, 3))]
        random.choice(leaders).propose(payloads, sum(map(len, payloads)), None)
    elif lot < 0.4:
        node.log.writer.pump()
        # The cache's own choice depends on its lookups, and the fast path does not make the same ones as the core.
        node.log.writer.evict(node.log.writer.written_index - CACHED_COUNT)
        node.port._settle()
    elif busy:
        carry(random.choice(busy), nodes, random, harm)


async def history(seed: int, directory: Path, with_fast_path: bool) -> tuple[dict[str, list[Any]], int]:
    """What each node and cable saw, and how many inputs the fast paths took."""
    random = Random(seed)
    timing = replace(TIMING, express_lane=with_fast_path, kudu_rules=seed % 2 == 1, bytes_in_flight_max=30_000,
                     commit_delay_us=random.choice((0, 2000)))
    durability, harm = random.choice(("fsync", "os")), random.choice((0, 0.01, 0.04))
    nodes = {name: Node(name, directory, timing, durability) for name in NAMES}
    try:
        for node in nodes.values():
            await node.transport.start(node.driver.received, node.driver.connection)
            node.driver.start()
        for _ in range(STEPS):
            befall(nodes, random, harm)
            await asyncio.sleep(random.uniform(0.0005, 0.003))
    finally:
        for node in nodes.values():
            node.driver.close()
            node.port.close()
            with contextlib.suppress(KuduStorageError):
                node.log.close()
    seen = {f"{node.name} to {cable.to}": cable.said for node in nodes.values() for cable in node.cables.values()}
    seen |= {node.name: [*node.said, node.machine.begun] for node in nodes.values()}
    return seen, sum(node.driver.raft.fast_path.steps for node in nodes.values() if node.driver.raft.fast_path)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, tries(32), 8))
def test_a_group_says_the_same_with_the_fast_path_and_without(first: int, tmp_path: Path) -> None:
    fast_path_steps = {True: 0, False: 0}
    for seed in range(first, first + 8):
        seen = {}
        for with_fast_path in fast_path_steps:
            with asyncio.Runner(loop_factory=partial(StackLoop, Random(seed))) as runner:
                directory = tmp_path / f"{seed}-{with_fast_path}"
                seen[with_fast_path], steps = runner.run(history(seed, directory, with_fast_path))
            fast_path_steps[with_fast_path] += steps
        for where, said in seen[False].items():
            assert seen[True][where] == said, f"seed {seed}: {where}"
    assert fast_path_steps[True] > STEPS and not fast_path_steps[False]
