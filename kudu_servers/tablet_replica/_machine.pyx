"""The native base of TabletMachine (machine.py), which applies each committed batch to a tablet's rows.

Hooks that the subclass provides: _has_backlog() and _wait_for_memory() when memory is full, _apply_alone() for an
operation that cannot be part of a batch, and _report_memory() to report memory use. The invariants of machine.py hold
here too. Runs on one loop's thread, except for the method that says otherwise.
"""

cdef enum:
    # How many bytes are applied between evictions of what all peers have from the log cache.
    EVICT_EVERY_BYTES = 64 << 10


cdef class MachineBase:
    cdef readonly int64_t applied, _committed
    cdef readonly CleanTimeBase clean
    cdef readonly object stages, _shared, _applier
    cdef public int64_t _report_at_bytes
    cdef public bint _in_pool, _closed
    cdef public object _idle
    cdef MemberBase member
    cdef object host, port, proposer, loop, time, scheduler
    cdef Durations durations
    cdef int64_t evict_at_bytes
    cdef double due_since_s     # when the next batch began to wait for being applied
    cdef bint is_due            # a batch is being applied, or is scheduled on the loop
    cdef bint is_stopped        # the next operation is applied alone

    def __init__(self, shared, store, host, CleanTimeBase clean not None, stages):
        self.applied = self._committed = store.rows.applied_index
        self.clean, self.stages, self.durations = clean, stages, stages.apply
        self._shared, self._applier, self.host = shared, store.applier, host
        self.loop, self.time, self.scheduler = shared.loop, own_time(shared.loop), shared.scheduler

    def report_to(self, MemberBase member not None, proposer):
        self.member, self.port, self.proposer = member, member.port, proposer

    # -- ports.StateMachine --------------------------------------------------------------------------------------------
    def begin(self, runs, payload):
        """Nothing is prepared before an operation is committed."""

    def commit(self, int64_t index):
        if index <= self._committed:
            return
        assert self.member is not None, "report_to() comes first"
        cdef double now = loop_time(self.time)
        self._committed = index
        self.stages.committed(index, now)
        if not self.is_due:
            self.is_due, self.due_since_s = True, now
            follow_up(self.loop, self._apply_next)

    def safe_time(self, timestamp):
        if self.applied == self._committed:
            self.clean.applied(self.applied, timestamp)
        else:
            self.clean.safe_behind(self._committed, timestamp)

    # -- applying batches ----------------------------------------------------------------------------------------------
    def _apply_next(self):
        if self._closed:
            return
        if self.scheduler.is_full and (not self.member.is_leader or self._has_backlog(self.member)):
            self._wait_for_memory()
            return
        if self.is_stopped:
            self._in_pool = True
            self._shared.slow_pool.submit(self._apply_alone, self._done)
            return
        try:
            applied = None if self.is_report_due() else self._applier.apply_short(self._committed)
        except Exception as error:
            self.host.fail(error)
            return
        if applied is None:
            self._in_pool = True
            self._shared.pool.submit(self._apply, self._done)
        else:
            self.finish_batch([applied])

    cdef bint is_report_due(self) except -1:
        return <int64_t> self._applier.applied_bytes >= self._report_at_bytes

    def _apply(self):
        """Apply the committed operations. Runs in the apply pool."""
        done = self._applier.apply(self._committed)
        if self.is_report_due():
            self._report_memory()
        return done

    def _done(self, outcome):
        self._in_pool = False
        if self._closed:
            if self._idle is not None:
                self._idle.set_result(None)
        elif isinstance(outcome, BaseException):
            self.host.fail(outcome)
        else:
            self.finish_batch(outcome)

    cdef int finish_batch(self, list outcome) except -1:
        cdef double now = loop_time(self.time)
        self.durations.add(now - self.due_since_s)
        self.due_since_s = now
        try:
            for applied in outcome:
                self.report(applied)
        except Exception as error:
            self.host.fail(error)
        self.is_due = self.applied < self._committed
        if self.is_due:
            follow_up(self.loop, self._apply_next)
        return 0

    cdef int report(self, applied) except -1:
        cdef bint was_alone = self.is_stopped
        self.applied, self.is_stopped = applied.last, applied.stopped
        self.clean.applied(self.applied, applied.ordered)
        for term, first, responses in applied.replies:
            self.member.deliver_results(term, first, responses)
        self.port.commits_queued()
        self.proposer.applied(self.applied)
        cdef int64_t applied_bytes = self._applier.applied_bytes
        if applied_bytes >= self.evict_at_bytes:
            self.evict_at_bytes = applied_bytes + EVICT_EVERY_BYTES
            self.host.update_log_retention()
        if was_alone:
            self.host.refresh_schema()
        return 0
