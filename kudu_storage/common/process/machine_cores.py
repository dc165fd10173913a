"""How many cores this process may use."""
import functools
import math
import os

from kudu_storage.common.process.control_groups import cpu_quotas


def usable_cores() -> float:
    """Return the cores that this thread may run on, or the quota of the process's control group if that is lower."""
    return min(len(os.sched_getaffinity(0)), _quota())


@functools.cache
def _quota() -> float:
    """Finding it takes as long as opening a log, so it is read once."""
    return min(cpu_quotas(), default=math.inf)
