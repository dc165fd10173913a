"""The write path of a tablet's leader: validates writes and schema changes, proposes each once, and responds.

- A write is validated against the tablet's state at the end of the log. So writes wait while a new leader applies the
  operations of earlier terms, and while a schema change is in flight.
- Writes are applied exactly once. Because of that wait, each earlier write with a request id is either applied, with
  its response in the result tracker, or in flight in this term. A retry gets the same response.
- A replica that loses leadership fails writes with a request id at once, since they can safely be retried at the next
  leader. Other writes wait until their operation is applied or replaced.
Runs on one loop's thread.
"""
import asyncio
from collections.abc import Awaitable
from typing import Any, Final

from consensus.member.member import Member
from consensus.raft.effects import Role
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica._native import ProposerBase
from kudu_servers.tablet_replica.decider import Decider
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.background.tasks import shielded
from kudu_storage.common.limits import MIB
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.services import Request, Trace
from kudu_storage.table.column_settings import column_name, version_column_id
from kudu_storage.table.conditions import HOLD_MS_MAX
from kudu_storage.tablet.replica.replicated import Proposal
from kudu_storage.tablet.replica.replicated.admission import Admission, why_not_altered
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.stores.metadata import SchemaChange

# The most bytes of writes that may wait. Further writes are rejected with a retriable error.
HELD_BYTES_MAX: Final = 16 * MIB


class Proposer(ProposerBase):
    """Proposes the writes and schema changes of one tablet. write() is in the base class."""

    def __init__(self, shared: Shared, store: ReplicaStore, member: Member, held_trace: Trace) -> None:
        super().__init__(shared, store, member)
        self._held_trace = held_trace
        self._shared = shared
        self._store = store
        self._state = member.raft.state     # only its term and role are read, which the fast path never changes
        self._altering: asyncio.Future[None] | None = None
        self._held: list[tuple[Proposal, Request]] = []
        self._held_bytes = 0
        self._want_admission: list[asyncio.Future[None]] = []
        self._ended_by: str | None = None
        self._decider = Decider(shared, store, member, self)
        self.quiet = self._decider.quiet

    # -- writes --------------------------------------------------------------------------------------------------------
    def _hold(self, write: Proposal, request: Request) -> None:
        self._require_leading()
        if self._held_bytes > HELD_BYTES_MAX:
            raise responses.throttled(f"rejecting write request: over {HELD_BYTES_MAX} bytes of writes wait for a "
                                      "schema change, or for a new leader to apply its log")
        request.trace = self._held_trace
        self._held.append((write, request))
        self._held_bytes += request.size_bytes

    def _require_leading(self) -> None:
        if self._ended_by is not None or self._state.leadership is None:
            raise self._not_leading()

    def _not_leading(self) -> TabletRefusal:
        if self._ended_by is not None:
            return responses.not_running(self._ended_by)
        role = self._state.role
        return responses.not_leader(self._member.name,
                                  role.name if role in (Role.LEARNER, Role.NON_PARTICIPANT) else "FOLLOWER")

    # -- writes of this process ----------------------------------------------------------------------------------------
    async def until_writable(self) -> Admission:
        """Wait until this leader has applied all operations of earlier terms. Raises TabletRefusal."""
        while True:
            self._require_leading()
            if self._admission is not None:
                return self._admission
            self._want_admission.append(self._shared.loop.create_future())
            await self._want_admission[-1]

    async def write_own(self, write: Proposal, term: int) -> bytes:
        """Propose a write in `term` only, and return its WriteResponsePB once it is applied. Raises TabletRefusal."""
        admission = await self.until_writable()
        if self._state.term != term:
            raise self._not_leading()
        unfit = admission.check(write)
        if unfit is not None:
            raise responses.unfit(unfit)
        self._propose(write, done := self._shared.loop.create_future())
        return await _response_of(done)

    async def decide_own(self, write: Proposal) -> bytes:
        """Like write_own(), for a write with conditions, which hold in any term."""
        await self.until_writable()
        self._decider.add(write, done := self._shared.loop.create_future(), len(write.conditions or b""), None)
        return await _response_of(shielded(done))

    # -- schema changes ------------------------------------------------------------------------------------------------
    async def alter(self, request: Any) -> int:
        """Apply an AlterSchemaRequestPB. Returns its timestamp, or 0 if it was applied before. Raises TabletRefusal."""
        try:
            change = SchemaChange.of_request(request)
        except KuduStorageError as error:
            raise TabletRefusal(TabletError.INVALID_SCHEMA, AppStatus.INVALID_ARGUMENT, error.detail) from None
        while not self._has(change):
            await self.until_writable()
            if self.is_deciding:        # It must not come within a transaction, which it would abort.
                await self._decider.hold(holder := id(request), HOLD_MS_MAX)
                self._decider.renew(holder, 0)
            if self._admission is not None and not self._has(change):
                return await self._propose_alteration(Proposal.alteration(request.SerializeToString()), change)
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
                                f"the tablet already has a different schema with version {change.version}")
        return view.schema_version == change.version

    async def _propose_alteration(self, proposal: Proposal, change: SchemaChange) -> int:
        why_not = why_not_altered(self._store.rows.schema, change.schema)
        if why_not is not None:
            raise TabletRefusal(TabletError.INVALID_SCHEMA, AppStatus.INVALID_ARGUMENT, why_not)
        done: asyncio.Future[None] = self._shared.loop.create_future()
        self._propose(proposal, done)
        before, self._admission, self._altering = self._admission, None, done
        done.add_done_callback(lambda _: self._altered(done, before))
        try:
            await shielded(done)
        except KuduStorageError as error:
            raise responses.of_member(error) from None
        return proposal.timestamp

    def _altered(self, done: asyncio.Future[None], before: Admission | None) -> None:
        was_refused = done.exception() is not None
        if self._altering is done:
            self._altering = None
            # Writes before a rejected change may not be applied yet, and `before` has their auto-incrementing counter.
            self._admission = before if was_refused else self._new_admission()
            self._release()

    # -- events of the tablet ------------------------------------------------------------------------------------------
    def _caught_up(self) -> None:
        """Release the waiting writes, now that this leader has applied all operations of earlier terms."""
        if self._altering is None and self._ended_by is None:
            self._admission = self._new_admission()
            self._release()

    def _new_admission(self) -> Admission:
        store = self._store
        column_id = version_column_id(store.metadata.message.extra_config)
        # A master that does not know the setting may have dropped the column.
        self._has_version_column = column_name(store.rows.schema, column_id) is not None
        return Admission(store.metadata.message, store.rows.view.layout, store.rows.auto_counter,
                         self._shared.frame_bytes_max, column_id if self._has_version_column else None)

    def role_changed(self) -> None:
        """Fail the writes in flight, because any term that this replica led is over."""
        altering, self._altering, self._admission = self._altering, None, None
        if altering is not None and not altering.done():
            altering.set_exception(self._not_leading())
        if self.is_deciding:
            self._decider.fail_all(self._not_leading())
        for waiting in list(self._in_flight.values()):
            waiting.set_exception(self._not_leading())
        self._release()

    def end(self, why: str) -> None:
        self._ended_by = why
        self.role_changed()

    def _release(self) -> None:
        """Retry the writes and callers that were waiting."""
        if self.is_deciding:
            self._decider.wake()
        held, self._held, self._held_bytes = self._held, [], 0
        for write, request in held:
            self.write(write, request)
        waiting, self._want_admission = self._want_admission, []
        for future in waiting:
            if not future.done():
                future.set_result(None)


async def _response_of(done: Awaitable[bytes]) -> bytes:
    try:
        return await done
    except KuduStorageError as error:
        raise responses.of_member(error) from None
