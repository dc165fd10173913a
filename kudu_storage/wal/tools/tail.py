"""Tails a log that is being written: new batches of the last segment, then of later segments. Read-only.

The caller controls waiting: `wait` is called when there is nothing new, and returns whether to continue. Invariants:
- A batch is returned once, in order, and only when complete. What looks torn is read again after waiting.
- The reader leaves a segment only after the next segment has begun and a last read found nothing more.
- Each problem is reported once, and reading continues after it.
"""
import os
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final, NoReturn

from kudu_storage.wal.report import Problem
from kudu_storage.wal.segment_check import Batches
from kudu_storage.wal.tools.offline_log import OfflineLog, error_of

# A writer that is in the middle of an append can look like corruption; after this many reads it counts as such.
_LOOKS: Final = 3


def _raise(problem: Problem) -> NoReturn:
    raise error_of(problem)


def tail(directory: str | os.PathLike[str], wait: Callable[[], bool], *, from_start: bool = False,
         on_problem: Callable[[Problem], None] = _raise) -> Iterator[Batches]:
    """Yield the batches of a log as they are appended. The directory may still be empty.

    Args:
        wait: May sleep, and returns True to read again or False to end.
        from_start: Begin at the log's first entry instead of at its current end.
        on_problem: Is told what cannot be read. By default that is raised.
    """
    looks: Counter[Problem] = Counter()
    with OfflineLog(directory, to_come=True) as log:
        if not from_start:
            log.skip_to_end()
        while True:
            yield from log.batches()
            at_the_end = {problem for file in log.files if not file.is_followed and file.left_out is None
                          for problem in file.problems()}
            problems = log.problems
            for problem in problems:
                if looks[problem] < _LOOKS:
                    looks[problem] = looks[problem] + 1 if problem in at_the_end else _LOOKS
                    if looks[problem] == _LOOKS:
                        on_problem(problem)
            if not wait():
                for problem in problems:
                    if looks[problem] < _LOOKS:
                        on_problem(problem)
                return
            log.refresh()
