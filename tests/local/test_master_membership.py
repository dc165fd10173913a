"""`master add`, `master remove` and `master set_flag_for_all`, with masters that are real processes."""
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from sim.cluster.scripted import test_master_membership as scripted
from support.ports import reserve_address
from support.real_kudu.oracle import REAL_FLAGS, SERVER_FLAGS, OurMaster, Server, require_kudu
from support.waiting import wait_until

FLAGS = ["--raft_heartbeat_interval_ms=100", "--leader_failure_max_missed_heartbeat_periods=20"]


class Masters(scripted.Masters):
    """Three masters, of which the first runs alone. The real ones are given to `master add` by --kudu_abs_path."""

    def __init__(self, directory, engines):
        self.kudu = require_kudu() if "real" in engines else None
        self.all = [OurMaster(self.kudu, directory / str(number), FLAGS) if engine == "ours" else
                    Server(self.kudu, "kudu-master", directory / str(number), FLAGS)
                    for number, engine in enumerate(engines)]
        for master in self.all:
            master.address = reserve_address()

    def launch(self, master, addresses):
        master.start(f"--master_addresses={addresses}")

    def kill(self, master):
        master.kill()

    def unused_address(self):
        return reserve_address()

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


@pytest.fixture(params=[pytest.param(("real", "ours", "real"), marks=pytest.mark.interop)], ids="-".join)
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
            wait_until((masters.all[number].root / "instance").exists, "the new master's directories")
            children = Path(f"/proc/{command.pid}/task/{command.pid}/children").read_text().split()
            wait_until((masters.all[number].root / "tablet-meta" / ("0" * 32)).exists, "its catalog")
        finally:
            command.kill()
    for child in children:
        wait_until(lambda child=child: not has_files_open(child), "the new master to end")


def has_files_open(pid):
    try:
        return any(Path(f"/proc/{pid}/fd").iterdir())
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False


def test_one_master_becomes_three_and_then_two(masters):
    scripted.grow_to_three_and_shrink_to_two(masters, kill_while_adding)


@pytest.mark.parametrize("masters", [("ours", "ours")], ids="-".join, indirect=True)
def test_the_new_master_ends_with_a_command_that_is_killed(masters):
    kill_while_adding(masters, 1)
