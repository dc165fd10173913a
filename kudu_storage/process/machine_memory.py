"""How much memory this process may use: the machine's, or the limit of its control group. Reads /proc and /sys."""
from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

_OWN_GROUPS: Final = Path("/proc/self/cgroup")
_GROUPS_ROOT: Final = Path("/sys/fs/cgroup")
_GROUP_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}    # by controller: versions 2 and 1


def machine_bytes() -> int:
    """Return the machine's memory, or the limit of this process's control group if that is lower. 0: it is unknown."""
    try:
        total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError):
        total = 0
    return min(total, _group_limit_bytes() or total)


def _group_limit_bytes() -> int | None:
    """Return the lowest memory limit of this process's control group and its ancestors, or None if none can be read.

    A systemd service has its limit in a nested group. A container sees its own group as the root, even if the path
    that the kernel reports is the host's.
    """
    groups = dict.fromkeys(_GROUP_LIMIT_FILES, "/")
    with contextlib.suppress(OSError, ValueError):
        for line in _OWN_GROUPS.read_text().splitlines():
            _, controller, path = line.split(":", 2)
            groups[controller] = path
    limits = []
    for controller, name in _GROUP_LIMIT_FILES.items():
        own = Path(groups[controller].lstrip("/"))
        for group in (own, *own.parents):
            with contextlib.suppress(OSError, ValueError):      # "max" is no limit
                limits.append(int((_GROUPS_ROOT / controller / group / name).read_text()))
    return min(filter(None, limits), default=None)
