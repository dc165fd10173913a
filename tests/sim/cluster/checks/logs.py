"""No process logs an error that only a bug explains, or floods its log."""
import re
from collections import defaultdict

from sim.cluster.registry import check
from sim.cluster.run import Run, Violation
from sim.cluster.timeline import events

_BUG = re.compile(r"Traceback \(most recent call last\)|was never retrieved|was never awaited|Exception ignored"
                  r"|Task was destroyed")
_RAISED = re.compile(r"^(?:\w+\.)*(\w+)(?::|$)", re.MULTILINE)
_NUMBER = re.compile(r"\b\d+\b")
_REPEATS_MAX, _REPEATS_WINDOW_S = 100, 10


@check(order=0)
def no_unexpected_exception_was_logged(run: Run) -> None:
    """It runs before the other checks, whose failure would only be a symptom, and again after them."""
    for event in events(run.timeline()):
        if match := _BUG.search(event.text):
            raised = _RAISED.findall(event.text)
            raise Violation(f"an unexpected exception was logged: {raised[-1] if raised else match[0]}\n"
                            f"by {event.host} at {event.time_s:.4f} s")


check(order=1000)(no_unexpected_exception_was_logged)


@check(order=1000)
def no_process_floods_its_log(run: Run) -> None:
    """A line that repeats quickly, except for its numbers, shows a retry without a backoff."""
    times_by_line = defaultdict(list)
    for event in events(run.timeline()):
        if event.level in ("I", "W", "E"):
            times_s = times_by_line[event.host, _NUMBER.sub("", event.text)]
            times_s.append(event.time_s)
            if len(times_s) > _REPEATS_MAX and event.time_s - times_s[-_REPEATS_MAX - 1] < _REPEATS_WINDOW_S:
                raise Violation(f"a process floods its log\n{event.host} at {event.time_s:.4f} s: {event.text}")
