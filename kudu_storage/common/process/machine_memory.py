"""How much memory this process may use: the machine's, or the limit of its control group."""
import os

from kudu_storage.common.process.control_groups import memory_limits


def machine_bytes() -> int:
    """Return the machine's memory, or the limit of this process's control group if that is lower. 0: it is unknown."""
    return min(filter(None, (physical_bytes(), *memory_limits())), default=0)


def physical_bytes() -> int:
    """Return the machine's memory, or 0 if it is unknown."""
    try:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError):
        return 0
