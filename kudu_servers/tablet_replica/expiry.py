"""Expires the rows of a replica whose table has a ttl. Each replica keeps its retention clock, and the leader deletes.

A delete is decided like a client's, so a row that is refreshed meanwhile stays, and other writes pass between batches.
Runs on one loop's thread; threads read the rows and store the clock.
"""
import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Any

from consensus.member.member import Member
from consensus.transport.codes import TabletRefusal
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica.proposer import Proposer
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.table.column_settings import ttl_of
from kudu_storage.table.conditions import EVERY_ROW
from kudu_storage.table.row_writes import RowRequest
from kudu_storage.table.wire_conditions import expected_rows_field
from kudu_storage.tablet.expiry.passes import RETRY_S, Expiry, no_ttl
from kudu_storage.tablet.replica.replicated import Proposal
from kudu_storage.tablet.replica.replicated.store import ReplicaStore

_log = logging.getLogger(__name__)


class ReplicaExpiry:
    def __init__(self, store: ReplicaStore, member: Member, proposer: Proposer) -> None:
        self._store, self._member, self._proposer = store, member, proposer
        self._expiry: Expiry | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_due = asyncio.Event()
        self._in_threads: set[asyncio.Future[Any]] = set()
        self._has_ended = False

    def follow_ttl(self) -> None:
        """Call it once the replica runs, and after each alteration."""
        self._is_due.set()
        if self._seconds is not None and not self._has_ended and (self._task is None or self._task.done()):
            self._task = start_task(self._keep(), name="expire rows")

    def end(self) -> None:
        self._has_ended = True
        if self._task is not None:
            self._task.cancel()

    async def quiet(self) -> None:
        """After end(), wait until no thread uses the tablet."""
        await asyncio.gather(*self._in_threads, *filter(None, [self._task]), return_exceptions=True)

    def stats(self) -> dict[str, Any] | None:
        return None if self._expiry is None or self._seconds is None else self._expiry.stats()

    async def run_pass(self) -> int:
        """Delete the rows that are expired now, and return their number. Raises TabletRefusal, KuduStorageError."""
        await self._proposer.until_writable()
        expiry, row_count = await self._current(), 0
        with expiry.running():
            requests = expiry.requests()
            while (request := await self._in_thread(next, requests, None)) is not None:
                response = pb.WriteResponsePB.FromString(await self._proposer.decide_own(self._proposal(request)))
                row_count += expiry.count(request, len(response.per_row_errors))
        return row_count

    @property
    def _seconds(self) -> float | None:
        ttl = ttl_of(self._store.metadata.message.extra_config, self._store.rows.schema)
        return None if ttl is None else ttl.seconds

    async def _current(self) -> Expiry:
        if (seconds := self._seconds) is None:
            raise no_ttl()
        if (expiry := self._expiry) is None or expiry.seconds != seconds:
            store = self._store
            expiry = self._expiry = await self._in_thread(Expiry, store.rows, store.maintenance, seconds)
        return expiry

    async def _keep(self) -> None:
        was_failing = False
        while self._seconds is not None:
            self._is_due.clear()
            try:
                await (self.run_pass() if self._member.is_leader
                       else self._in_thread((await self._current()).clock.advance))
                was_failing = False
            except TabletRefusal:       # It no longer leads, or an alteration has come between.
                pass
            except (KuduStorageError, OSError, MemoryError) as error:
                if not was_failing:
                    _log.warning("tablet %s: expiring rows failed, and will be retried: %s", self._store.tablet_id,
                                 error)
                was_failing = True
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if self._expiry is None else self._expiry.interval_s):
                    await self._is_due.wait()

    async def _in_thread[Result](self, function: Callable[..., Result], *arguments: Any) -> Result:
        if self._has_ended:
            raise responses.not_running("the replica has stopped")
        self._in_threads.add(running := in_thread(function, *arguments))
        running.add_done_callback(self._in_threads.discard)
        return await shielded(running)

    def _proposal(self, request: RowRequest) -> Proposal:
        _, rows, indirect = request.batch.encoded()
        message = pb.WriteRequestPB(tablet_id=self._store.tablet_id.encode(),
                                    row_operations={"rows": rows, "indirect_data": indirect})
        request.batch.client_schema.to_pb(message.schema)
        return Proposal.write(message.SerializeToString() + expected_rows_field(request.conditions[EVERY_ROW]))
