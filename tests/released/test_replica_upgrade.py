"""A group of RaftReplicas serves errors and reads while its members move between an earlier release and this one."""
from __future__ import annotations

import contextlib
import os
import subprocess
import sys

import pytest
from released.earlier_build import earlier_packages
from support.replicas.replica_process import free_addresses
from support.waiting import WAIT_S

import consensus

pytestmark = pytest.mark.real_time

MEMBER = """
import ast, asyncio, sqlite3, sys
import consensus

name, peers, packages = sys.argv[1], ast.literal_eval(sys.argv[2]), sys.argv[3]
assert not packages or consensus.__file__.startswith(packages)

class Numbers(consensus.DiskStateMachine):
    db = sqlite3.connect(f"{name}.db", isolation_level=None)
    db.execute("create table if not exists numbers (number primary key, op_index)")

    def apply(self, op):
        self.db.execute("insert into numbers values (?, ?)", [op.payload, op.index])

    def applied_index(self):
        return self.db.execute("select coalesce(max(op_index), 0) from numbers").fetchone()[0]

    def query(self, payload):
        return name, self.db.execute("select count(*) from numbers").fetchone()[0]

async def main():
    async with consensus.RaftReplica(name, me=name, peers=peers, sm=Numbers()) as replica:
        await asyncio.to_thread(sys.stdin.read)
        assert replica.failure is None

asyncio.run(main())
"""


def test_members_are_upgraded_rolled_back_and_upgraded_again(tmp_path):
    packages = earlier_packages()

    def start(name, own):
        members[name] = stack.enter_context(subprocess.Popen(
            [sys.executable, "-c", MEMBER, name, repr(peers), own], cwd=tmp_path, stdin=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": own} if own else None))
        stack.callback(members[name].kill)

    def stop(name):
        members[name].communicate(timeout=WAIT_S)
        assert members.pop(name).returncode == 0

    def write_and_read():
        numbers.append(b"%d" % len(numbers))
        client.propose(numbers[-1], WAIT_S)
        with pytest.raises(Exception, match=r"UNIQUE|its result was lost"):
            client.propose(numbers[-1], WAIT_S)
        for name in members:
            while (found := client.query(timeout=WAIT_S, member=name))[0] != name:
                assert members[name].poll() is None
            assert found[1] == len(numbers)

    members, numbers, peers = {}, [], free_addresses("abc")
    with contextlib.ExitStack() as stack, consensus.connect(peers) as client:
        for name in peers:
            start(name, str(packages))
        write_and_read()
        for name, own in [("a", ""), ("b", ""), ("a", str(packages)), ("a", ""), ("c", "")]:
            if name == "c":
                assert "before 0.5.0" in client.status(WAIT_S).members[2].problem
            stop(name)
            write_and_read()
            start(name, own)
            write_and_read()
        assert client.status(WAIT_S).is_healthy
        for name in peers:
            stop(name)
