"""The limits of a process's control group are found in the layouts that the kernel documents."""
import os

import pytest

from kudu_storage.common.process import control_groups, machine_cores, machine_memory

NONE = "9223372036854771712"
MOUNT = "40 36 0:36 {} {{}}/{} rw,relatime shared:9 - {} cgroup rw{}"


def lay_out(tmp_path, monkeypatch, groups, mounts, files):
    for name, text in {**files, "cgroup": groups, "mountinfo": mounts.format(tmp_path)}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(control_groups, "_OWN_GROUPS", tmp_path / "cgroup")
    monkeypatch.setattr(control_groups, "_GROUPS_ROOT", tmp_path)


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
    lay_out(tmp_path, monkeypatch, groups, mounts, files)
    assert machine_memory.machine_bytes() == 1000


@pytest.mark.parametrize(("groups", "mounts", "files", "cores"), [
    pytest.param("0::/a/b", "", {"a/b/cpu.max": "max 100000", "a/cpu.max": "150000 100000"}, 1.5, id="a parent"),
    pytest.param("0::/", "", {"cpu.max": "800000 100000"}, 4, id="more than the affinity"),
    pytest.param("4:cpu,cpuacct:/a", MOUNT.format("/", "both", "cgroup", ",cpu,cpuacct"),
                 {"both/a/cpu.cfs_quota_us": "25000", "both/a/cpu.cfs_period_us": "50000"}, 0.5, id="version 1"),
    pytest.param("4:cpu:/", "", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 4, id="no quota"),
    pytest.param("nonsense", "nonsense", {"cpu.max": "1 0"}, 4, id="unreadable lines")])
def test_a_cpu_quota_lowers_the_usable_cores(tmp_path, monkeypatch, groups, mounts, files, cores):
    lay_out(tmp_path, monkeypatch, groups, mounts, files)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2, 3})
    monkeypatch.setattr(machine_cores, "_quota", machine_cores._quota.__wrapped__)
    assert machine_cores.usable_cores() == cores
