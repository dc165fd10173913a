"""The backend of a tablet that this process has open for writing. opening.py creates it."""
from collections.abc import Callable
from typing import Any

from kudu_storage._native.base import StepLock, finalizer, interruptible, uninterrupted
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import Ttl, column_name, ttl_of
from kudu_storage.table.open_transactions import abort_transactions, require_no_transaction
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.transaction import Staging
from kudu_storage.tablet.backends.base import WritableTabletBackend
from kudu_storage.tablet.backends.log_sink import WalSink
from kudu_storage.tablet.backends.options import Options, scrub_options
from kudu_storage.tablet.backends.reading import InProcessBackend
from kudu_storage.tablet.expiry.thread import ExpiryThread
from kudu_storage.tablet.maintenance.compaction_policy import CompactionPolicy
from kudu_storage.tablet.maintenance.operations import Done, Maintenance
from kudu_storage.tablet.replica.copy.held_files import FileHolder
from kudu_storage.tablet.replica.lifecycle.maintained import MaintainedTablet, SchedulerBudget
from kudu_storage.tablet.scheduler import Scheduler
from kudu_storage.tablet.writes.leader import AnyLeader
from kudu_storage.tablet.writes.open_sessions import ClosingSessions
from kudu_storage.tablet.writes.sole_leader import SoleLeader
from kudu_storage.tablet.writes.staged_write import StagedWrite
from kudu_storage.wal.log import BaseLog
lazy from kudu_storage.tablet.expiry.passes import Expiry, no_ttl, run_pass
lazy from kudu_storage.tablet.scrub.tablets import tablet_listing
lazy from kudu_storage.tablet.writes.arrow_writes import write_arrow
lazy from kudu_storage.wal.scrub.store_scrub import start_scrub


class LocalTabletBackend(InProcessBackend, WritableTabletBackend):
    def __init__(self, roots: ServerRoots, leader: SoleLeader, sink: WalSink, maintenance: Maintenance,
                 holder: FileHolder) -> None:
        super().__init__(roots, leader.rows, leader, maintenance.table_id)
        self.leader = leader
        self.sink = sink
        self.maintenance = maintenance
        self.maintained = MaintainedTablet(leader, sink.log, maintenance)
        self.holder = holder
        self._scheduler: Scheduler | None = None
        self._expiry: Expiry | None = None
        self._expiry_thread: ExpiryThread | None = None
        self._following = StepLock("a change of the ttl", held_long=True)
        self._last_store_stats: dict[str, Any] | None = None        # taken before close() releases the stores

    @property
    def table_name(self) -> str:
        return self.maintenance.table_name

    @property
    def log(self) -> BaseLog:
        return self.sink.log

    @property
    def version_column(self) -> str | None:
        return column_name(self.schema, self.leader.version_column_id)

    def refresh(self) -> None:
        self.rows.require_usable()

    def close(self, left_by: str | None) -> None:
        if not self.rows.is_of_this_process:
            return
        self.maintenance.require_outside()
        with uninterrupted:
            if self.rows.closed:
                return
            self.leader.end_transactions()
            abort_transactions(self)
            self._end_expiry()
            sessions = ClosingSessions(self.rows, left_by)
            interrupt = None
            try:
                with interruptible:
                    sessions.flush()
                    self._leave_scheduler()
                    self.maintenance.close()
            except BaseException as error:
                interrupt = error
                self.maintenance.close(at_once=True)
                self._leave_scheduler()
            try:
                self.holder.close()
                self.leader.close()
            finally:
                if self.rows.closed:
                    self._last_store_stats = self._store_stats()
                    self.rows.release()
                sessions.end(may_raise=interrupt is None)
            if interrupt is not None:
                raise interrupt

    @finalizer
    def __del__(self) -> None:
        maintained = getattr(self, "maintained", None)
        if maintained is not None:
            maintained.is_dropped = True
        self._end_expiry()

    # -- writing -------------------------------------------------------------------------------------------------------
    def writer(self) -> AnyLeader:
        self.rows.require_usable()
        return self.leader

    def write_arrow(self, data: Any, op: str, timeout: float | None, error_limit: int,
                    **hooks: Callable[..., bool]) -> WriteReport:
        self.rows.require_usable()
        return write_arrow(self.leader, data, op, timeout=timeout, error_limit=error_limit, **hooks)

    def new_staging(self) -> Staging:
        self.rows.require_usable()
        return StagedWrite(self.leader, self.reader_of)

    def alter(self, alterer: SchemaAlterer, timeout: float | None) -> Schema:
        schema = self.maintenance.alter(alterer, timeout=timeout)
        self.follow_ttl()
        return schema

    def set_history_seconds(self, history_seconds: int, timeout: float | None) -> None:
        self.maintenance.set_history_seconds(history_seconds, timeout=timeout)

    # -- expiry and scrub ----------------------------------------------------------------------------------------------
    @property
    def ttl(self) -> Ttl | None:
        return ttl_of(self.maintenance.extra_config, self.schema)

    def expire_rows(self, timeout: float | None) -> int:
        self.rows.require_usable()
        if (expiry := self._expiry) is None:
            raise no_ttl()
        require_no_transaction(self.tablet_id)
        return sum(run_pass(expiry, self.leader, timeout))

    def follow_ttl(self) -> None:
        """Expire rows by the table's present ttl."""
        with self._following:
            ttl, expiry = None if self.leader.is_read_only else self.ttl, self._expiry
            if (ttl and ttl.seconds) == (expiry and expiry.seconds):
                return
            self._end_expiry()
            self._expiry = ttl and Expiry(self.rows, self.maintenance, ttl.seconds, self.leader.new_batch)
            if self._expiry is not None and self._scheduler is not None:
                self._expiry_thread = ExpiryThread(self._expiry, self.leader)
                self._expiry_thread.start()

    def _end_expiry(self) -> None:
        if (thread := getattr(self, "_expiry_thread", None)) is not None:
            thread.end()

    def scrub_by(self, options: Options) -> None:
        """Begin the scrub that these options of `open()` ask for, unless it has begun."""
        if (wanted := scrub_options(options)) is None:
            return
        log = self.log._backend.writable()
        if (running := log.scrub) is None:
            start_scrub(log, wanted, tablet_listing(*self.holder.files))
        elif running.options != wanted:
            raise InvalidArgument(f"the tablet is shared with scrub={running.options.interval_s:g} and "
                                  f"scrub_rate={running.options.bytes_per_s}", path=self.path,
                                  advice="the same values, or close the tablet in all processes first")

    # -- maintenance ---------------------------------------------------------------------------------------------------
    def join_scheduler(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        scheduler.register(self.maintained)
        self.leader.set_budget(SchedulerBudget(scheduler, self.maintained))

    def _leave_scheduler(self) -> None:
        if self._scheduler is not None:
            self._scheduler.unregister(self.maintained)

    def flush(self) -> None:
        self.maintenance.flush_memory()
        self.maintenance.flush_all_deltas()

    def compact(self, budget: int) -> list[Done]:
        return self.maintenance.compact(CompactionPolicy(budget_bytes=budget))

    def stats(self) -> dict[str, Any]:
        return {
            "tablet_id": self.tablet_id, "table": self.table_name, "path": self.path, "term": self.leader.term,
            "in_flight": self.leader.in_flight, "applied_timestamp": self.rows.applied_timestamp,
            "history_mark": self.rows.history_mark, **self._store_stats(),
            "data_dirs": self.maintenance.data_dirs(), "rows": self.rows.counts(), "log": self.log.stats(),
            "block_cache": self.maintenance.cache_stats(), "maintenance": self._maintenance_stats(),
            **({} if self._expiry is None else {"ttl": self._expiry.stats()}),
            **({} if (scrub := self.log._backend.writable().scrub) is None else {"scrub": scrub.stats()}),
        }

    def _maintenance_stats(self) -> dict[str, Any]:
        """Return the maintenance mode, with the statistics and failures of background maintenance."""
        if self._scheduler is None:
            return {"mode": "manual"}
        return {"mode": "background", **self._scheduler.stats_of(self.maintained)}

    def _store_stats(self) -> dict[str, Any]:
        if self._last_store_stats is not None:
            return self._last_store_stats
        view = self.rows.view
        self.leader.move_anchors()
        return {"memrowset": view.memory[-1].stats(),
                "memrowsets_being_flushed": [store.id for store in view.memory[:-1]],
                "rowsets": len(view.flushed), "layout": self.maintenance.layout(),
                "anchors": [anchor.to_json() for anchor in self.log.anchors.holders()]}
