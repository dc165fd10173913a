"""How much memory this process may use: the machine's, or the limit of its control group. Reads /proc and /sys.

The files are those of the kernel's admin-guide/cgroup-v2.rst and admin-guide/cgroup-v1/memory.rst.
"""
from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

_OWN_GROUPS: Final = Path("/proc/self/cgroup")
_GROUPS_ROOT: Final = Path("/sys/fs/cgroup")
_V1, _V2 = "memory", ""     # how /proc/self/cgroup names the hierarchy of each version


def machine_bytes() -> int:
    """Return the machine's memory, or the limit of this process's control group if that is lower. 0: it is unknown."""
    return min(filter(None, (physical_bytes(), *_group_limits())), default=0)


def physical_bytes() -> int:
    """Return the machine's memory, or 0 if it is unknown."""
    try:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError):
        return 0


def _group_limits() -> Iterator[int]:
    """Yield the memory limits of this process's control group and its ancestors, in both versions."""
    groups = dict.fromkeys((_V1, _V2), PurePosixPath("/"))
    for controllers, path in re.findall(r"^\d+:(.*?):(.*)$", _text(_OWN_GROUPS), re.MULTILINE):
        groups.update(dict.fromkeys(controllers.split(","), PurePosixPath(path)))
    for version, root, mount_point in _mounts():
        # A path with ".." lies outside the process's cgroup namespace, so the groups in view are not its ancestors.
        if groups[version].is_relative_to(root) and ".." not in (own := groups[version].relative_to(root)).parts:
            directories = [path for group in (own, *own.parents) if os.path.isdir(path := mount_point / group)]
            yield from _v1_limits(directories) if version == _V1 else _v2_limits(directories)


def _mounts() -> Iterator[tuple[str, str, Path]]:
    """Yield the version of each hierarchy, the group that is mounted, and its directory.

    The usual directories are always tried. A container has its own group there, even if the path that the kernel
    reports is the host's.
    """
    yield from ((version, "/", _GROUPS_ROOT / version) for version in (_V1, _V2))
    for root, mount_point, kind, options in re.findall(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)$",
                                                       _text(_OWN_GROUPS.with_name("mountinfo")), re.MULTILINE):
        if kind == "cgroup2" or _V1 in options.split(","):
            yield _V2 if kind == "cgroup2" else _V1, _unescaped(root), Path(_unescaped(mount_point))


def _v2_limits(directories: list[Path]) -> Iterator[int]:
    """Above memory.high the kernel throttles a process, and above memory.max it kills one."""
    for directory in directories:
        yield from (_number(directory / name) for name in ("memory.max", "memory.high"))


def _v1_limits(directories: list[Path]) -> Iterator[int]:
    """The process's own group comes first. Its memory.stat also knows the limits of ancestors that are out of view."""
    for directory in directories:
        if directory != directories[0] and _text(directory / "memory.use_hierarchy").strip() == "0":
            return      # on older kernels, such a group does not limit its children
        yield _number(directory / "memory.limit_in_bytes")
        yield from map(int, re.findall(r"^hierarchical_memory_limit (\d+)$", _text(directory / "memory.stat"),
                                       re.MULTILINE))


def _number(path: Path) -> int:
    """Return a file's limit, or 0 if it has none, as with "max"."""
    text = _text(path).strip()
    return int(text) if text.isdecimal() else 0


def _text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""


def _unescaped(field: str) -> str:
    """The kernel writes spaces and backslashes in mountinfo as octal escapes."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)
