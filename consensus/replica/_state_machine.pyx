# cython: boundscheck=True, nonecheck=True, wraparound=True, embedsignature=False
"""The native base of MachineApplier (state_machine.py), which applies each committed batch to a user's state machine.

Hooks that the subclass provides: _fetch() for operations that the log cache lacks, and _await() for an asynchronous
state machine. Runs on one loop's thread and opens nothing.
"""
from consensus.member.rounds cimport Failure
from kudu_storage._native.base.follow_ups cimport begin_callback, follow_up, run_follow_ups
from kudu_storage._native.base.loop_time cimport loop_time, own_time

import asyncio

cdef double SLICE_S = 0.005
THIS_CALLBACK = object()


cdef class ApplierBase:
    def __init__(self, machine, log, loop, applied, commits_until, on_applied, on_failed):
        self.machine = machine
        self.applied = self.committed = applied
        self.commits_until = commits_until
        self._log = log
        self._loop = loop
        self._time = own_time(loop)
        self._on_applied = on_applied
        self._on_failed = on_failed

    # -- ports.StateMachine --------------------------------------------------------------------------------------------
    def begin(self, runs, payload):
        """Do nothing: operations are read from the log once they are committed."""

    def safe_time(self, timestamp):
        """Do nothing: reads wait for an index, not for a timestamp."""

    def commit(self, int64_t index):
        if index <= self.committed:
            return
        self.committed = index
        if not self._busy and not self._held:
            self._busy = True
            follow_up(self._loop, self._apply_slice)

    # -- time slices ---------------------------------------------------------------------------------------------------
    def _resume(self):
        if self.applied < self.committed and not self._busy:
            self._busy, self._spent_s = True, 0
            self._loop.call_soon(self._apply_slice)

    def _become_idle(self):
        self._busy = False
        idle, self._idle = self._idle, None
        if idle is not None and not idle.done():
            idle.set_result(None)

    def _apply_slice(self):
        if self._closed or self._held:
            self._become_idle()
            return
        self._busy = False
        cdef bint is_outermost = begin_callback(self._loop)
        try:
            self._apply_cached()
        except BaseException as error:
            self._on_failed(error)
            if not isinstance(error, Exception):        # an operation is partly applied, and the program is exiting
                raise
        finally:
            if is_outermost:
                run_follow_ups()

    cdef int _apply_cached(self) except -1:
        cdef double begun_s = loop_time(self._time) - self._spent_s
        while self.applied < self.committed:
            if self._spent_s > SLICE_S:      # yield (state_machine.A2), even if each result triggers another commit
                self._resume()
                break
            found = self._log.applicable(self.applied + 1, self.committed)
            if found is None:
                self._fetch()
                break
            if self._is_async:
                self._await([found])
                break
            self._deliver(found.runs, self._results(found.operations))
            self._spent_s = loop_time(self._time) - begun_s
        return 0

    # -- applying ------------------------------------------------------------------------------------------------------
    def _apply(self, found):
        self._deliver(found.runs, self._results(found.operations))

    def _finish(self, found, list results not None):
        self._deliver(found.runs, results)

    cdef list _results(self, list operations):
        """Call the user's apply() for each operation. No other Python code runs per operation."""
        cdef list results = []
        apply = self.machine.apply
        self.inside = THIS_CALLBACK
        try:
            for operation in operations:
                try:
                    results.append(None if operation.payload is None else apply(operation))
                except (Exception, asyncio.CancelledError) as error:
                    results.append(failure_of(error))
        finally:
            self.inside = None
        return results

    cdef int _deliver(self, list runs, list results) except -1:
        cdef tuple run = runs[-1]
        cdef int64_t last = run[2]
        cdef Py_ssize_t at = 0, count
        if last > self.commits_until:
            self._log.append_commits([run for run in runs if <int64_t> run[2] > self.commits_until])
        self.applied = last
        for run in runs:
            count = <int64_t> run[2] - <int64_t> run[1] + 1
            self._on_applied(run[0], run[1], results if len(runs) == 1 else results[at:at + count])
            at += count
        return 0


def failure_of(error):
    if not isinstance(error, asyncio.CancelledError):
        return Failure(error)
    # A proposer that received the CancelledError itself would think that it had been cancelled.
    failure = RuntimeError("apply() was cancelled because something that it awaited was cancelled")
    failure.__cause__ = error
    return Failure(failure)
