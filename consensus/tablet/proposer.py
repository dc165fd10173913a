"""Writes and schema changes of a tablet's leader: checked, proposed once, answered.

L1  A write is checked against the tablet as the end of the log leaves it. So writes wait while a new leader applies
    what earlier terms left, and while a schema change is under way.
L2  Exactly once: by L1 each earlier write with a request id is either applied, and its answer remembered, or is one of
    this term's that are under way. An attempt that comes meanwhile gets the same answer.
L3  A replica that stops leading tells writers with a request id at once, since by L2 they may ask the next leader.
    Others wait until their operation is applied or replaced.
Runs on one loop's thread.
"""
from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from consensus.raft.effects import Role
from consensus.raft.messages import Run
from consensus.replica.member import Member
from consensus.replica.rounds import Call
from consensus.tablet import answers
from consensus.tablet.shared import Shared
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_storage.common.hybrid_clock import AHEAD_US_MAX, HybridClock, system_us
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.limits import MIB
from kudu_storage.errors import KuduStorageError
from kudu_storage.replicated import STALE, Proposal, append_proposals, timestamp_of
from kudu_storage.replicated.admission import Admission, why_not_altered
from kudu_storage.replicated.store import ReplicaStore
from kudu_storage.rpc.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Request, Trace
from kudu_storage.tablet.metadata import SchemaChange

CLIENT_ID_BYTES_MAX: Final = 256
# Of writes that wait by L1. More are told to come again.
HELD_BYTES_MAX: Final = 16 * MIB
# So long a write without a request id waits for a group that decides nothing.
UNDECIDED_S: Final = 60.0
_COMMIT_WAIT: Final = 2         # kudu.ExternalConsistencyMode
_RequestKey = tuple[bytes, int]


class Stamped(NamedTuple):
    """The raft.messages.Payload of a tablet's proposals, and the first one's timestamp."""

    proposals: list[Proposal]
    timestamp: int

    def write_to(self, log: Any, runs: Sequence[Run]) -> Any:
        """log: a member's LogPort."""
        term, first = runs[0].term, runs[0].first
        return log.append_in_place(
            first, lambda writer: append_proposals(writer, self.proposals, term, first, self.timestamp))


def stamp(clock: HybridClock, proposals: list[Proposal], first: int) -> tuple[Stamped, int]:
    """replica.ports.Stamp. Each operation has a timestamp of its own: versions of rows are told apart by them."""
    last = first + len(proposals) - 1
    clock.observe(last)
    return Stamped(proposals, first), last


class _Write:
    """The attempts that wait for one write: a replica.rounds.Outcome."""

    __slots__ = ("_answer", "_key", "_under_way", "requests")

    def __init__(self, request: Request, answer: Callable[[Request, bytes], None], key: _RequestKey | None,
                 under_way: dict[_RequestKey, _Write]) -> None:
        self.requests = [request]
        self._answer, self._key, self._under_way = answer, key, under_way

    def done(self) -> bool:
        return not self.requests

    def set_result(self, response: bytes) -> None:
        for request in self._take():
            self._answer(request, response)

    def set_exception(self, error: Exception) -> None:
        refusal = error if isinstance(error, TabletRefusal) else answers.of_member(error)
        for request in self._take():
            answers.refuse_write(request, refusal)

    def _take(self) -> list[Request]:
        requests, self.requests = self.requests, []
        if self._key is not None:
            del self._under_way[self._key]
        return requests


class Proposer:
    """See above."""

    def __init__(self, shared: Shared, store: ReplicaStore, member: Member, held_trace: Trace) -> None:
        self._held_trace = held_trace
        self._shared = shared
        self._store = store
        self._member = member
        self._state = member.raft.state
        self._admission: Admission | None = None        # None: writes wait (L1), or this replica does not lead
        self._altering: asyncio.Future[None] | None = None
        self._held: list[tuple[Proposal, Request]] = []
        self._held_bytes = 0
        self._want_admission: list[asyncio.Future[None]] = []
        self._under_way: dict[_RequestKey, _Write] = {}
        self._ended_by: str | None = None

    # -- writes --------------------------------------------------------------------------------------------------------
    def write(self, write: Proposal, request: Request) -> None:
        """The request is answered, now or later."""
        try:
            self._write(write, request)
        except TabletRefusal as refusal:
            answers.refuse_write(request, refusal)
        except Exception as error:
            request.set_exception(error)

    def _write(self, write: Proposal, request: Request) -> None:
        answer = _answer_after_wait if write.consistency == _COMMIT_WAIT else Request.set_result
        key = None
        if request.request_id is not None:
            key = _key_of(request.request_id)
            if self._is_known(key, request, answer):
                return
            write.request_id = request.request_id.SerializeToString()
        self._check_terms(write)
        if self._admission is None or self._state.leadership is None:
            self._hold(write, request)
            return
        unfit = self._admission.check(write)
        if unfit is not None:
            raise answers.unfit(unfit)
        waiting = _Write(request, answer, key, self._under_way)
        self._propose(write, Call(waiting, 1, False), UNDECIDED_S if key is None else None)
        if key is not None:
            self._under_way[key] = waiting

    def _is_known(self, key: _RequestKey, request: Request, answer: Callable[[Request, bytes], None]) -> bool:
        """L2."""
        if key in self._under_way:
            attempts = self._under_way[key].requests
            request.trace = attempts[0].trace
            attempts.append(request)
            return True
        response = self._store.results.find(*key)
        if response is STALE:
            raise CallRefused(f"Incomplete: Request with id {{ client_id: {key[0].decode('ascii', 'replace')!r} "
                              f"seq_no: {key[1]} }} is stale.", code=RpcCode.ERROR_REQUEST_STALE)
        if response is not None:
            answer(request, response)
        return response is not None

    def _check_terms(self, write: Proposal) -> None:
        """What does not depend on the rows."""
        if not self._shared.scheduler.has_room:
            raise answers.throttled("rejecting write request: soft memory limit exceeded")
        propagated, clock = write.propagated_timestamp, self._shared.clock
        if propagated:
            if not clock.believes(propagated):
                raise TabletRefusal(TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT,
                                    f"the propagated timestamp is over {AHEAD_US_MAX} us ahead of this server's clock")
            clock.observe(propagated)
        if write.has_transaction or not write.consistency:
            what = "multi-row transactions are" if write.has_transaction else "this external consistency mode is"
            raise TabletRefusal(TabletError.UNKNOWN_ERROR, AppStatus.NOT_SUPPORTED, f"{what} not supported")

    def _hold(self, write: Proposal, request: Request) -> None:
        self._require_leading()
        if self._held_bytes > HELD_BYTES_MAX:
            raise answers.throttled(f"rejecting write request: over {HELD_BYTES_MAX} bytes of writes wait for a schema "
                                    "change, or for a new leader to apply its log")
        request.trace = self._held_trace
        self._held.append((write, request))
        self._held_bytes += request.size_bytes

    def _propose(self, proposal: Proposal, call: Call, timeout_s: float | None) -> None:
        try:
            self._member.propose(call, [proposal], proposal.size_bytes, timeout_s)
        except KuduStorageError as error:
            raise answers.of_member(error) from None

    def _require_leading(self) -> None:
        if self._ended_by is not None or self._state.leadership is None:
            raise self._not_leading()

    def _not_leading(self) -> TabletRefusal:
        if self._ended_by is not None:
            return answers.not_running(self._ended_by)
        role = self._state.role
        return answers.not_leader(self._member.name,
                                  role.name if role in (Role.LEARNER, Role.NON_PARTICIPANT) else "FOLLOWER")

    # -- writes of this process ----------------------------------------------------------------------------------------
    async def until_writable(self) -> Admission:
        """Until this leader has applied all of earlier terms (L1). Raises TabletRefusal."""
        while True:
            self._require_leading()
            if self._admission is not None:
                return self._admission
            self._want_admission.append(self._shared.loop.create_future())
            await self._want_admission[-1]

    async def write_own(self, write: Proposal, term: int) -> bytes:
        """Proposed in this term or not at all; its WriteResponsePB, once it is applied. Raises TabletRefusal."""
        admission = await self.until_writable()
        if self._state.term != term:
            raise self._not_leading()
        unfit = admission.check(write)
        if unfit is not None:
            raise answers.unfit(unfit)
        done: asyncio.Future[bytes] = self._shared.loop.create_future()
        self._propose(write, Call(done, 1, False), None)
        try:
            return await done
        except KuduStorageError as error:
            raise answers.of_member(error) from None

    # -- schema changes ------------------------------------------------------------------------------------------------
    async def alter(self, request: Any) -> int:
        """An AlterSchemaRequestPB, until it is applied; its timestamp, 0 if it was done before. Raises TabletRefusal.
        """
        try:
            change = SchemaChange.of_request(request)
        except KuduStorageError as error:
            raise TabletRefusal(TabletError.INVALID_SCHEMA, AppStatus.INVALID_ARGUMENT, error.detail) from None
        while not self._has(change):
            self._require_leading()
            if self._admission is not None:
                return await self._propose_alteration(Proposal.alteration(request.SerializeToString()), change)
            await self.until_writable()
        return 0

    def _has(self, change: SchemaChange) -> bool:
        if self._ended_by is not None:
            raise self._not_leading()
        view = self._store.rows.view
        if view.schema_version > change.version:
            raise TabletRefusal(TabletError.TABLET_HAS_A_NEWER_SCHEMA, AppStatus.INVALID_ARGUMENT,
                                "Tablet has a newer schema")
        if view.schema_version == change.version and view.schema != change.schema:
            raise TabletRefusal(TabletError.MISMATCHED_SCHEMA, AppStatus.CORRUPTION,
                                f"the tablet's schema of version {change.version} has other columns")
        return view.schema_version == change.version

    async def _propose_alteration(self, proposal: Proposal, change: SchemaChange) -> int:
        why_not = why_not_altered(self._store.rows.schema, change.schema)
        if why_not is not None:
            raise TabletRefusal(TabletError.INVALID_SCHEMA, AppStatus.INVALID_ARGUMENT, why_not)
        done: asyncio.Future[None] = self._shared.loop.create_future()
        self._propose(proposal, Call(done, 1, False), None)
        before, self._admission, self._altering = self._admission, None, done
        done.add_done_callback(lambda _: self._altered(done, before))
        try:
            await asyncio.shield(done)
        except KuduStorageError as error:
            raise answers.of_member(error) from None
        return proposal.timestamp

    def _altered(self, done: asyncio.Future[None], before: Admission | None) -> None:
        was_refused = done.exception() is not None
        if self._altering is done:
            self._altering = None
            # Writes before a change that was refused may not be applied yet: their rows' numbers are in `before`.
            self._admission = before if was_refused else self._new_admission()
            self._release()

    # -- what the tablet tells -----------------------------------------------------------------------------------------
    def applied(self, index: int) -> None:
        """Operations up to this one are applied."""
        if self._admission is None and self._altering is None and self._ended_by is None:
            lead = self._state.leadership
            if lead is not None and index >= lead.first_index:
                self._admission = self._new_admission()
                self._release()

    def _new_admission(self) -> Admission:
        store = self._store
        return Admission(store.metadata.message, store.rows.view.layout, store.applier.auto_counter,
                         self._shared.frame_bytes_max)

    def role_changed(self) -> None:
        """Whatever term this replica led is over (L3)."""
        altering, self._altering, self._admission = self._altering, None, None
        if altering is not None and not altering.done():
            altering.set_exception(self._not_leading())
        for waiting in list(self._under_way.values()):
            waiting.set_exception(self._not_leading())
        self._release()

    def end(self, why: str) -> None:
        self._ended_by = why
        self.role_changed()

    def _release(self) -> None:
        """What waits tries again."""
        held, self._held, self._held_bytes = self._held, [], 0
        for write, request in held:
            self.write(write, request)
        waiting, self._want_admission = self._want_admission, []
        for future in waiting:
            if not future.done():
                future.set_result(None)


def _key_of(request_id: Any) -> _RequestKey:
    client = request_id.client_id
    if type(client) is str:
        client = client.encode()
    if len(client) > CLIENT_ID_BYTES_MAX:
        raise answers.unparsed(f"a client id of {len(client)} bytes; {CLIENT_ID_BYTES_MAX} is the limit")
    return client, request_id.seq_no


def _answer_after_wait(request: Request, response: bytes) -> None:
    """COMMIT_WAIT: not before this machine's clock has passed the write's timestamp."""
    ahead_us = min(to_micros(timestamp_of(response)) + 1 - system_us(), AHEAD_US_MAX)
    asyncio.get_running_loop().call_later(max(ahead_us, 0) / 1e6, request.set_result, response)
