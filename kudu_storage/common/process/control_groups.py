"""The limits that this process's control group and its ancestors set, in both versions. Reads /proc and /sys.

The files are those of the kernel's admin-guide/cgroup-v2.rst, admin-guide/cgroup-v1/memory.rst and
scheduler/sched-bwc.rst.
"""
import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

_OWN_GROUPS: Final = Path("/proc/self/cgroup")
_GROUPS_ROOT: Final = Path("/sys/fs/cgroup")
_V2: Final = ""     # /proc/self/cgroup names a hierarchy of version 1 by its controllers, and that of version 2 so.


def memory_limits() -> Iterator[int]:
    """Yield the memory limits in bytes, and 0 for a group that has none."""
    for hierarchy, directories in _groups("memory"):
        yield from _v2_limits(directories) if hierarchy == _V2 else _v1_limits(directories)


def cpu_quotas() -> Iterator[float]:
    """Yield the limits on CPU time, in cores."""
    for hierarchy, directories in _groups("cpu"):
        names = ("cpu.max",) if hierarchy == _V2 else ("cpu.cfs_quota_us", "cpu.cfs_period_us")
        for directory in directories:
            if found := re.fullmatch(r"(\d+)\s+([1-9]\d*)\s*", " ".join(_text(directory / name) for name in names)):
                yield int(found[1]) / int(found[2])


def _groups(controller: str) -> Iterator[tuple[str, list[Path]]]:
    """Yield each hierarchy that may have a controller, with the directories of this process's group and ancestors."""
    groups = dict.fromkeys((controller, _V2), PurePosixPath("/"))
    for controllers, path in re.findall(r"^\d+:(.*?):(.*)$", _text(_OWN_GROUPS), re.MULTILINE):
        groups.update(dict.fromkeys(controllers.split(","), PurePosixPath(path)))
    for hierarchy, root, mount_point in _mounts(controller):
        # A path with ".." lies outside the process's cgroup namespace, so the groups in view are not its ancestors.
        if groups[hierarchy].is_relative_to(root) and ".." not in (own := groups[hierarchy].relative_to(root)).parts:
            yield hierarchy, [path for group in (own, *own.parents) if os.path.isdir(path := mount_point / group)]


def _mounts(controller: str) -> Iterator[tuple[str, str, Path]]:
    """Yield each hierarchy, the group that is mounted, and its directory.

    The usual directories are always tried. A container has its own group there, even if the path that the kernel
    reports is the host's.
    """
    yield from ((hierarchy, "/", _GROUPS_ROOT / hierarchy) for hierarchy in (controller, _V2))
    for root, mount_point, kind, options in re.findall(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)$",
                                                       _text(_OWN_GROUPS.with_name("mountinfo")), re.MULTILINE):
        if kind == "cgroup2" or controller in options.split(","):
            yield _V2 if kind == "cgroup2" else controller, _unescaped(root), Path(_unescaped(mount_point))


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
