"""Gives up the wait for a call that cannot be interrupted, such as a request to an object store."""
from collections.abc import Callable

from kudu_storage.common.background.threads import Thread
from kudu_storage.errors import WaitTimeout


def within[Result](patience_s: float | None, function: Callable[[], Result]) -> Result:
    """Return what a function returns, or raise WaitTimeout while it goes on in its thread."""
    outcome: list[tuple[Result] | Exception] = []

    def run() -> None:
        try:
            outcome.append((function(),))
        except Exception as error:
            outcome.append(error)

    try:
        (thread := Thread(run, "kudu-storage repository")).start()
    except RuntimeError:
        return function()
    thread.join(patience_s)
    if not outcome:
        raise WaitTimeout(f"the repository does not respond within {patience_s:g} s")
    if isinstance(outcome[0], Exception):
        raise outcome.pop()     # type: ignore[misc]
    return outcome[0][0]
