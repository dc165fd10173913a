"""One member of a Raft group (Kudu's RaftConsensus): the core, driver, log port and consensus metadata of one tablet,
and the callers that wait for the outcome of their requests.

It owns no directory, knows no snapshots and is given its state machine. RaftReplica supplies these for a user's state
machine, and ReplicatedTablet for a tablet's rows. A member lives as long as its log is open, so a new one is created
when a leader's snapshot replaces the log.

Each caller is notified exactly once, with a result or an error. end() notifies all that remain.
Runs in the event loop in which it was created.
"""
import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from consensus.member._native import REQUEST_BYTES_MAX, Call, MemberBase, fail_calls, opaque
from consensus.member.driver import Driver
from consensus.member.log_port import Events, ReplicaLog
from consensus.member.metadata import MetadataFile
from consensus.member.ports import Clock, Network, Owner, Random, Stamp, StateMachine
from consensus.member.reads import ReadGroup, Reads
from consensus.member.waiters import Ask, completed
from consensus.raft.configuration import Config
from consensus.raft.core import Raft
from consensus.raft.inputs import Input, ReadBarrier
from consensus.raft.refusals import Refusal
from consensus.raft.state import Recovered
from consensus.raft.status import Status
from consensus.raft.timing import Timing
from consensus.transport.configs import config_record, record_config
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Aborted, NotLeader, ReplicaClosed
from kudu_storage.wal.log import BaseLog

PAYLOAD_BYTES_MAX: Final = 16 << 20
# Consecutive proposals of up to this many bytes form one batch, which is appended or rejected as a whole.
BATCH_BYTES_MAX: Final = REQUEST_BYTES_MAX
# propose() rejects proposals beyond this many uncommitted bytes, so that a group without a majority cannot exhaust
# memory.
UNCOMMITTED_BYTES_MAX: Final = 64 << 20


class BatchWatcher(Protocol):
    """Measures a leader's batches."""

    def proposed(self, batch: int, last: int, calls: list[Call]) -> None:
        """The batch with this number, which ends at the index `last`, was appended to the log."""

    def logged(self, batch: int) -> None:
        """All batches up to this one are durable locally."""


class Member(MemberBase):
    """One member of a Raft group. Implements ports.Callers. The code that runs for each batch is in the base class.

    Args:
        log, metadata, recovered: the open files, and the state recovered from them.
        clock: a clock that has observed all timestamps of the log.
        make_machine: makes the state machine, which takes its operations from the log port.
        owner: is notified of role changes, config changes and failures.
        stamp: turns the arguments of propose() into timestamped operations.
    """

    def __init__(self, name: str, tablet_id: str, *, log: BaseLog, metadata: MetadataFile, recovered: Recovered,
                 timing: Timing, clock: Clock, random: Random, transport: Network,
                 make_machine: Callable[[ReplicaLog], StateMachine], owner: Owner, stamp: Stamp = opaque,
                 payload_bytes_max: int = PAYLOAD_BYTES_MAX) -> None:
        loop = asyncio.get_running_loop()
        metadata.attach(loop)
        self.name = name
        self.tablet_id = tablet_id
        self.raft = Raft(name, recovered, timing)
        super().__init__(loop, self.raft.state, payload_bytes_max, UNCOMMITTED_BYTES_MAX)
        self.port = ReplicaLog(log, loop, self.marks, self._encode_config, self._decode_config)
        try:
            self.machine = make_machine(self.port)
            self.driver = Driver(self.raft, loop, clock=clock, random=random, log=self.port, metadata=metadata,
                                 transport=transport, machine=self.machine, callers=self, owner=owner, stamp=stamp)
        except BaseException:
            self.port.close()
            raise
        self.port.events = Events(self.driver.durable, self.driver.dropped, owner.failed)
        self._loop = loop
        self._names = transport.names
        self._now_us = clock.now_us
        self._owner = owner
        self._reads = Reads(loop, self.driver.feed)
        self._asked: set[asyncio.Future[Refusal | None]] = set()    # requests that the core has not completed
        self._ended_by: str | None = None

    # -- life cycle ----------------------------------------------------------------------------------------------------
    def start(self) -> None:
        """Join the group, and apply the operations that were committed earlier."""
        self.machine.commit(self.raft.state.commit_index)
        self.driver.start()

    @property
    def has_ended(self) -> bool:
        return self._ended_by is not None

    def end(self, why: str) -> None:
        """Stop the member, and fail all waiting callers."""
        self._ended_by = why
        self.driver.close()
        self._timeouts.close()
        fail_calls(self.driver.unstepped(), ReplicaClosed(why))
        self._rounds.fail_all(why)
        self._reads.fail_all(ReplicaClosed(why))
        for future in self._asked:
            if not future.done():
                future.set_exception(ReplicaClosed(why))

    # -- status --------------------------------------------------------------------------------------------------------
    @property
    def leader(self) -> str | None:
        """The known leader, or None if this replica has not heard from one for an election timeout."""
        state = self.raft.state
        if state.leadership is None and self._now_us() >= state.withhold_until_us:
            return None
        return state.leader_id

    def not_leader(self) -> NotLeader:
        """The error for a caller that needs the leader."""
        leader = self.leader
        if leader is None or leader == self.name:
            return NotLeader()
        return NotLeader(leader=leader, address=self._owner.address_of(leader))

    def status(self) -> Status:
        """Return the Raft core's status."""
        return self.raft.status()

    def last_op_id(self, committed: bool) -> OpId:
        """Return the last received or committed OpId."""
        state = self.raft.state
        return state.terms.opid_at(state.commit_index) if committed else state.last_received

    # -- requests ------------------------------------------------------------------------------------------------------
    async def read_barrier(self, timeout: float | None) -> int:
        """Wait until all writes acknowledged before now are applied. Raises NotLeader or Timeout."""
        self._require_open()
        if not self.is_leader:
            raise self.not_leader()
        return await completed(self._reads.ask(), timeout, False)

    def hurry_commit(self) -> None:
        """If a leader's commit index is waiting for operations to carry it, send it now, in the requests of a read."""
        lead = self.raft.state.leadership
        if lead is not None and lead.send_commit_us is not None:
            self.driver.feed(ReadBarrier(ReadGroup()))

    async def until_applied(self, index: int) -> None:
        """Wait until the state machine has applied `index`."""
        if index > self.machine.applied:
            self._require_open()
            await self._reads.until_applied(index)

    async def ask(self, make: Callable[[object], Input], timeout: float | None, *, until_applied: bool = False
                  ) -> Refusal | None:
        """Feed the core the request that `make` builds for a token. Returns why it was rejected, or None once it is
        done.

        With `until_applied`, the request becomes an operation and is done when that is applied.
        """
        self._require_open()
        future: asyncio.Future[Refusal | None] = self._loop.create_future()
        self._asked.add(future)         # so that end() can fail it if the core never responds
        future.add_done_callback(self._asked.discard)
        self.driver.feed(make(future if until_applied else Ask(future)))
        return await completed(future, timeout, True)

    def _require_open(self) -> None:
        """Raise ReplicaClosed after end(): a caller that began to wait now would never be notified."""
        if self._ended_by is not None:
            raise ReplicaClosed(self._ended_by)

    # -- ports.Callers -------------------------------------------------------------------------------------------------
    def read_ready(self, token: object, index: int) -> None:
        assert isinstance(token, ReadGroup)
        self._reads.ready(token, index, self.machine.applied)

    def not_leading(self) -> None:
        self._reads.fail_unready(self.not_leader())

    def completed(self, token: object, refusal: Refusal | None) -> None:
        if isinstance(token, Ask):
            token.complete(refusal)
        elif refusal is None:
            return
        elif isinstance(token, ReadGroup):
            if refusal is Refusal.NOT_READY:
                self._reads.not_ready(token)
            else:
                self._reads.failed(token, self.not_leader())
        elif isinstance(token, list):
            fail_calls(token, self.not_leader() if refusal is Refusal.NOT_LEADER else Aborted(refusal.value))
        elif isinstance(token, asyncio.Future) and not token.done():
            token.set_result(refusal)

    # -- callbacks of the log port -------------------------------------------------------------------------------------
    def _encode_config(self, config: Config) -> bytes:
        return config_record(self.tablet_id, self.raft.state.configs.committed, config, self._names)

    def _decode_config(self, record: bytes, index: int) -> Config:
        return record_config(record, index, self._names)
