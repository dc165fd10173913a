"""The memory limit of a process's control group is found in the layouts that the kernel documents."""
from __future__ import annotations

import pytest

from kudu_storage.process import machine_memory

NONE = "9223372036854771712"
MOUNT = "40 36 0:36 {} {{}}/{} rw,relatime shared:9 - {} cgroup rw{}"


@pytest.mark.parametrize(("groups", "mounts", "files"), [
    pytest.param("0::/a/b", "", {"a/b/memory.max": "2000", "a/b/memory.high": "max", "a/memory.high": "1000"},
                 id="memory.high of a parent"),
    pytest.param("4:memory:/host/path", "", {"memory/memory.limit_in_bytes": NONE,
                                             "memory/memory.stat": "rss 5\nhierarchical_memory_limit 1000\n"},
                 id="a parent that a container cannot see"),
    pytest.param("4:memory:/a/b", "", {"memory/a/b/memory.limit_in_bytes": "1000", "memory/a/memory.use_hierarchy": "0",
                                       "memory/a/memory.limit_in_bytes": "10"}, id="a parent without hierarchy"),
    pytest.param("4:cpu,memory:/a", MOUNT.format("/", r"cpu\040and\040memory", "cgroup", ",cpu,memory"),
                 {"cpu and memory/a/memory.limit_in_bytes": "1000"}, id="controllers that are mounted together"),
    pytest.param("4:memory:/pod/one/service", MOUNT.format("/pod/one", "memory", "cgroup", ",memory"),
                 {"memory/service/memory.limit_in_bytes": "1000", "memory/memory.limit_in_bytes": "2000"},
                 id="a group inside a container"),
    pytest.param("1:cpu:/\n0::/a", MOUNT.format("/", "unified", "cgroup2", ""), {"unified/a/memory.max": "1000"},
                 id="version 2 beside version 1"),
    pytest.param("0::/../other\n4:memory:/", "", {"memory.max": "10", "memory/memory.limit_in_bytes": "1000"},
                 id="a process outside its namespace"),
    pytest.param("nonsense", "nonsense", {"memory.max": "1000", "memory.high": "\0"}, id="unreadable lines")])
def test_the_lowest_limit_that_applies_is_found(tmp_path, monkeypatch, groups, mounts, files):
    for name, text in {**files, "cgroup": groups, "mountinfo": mounts.format(tmp_path)}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(machine_memory, "_OWN_GROUPS", tmp_path / "cgroup")
    monkeypatch.setattr(machine_memory, "_GROUPS_ROOT", tmp_path)
    assert machine_memory.machine_bytes() == 1000
