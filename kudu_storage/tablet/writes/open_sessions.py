"""Tracks open sessions, and handles their operations when their tablet is closed or the interpreter exits.

- An accepted operation is confirmed, or counted in an exception or a log message.
- A manual session is not flushed if an exception leaves its block, or that of its tablet. Nor does the exit flush it: a
  task may have failed in the middle of its batch long ago, and its exception has only kept the session alive.
- A session that was dropped and could not write all its operations stays open, so that closing reports them.
"""
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final, NoReturn, Protocol

from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.process.process_end import at_process_end, fail_exit
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.errors import KuduStorageError, LogPoisoned, OutcomeUnknown, RowErrors, RowsNotWritten
from kudu_storage.table.dropped_sessions import take_dropped
from kudu_storage.table.operations import FlushMode
lazy from kudu_storage._native.rows import RowBatch
lazy from kudu_storage.tablet.writes.leader import AnyLeader, WrittenRows

_log = get_logger(__name__)
DROPPED: Final = "the session was garbage collected without flush() or close()"
_PROGRAM_ENDED: Final = "the program ended before flush() or close()"


@dataclass(slots=True)
class Unfinished:
    """The operations of closed sessions that did not succeed, and that no call has reported."""

    unwritten_count: int = 0
    in_doubt_count: int = 0         # They were sent, and may or may not take effect.
    rejected: list[RowErrors] = field(default_factory=list)

    def add(self, other: Unfinished) -> None:
        self.unwritten_count += other.unwritten_count
        self.in_doubt_count += other.in_doubt_count
        self.rejected += other.rejected

    def log(self, why: str) -> None:
        """Log them, where no exception can be raised."""
        if self.unwritten_count:
            _log.warning("%d row operations of a session were not written: %s", self.unwritten_count, why)
        if self.in_doubt_count:
            _log.warning("%d row operations of a session may or may not have been written: %s", self.in_doubt_count,
                         why)
        for error in self.rejected:
            _log_rejected(error, why)


class OpenSession(Protocol):
    """The methods of a session (session.py) that this module uses."""

    @property
    def leader(self) -> AnyLeader: ...

    @property
    def flush_mode(self) -> FlushMode: ...

    @property
    def has_news(self) -> bool: ...

    def flush(self) -> None: ...

    def pending_batches(self) -> list[RowBatch]: ...

    def forget_reported(self) -> None: ...

    def keep_newer_rows(self) -> None: ...

    def give_up(self) -> Unfinished: ...

    def write_unobserved(self, why: str) -> None: ...

    def leave(self, *, flush: bool, why: str) -> bool: ...


_open: WeakMembers[OpenSession] = WeakMembers()
# By each open session's id(): its tablet's parts, which a garbage cycle would otherwise close first, or itself.
_kept: dict[int, object] = {}


def note_open(session: OpenSession, kept: object) -> None:
    _open.add(session)
    _kept[id(session)] = kept


def note_closed(session: OpenSession) -> None:
    """Unregister a closed session. Idempotent."""
    _open.discard(session)
    _kept.pop(id(session), None)


def open_sessions(rows: WrittenRows | None = None) -> list[OpenSession]:
    """Return the open sessions of one tablet, or of all."""
    return [session for session in _open if rows is None or session.leader.rows is rows]


def _log_rejected(error: RowErrors, why: str) -> None:
    """Log rejected rows, where no exception can be raised."""
    _log.warning("%s (%s)", error, why)


class ClosingSessions:
    """The sessions of a tablet that is being closed. Call flush() before its log is closed, and end() afterwards.

    `left_by` is the name of the exception that left the tablet's `with` block, in which case nothing is raised.
    """

    def __init__(self, rows: WrittenRows, left_by: str | None) -> None:
        self._rows, self._sessions = rows, open_sessions(rows)
        self._left_by = left_by
        self._unfinished = Unfinished()
        self._error: KuduStorageError | None = None

    def flush(self) -> None:
        """Flush each session, with its own timeout, unless it cannot tell which rows are newer than its own."""
        checked = []
        for session in self._sessions:      # first, because the rows of one would be newer ones to the next
            session.forget_reported()
            if self._left_by is None or session.flush_mode != "manual":
                with self._noting_errors():
                    session.keep_newer_rows()
                    checked.append(session)
        for session in checked:
            with self._noting_errors():
                if session.has_news:
                    session.flush()

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except RowErrors as error:
            self._unfinished.rejected.append(error)
        except KuduStorageError as error:
            self._error = self._error or error

    def end(self, *, may_raise: bool) -> None:
        """Close the sessions. Raises the gravest of their failures, or logs all of them if it may not raise."""
        unfinished = self._unfinished
        for session in self._sessions:
            unfinished.add(session.give_up())
        dropped_count = take_dropped(self._rows) if may_raise else 0
        unfinished.unwritten_count += dropped_count
        why = str(self._error) if self._error is not None else DROPPED if dropped_count else \
            "the tablet was closed" if self._left_by is None else f"the tablet's with block was left by {self._left_by}"
        if not may_raise or self._left_by is not None:
            unfinished.log(why)
        elif unfinished.unwritten_count or unfinished.in_doubt_count:
            for error in unfinished.rejected:
                _log_rejected(error, why)
            self._raise_for_unconfirmed(why)
        elif unfinished.rejected:
            raise RowErrors([row for error in unfinished.rejected for row in error.errors],
                            sum(error.count for error in unfinished.rejected))

    def _raise_for_unconfirmed(self, why: str) -> NoReturn:
        in_doubt = f"{self._unfinished.in_doubt_count} row operations that were sent may or may not have been written"
        if self._unfinished.unwritten_count:
            error = RowsNotWritten(self._unfinished.unwritten_count, why)
            if self._unfinished.in_doubt_count:
                error.intact = in_doubt
            raise error from self._error
        if isinstance(self._error, LogPoisoned):
            raise self._error
        raise OutcomeUnknown(f"the tablet is closed, and {in_doubt}",
                             advice="open it again, and check whether they took effect") from self._error


def _sessions_of_this_process() -> list[OpenSession]:
    return [session for session in open_sessions()
            if not session.leader.rows.closed and session.leader.rows.is_of_this_process]


def _flush_at_exit() -> None:
    """Flush the sessions at exit, but leave them open for the program's `atexit` functions. Failures are retried."""
    for session in _sessions_of_this_process():
        if session.has_news and session.flush_mode != "manual":
            session.write_unobserved(_PROGRAM_ENDED)


def _end_at_exit() -> None:
    for session in _sessions_of_this_process():
        if not session.leave(flush=session.flush_mode != "manual", why=_PROGRAM_ENDED):
            fail_exit()


at_process_end(flush=_flush_at_exit, end=_end_at_exit)
