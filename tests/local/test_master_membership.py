"""`master add`, `master remove` and `master set_flag_for_all`, on our masters and on Kudu's."""
from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.commands import refusal, run_ours, succeeds
from support.ports import reserve_address
from support.real_kudu.oracle import REAL_FLAGS, SERVER_FLAGS, OurMaster, Server, require_kudu, wait_for

FLAGS = ["--raft_heartbeat_interval_ms=100", "--leader_failure_max_missed_heartbeat_periods=20"]


class Masters:
    """Three masters, of which the first runs alone. The real ones are given to `master add` by --kudu_abs_path."""

    def __init__(self, folder, engines):
        self.kudu = require_kudu() if "real" in engines else None
        self.all = [OurMaster(self.kudu, folder / str(number), FLAGS) if engine == "ours" else
                    Server(self.kudu, "kudu-master", folder / str(number), FLAGS)
                    for number, engine in enumerate(engines)]
        for master in self.all:
            master.address = reserve_address()

    def first(self, count):
        return ",".join(master.address for master in self.all[:count])

    def start(self, number):
        self.all[number].start(f"--master_addresses={self.first(number + 1)}")
        wait_for("a leader, and all catalogs to run",
                 lambda: sorted(self.listed(number + 1, "role").values()) == ["FOLLOWER"] * number + ["LEADER"])

    def listed(self, count, column):
        done = run_ours("master", "list", self.first(count), f"--columns=rpc-addresses,{column}", "--format=json")
        return {row["rpc-addresses"]: row[column] for row in json.loads(done.stdout or "[]")}

    def adding(self, number):
        master = self.all[number]
        master.folder.mkdir(exist_ok=True)
        flags = [flag for flag in SERVER_FLAGS if not flag.startswith("--rpc_bind_addresses")]
        if not isinstance(master, OurMaster):
            program = master.folder / "kudu"
            needed = [f"{name}={value}" for name, value in self.kudu.environment().items() - os.environ.items()]
            program.write_text(f'#!/bin/sh\nexec {shlex.join(["env", *needed, self.kudu.program("kudu")])} "$@"\n')
            program.chmod(0o755)
            flags += [f"--kudu_abs_path={program}", f"--log_dir={master.folder}", *REAL_FLAGS]
        return ["master", "add", f"--fs_wal_dir={master.root}", self.first(number), master.address,
                "--fs_data_dirs", str(master.root), *flags, *FLAGS]


@pytest.fixture(params=[("ours", "ours", "ours"), pytest.param(("real", "ours", "real"), marks=pytest.mark.interop)],
                ids="-".join)
def masters(request, tmp_path):
    found = Masters(tmp_path, request.param)
    try:
        found.start(0)
        yield found
    finally:
        for master in found.all:
            master.kill()


def kill_while_adding(masters, number):
    """Kill the command once the new master has joined and begun to copy the catalog. That master must end with it."""
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", *masters.adding(number)]) as command:
        try:
            wait_for("the new master's directories", (masters.all[number].root / "instance").exists)
            children = Path(f"/proc/{command.pid}/task/{command.pid}/children").read_text().split()
            wait_for("its catalog", (masters.all[number].root / "tablet-meta" / ("0" * 32)).exists)
        finally:
            command.kill()
    for child in children:
        wait_for("the new master to end", lambda child=child: not has_files_open(child))


def has_files_open(pid):
    try:
        return any(Path(f"/proc/{pid}/fd").iterdir())
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False


def test_one_master_becomes_three_and_then_two(masters):
    first, second, _ = masters.all
    assert "in a single master configuration" in refusal("master", "remove", first.address, first.address)
    failed = refusal("master", "add", first.address, second.address)
    assert "Failed to bring up new master" in failed and "fs_wal_dir" in failed

    kill_while_adding(masters, 1)
    for _ in range(2):      # the second time, there is no leader until the new master runs
        done = run_ours(*masters.adding(1))
        assert done.returncode == 0 and f"--master_addresses={masters.first(2)}\n" in done.stderr, done.stderr
    masters.start(1)
    assert f"Illegal state: Master {second.address} already running" in refusal(*masters.adding(1))
    succeeds(*masters.adding(2))
    masters.start(2)
    everyone = masters.first(3)
    wait_for("three voters", lambda: list(masters.listed(3, "member_type").values()) == ["VOTER"] * 3)
    wait_for("one cluster", lambda: len(set(masters.listed(3, "cluster_id").values())) == 1)

    assert succeeds("master", "set_flag_for_all", everyone, "max_num_columns", "77", "--force") == ""
    for master in masters.all:
        assert ",77," in succeeds("master", "get_flags", master.address, "--flags=max_num_columns", "--format=csv")

    roles = masters.listed(3, "role")
    leader, dead, follower = sorted(masters.all, key=lambda master: roles[master.address] != "LEADER")
    assert "Can't remove the leader master" in refusal("master", "remove", everyone, leader.address)
    unknown = refusal("master", "remove", everyone, reserve_address())
    assert "Not found: Master" in unknown and f"{dead.address} ({dead.uuid})" in unknown
    assert "f" * 32 in refusal("master", "remove", everyone, dead.address, f"--master_uuid={'f' * 32}")
    dead.kill()
    assert "only 1 of 2 masters would be running" in refusal("master", "remove", everyone, follower.address)
    assert f"all others are running: master {dead.address}" in refusal("master", "add", everyone, reserve_address())
    succeeds("master", "remove", everyone, dead.address, f"--master_uuid={dead.uuid}")
    assert masters.listed(3, "role").keys() == {leader.address, follower.address}

    again = masters.adding(masters.all.index(dead))
    again[3] = everyone
    assert "which was removed or belongs to another cluster" in refusal(*again)


def test_a_caller_without_rights_changes_nothing(tmp_path, monkeypatch):
    masters = Masters(tmp_path, ("ours", "ours"))
    only, new = masters.all
    only.start("--user_acl=alice", f"--master_addresses={only.address}")
    try:
        monkeypatch.setenv("LOGNAME", "bob")
        assert "unauthorized access" in refusal("table", "set_comment", only.address, "table", "comment")
        monkeypatch.setenv("LOGNAME", "alice")
        for command in (masters.adding(1), ("master", "remove", only.address, new.address),
                        ("master", "set_flag_for_all", only.address, "v", "1"),
                        ("master", "authz_cache", "refresh", only.address)):
            assert "unauthorized access" in refusal(*command), command
        assert not new.root.exists()
    finally:
        only.kill()
