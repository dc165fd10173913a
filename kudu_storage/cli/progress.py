"""Shows the progress of long work on standard error: one updated line on a terminal, otherwise a line every ten
seconds.
"""
import sys
import time
from collections.abc import Callable

_LINE_EVERY_S = 10.0
_REDRAW_EVERY_S = 0.1


class StatusLine:
    """A line that shows the current activity. `clock` returns seconds, and is replaced in tests."""

    def __init__(self, *, quiet: bool = False, clock: Callable[[], float] = time.monotonic) -> None:
        self._quiet = quiet
        self._clock = clock
        self._terminal = sys.stderr.isatty()
        self._started = clock()
        self._next = self._started + (0.0 if self._terminal else _LINE_EVERY_S)
        self._drawn = False

    @property
    def elapsed_s(self) -> float:
        """The seconds since it was created; never 0."""
        return max(self._clock() - self._started, 1e-9)

    def is_due(self) -> bool:
        """Whether to show something now."""
        return not self._quiet and self._clock() >= self._next

    def show(self, text: str) -> None:
        self._next = self._clock() + (_REDRAW_EVERY_S if self._terminal else _LINE_EVERY_S)
        sys.stderr.write(f"\r\x1b[K{text}" if self._terminal else text + "\n")
        sys.stderr.flush()
        self._drawn = True

    def close(self) -> None:
        """Remove the line from a terminal."""
        if self._terminal and self._drawn:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()


class ProgressLine(StatusLine):
    """Callable as kudu_storage.tablet.bootstrap.log.log_reader.Progress."""

    def __init__(self, label: str, *, quiet: bool = False, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(quiet=quiet, clock=clock)
        self._label = label

    def __call__(self, done_bytes: int, total_bytes: int, rows: int) -> None:
        if not self.is_due():
            return
        elapsed = self.elapsed_s
        share = done_bytes / total_bytes if total_bytes else 1.0
        left = f", {elapsed / share - elapsed:.0f} s left" if share > 0.01 else ""
        self.show(f"{self._label}: {share:4.0%}, {rows} row operations, {rows / elapsed:,.0f}/s{left}")

    def show_step(self, step: str, done: int, total: int) -> None:
        """Report a step of a rebuild other than the replay. `total` counts segments, and is 0 for rowsets."""
        if self.is_due():
            self.show(f"{self._label}: {step} " + (f"segment {done} of {total}" if total else f"rowset {done}"))


class RowProgress(StatusLine):
    """Shows the rows done, out of the total if that is known, with the rate and the remaining time."""

    def __init__(self, label: str, total: int | None = None, *, quiet: bool = False,
                 clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(quiet=quiet, clock=clock)
        self._label, self._total = label, total

    def __call__(self, rows: int, share: float | None = None) -> None:
        """Report progress. `share` is the fraction of the work that is done, if it differs from that of the rows."""
        if not self.is_due():
            return
        if share is None and self._total:
            share = min(rows / self._total, 1.0)
        elapsed = self.elapsed_s
        done = "" if share is None else f" ({share:.0%})"
        left = f", {elapsed / share - elapsed:.0f} s left" if share is not None and 0.01 < share < 1 else ""
        self.show(f"{self._label}: {rows:,} rows{done}, {rows / elapsed:,.0f}/s{left}")
