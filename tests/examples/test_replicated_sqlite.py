"""examples/replicated_sqlite.py as processes, which are operated as docs/replica_operations.md says."""
import contextlib
import json
import re
import shutil
import sqlite3
import subprocess
import sys

import pytest
from support.commands import run_ours, succeeds
from support.replicas.replica_process import free_addresses
from support.waiting import WAIT_S, wait_until
from support.web_servers import EXAMPLES

import consensus

pytestmark = pytest.mark.real_time
SOURCE = (EXAMPLES / "replicated_sqlite.py").read_text()
GUIDE = (EXAMPLES.parent / "docs/replica_operations.md").read_text()
OPERATIONS = re.compile(r"^OPERATIONS = \{.*?^\}", re.DOTALL | re.MULTILINE)


class Bank:
    def __init__(self, directory, stack):
        self.directory, self._stack = directory, stack
        self.addresses, self.processes = free_addresses("abcd"), {}
        self.client = stack.enter_context(consensus.connect(self.addresses))
        (directory / "old.py").write_text(SOURCE)
        (directory / "new.py").write_text(OPERATIONS.sub(OPERATIONS.search(GUIDE)[0], SOURCE))

    def members(self, names):
        return ",".join(f"{name}={self.addresses[name]}" for name in names)

    def start(self, name, names, *options, code="old.py"):
        self.processes[name] = self._stack.enter_context(subprocess.Popen(
            [sys.executable, code, name, self.members(names), *options], cwd=self.directory))
        self._stack.callback(self.processes[name].kill)

    def kill(self, name):
        self.processes[name].kill()
        self.processes.pop(name).wait()

    def wait_until_healthy(self, names):
        wait_until(lambda: run_ours("raft", "status", self.members(names)).returncode == 0)

    def run(self, *operation):
        return self.client.propose(json.dumps(operation).encode(), WAIT_S)


def test_a_member_is_replaced_the_code_is_upgraded_and_the_group_is_restored(tmp_path):
    with contextlib.ExitStack() as stack:
        bank = Bank(tmp_path, stack)
        for name in "abc":
            bank.start(name, "abc")
        assert [bank.run("open", "Ada"), bank.run("open", "Bob"), bank.run("add", "Ada", 5)] == [[(0,)], [(0,)], [(5,)]]
        with pytest.raises(sqlite3.IntegrityError):
            bank.run("add", "Ada", -6)

        bank.kill("c")
        succeeds("raft", "remove", bank.members("abc"), "c", "--timeout", "60")
        bank.start("d", "abd", "--join")
        succeeds("raft", "add", bank.members("abc"), bank.members("d"), "--timeout", "60")
        bank.wait_until_healthy("abd")

        for name in "abd":
            with pytest.raises(consensus.RequestDenied, match="needs code version 2"):
                bank.run("close", "Bob")
            bank.kill(name)
            bank.start(name, "abd", code="new.py")
            bank.wait_until_healthy("abd")
        assert bank.run("close", "Bob") == [(0,)]

        with contextlib.closing(sqlite3.connect(tmp_path / "data/d/accounts.db", isolation_level=None)) as by_hand:
            by_hand.execute("update accounts set balance = 0")
        assert "the state differs on d." in run_ours("raft", "check", bank.members("a")).stdout
        succeeds("raft", "transfer", bank.members("a"), "a", "--timeout", "60")
        assert bank.run("add", "Ada", -1) == [(4,)]
        assert bank.processes["d"].wait(WAIT_S) == 1
        shutil.rmtree(tmp_path / "data/d")
        bank.start("d", "abd", code="new.py")
        wait_until(lambda: run_ours("raft", "check", bank.members("a")).returncode == 0)

        assert "and verified the files" in succeeds("raft", "backup", bank.members("a"), str(tmp_path / "monday"))
        for name in "abd":
            bank.kill(name)
        shutil.rmtree(tmp_path / "data")
        assert "The group has no leader" in run_ours("raft", "status", bank.members("abd")).stdout
        for name in "abc":
            succeeds("raft", "restore", str(tmp_path / "monday"), str(tmp_path / f"data/{name}/raft"), "--member", name)
            bank.start(name, "abc", code="new.py")
        assert bank.run("add", "Ada", 1) == [(5,)] and bank.client.query(timeout=WAIT_S) == {"Ada": 5}
        wait_until(lambda: run_ours("raft", "check", bank.members("abc")).returncode == 0)


def test_the_glue_has_at_most_twenty_lines():
    glue = SOURCE[SOURCE.index("class Replicated"):SOURCE.index("if __name__")]
    glue += SOURCE[SOURCE.index("asyncio.run"):]
    assert len(list(filter(None, glue.splitlines()))) <= 20
