"""A group of RaftReplicas serves errors and reads while its members move between the previous release and this."""
import contextlib
import os
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from released.earlier_build import earlier_packages
from support.replicas.replica_process import free_addresses
from support.waiting import WAIT_S, wait_until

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

# The new program has renamed its exception.
Taken = type("Taken" if packages else "NumberTaken", (Exception,), {})

class Versioned:
    code_version = 1 if packages else 2

    def version_needed(self, payload):
        return 1

    def state_hash(self):
        return self.query(b"")[1]

    def apply(self, op):
        if op.payload == b"taken":
            raise Taken("the number is taken")
        self.add(op)

class OnDisk(Versioned, Numbers):
    add = Numbers.apply

class InMemory(Versioned, consensus.StateMachine):
    count = 0

    def add(self, op):
        self.count += 1

    def query(self, payload):
        return name, self.count

    def snapshot(self):
        return b"%d" % self.count

    def restore(self, data):
        self.count = int(data)

async def main():
    async with consensus.RaftReplica(name, me=name, peers=peers, sm=globals()[sys.argv[4]](),
                                     snapshot_every="16KiB") as replica:
        await asyncio.to_thread(sys.stdin.read)
        assert replica.failure is None

asyncio.run(main())
"""


@pytest.fixture
def group(tmp_path):
    def start(name, own, kind="Numbers"):
        members[name] = stack.enter_context(subprocess.Popen(
            [sys.executable, "-c", MEMBER, name, repr(peers), own, kind], cwd=tmp_path, stdin=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": own} if own else None))
        stack.callback(members[name].kill)

    def stop(name):
        members[name].communicate(timeout=WAIT_S)
        assert members.pop(name).returncode == 0

    members, peers = {}, free_addresses("abc")
    with contextlib.ExitStack() as stack:
        yield peers, members, start, stop


def test_members_are_upgraded_rolled_back_and_upgraded_again(group):
    packages, (peers, members, start, stop), numbers = earlier_packages(), group, []

    def write_and_read():
        numbers.append(b"%d" % len(numbers))
        client.propose(numbers[-1], WAIT_S)
        with pytest.raises(Exception, match=r"UNIQUE|its result was lost"):
            client.propose(numbers[-1], WAIT_S)
        for name in members:
            while (found := client.query(timeout=WAIT_S, member=name))[0] != name:
                assert members[name].poll() is None
            assert found[1] == len(numbers)

    with consensus.connect(peers) as client:
        for name in peers:
            start(name, str(packages))
        write_and_read()
        for name, own in [("a", ""), ("b", ""), ("a", str(packages)), ("a", ""), ("c", "")]:
            stop(name)
            write_and_read()
            start(name, own)
            write_and_read()
        wait_until(lambda: client.status(WAIT_S).is_healthy)
        for name in peers:
            stop(name)


@pytest.mark.parametrize("kind", ["InMemory", "OnDisk"])
def test_a_rolling_upgrade_under_load_and_with_errors_stops_no_member(group, kind):
    old, (peers, _, start, stop) = str(earlier_packages()), group
    is_over, numbers = threading.Event(), []

    def write(writer):
        while not is_over.is_set():
            with contextlib.suppress(consensus.ResultUnavailable):
                client.propose(number := b"%d %d" % (writer, len(numbers)), WAIT_S)
            numbers.append(number)
            with pytest.raises(Exception, match=r"is taken|was lost"):
                client.propose(b"taken", WAIT_S)

    def until_all_have_applied_more():
        count = len(numbers) + 30
        wait_until(lambda: len(numbers) > count or any(writer.result() for writer in writers if writer.done()))
        for name in peers:
            wait_until(lambda name=name: client.query(timeout=WAIT_S, member=name)[0] == name)

    with consensus.connect(peers) as client, ThreadPoolExecutor() as pool:
        for name in peers:
            start(name, old, kind)
        wait_until(lambda: client.status(WAIT_S).is_healthy)
        writers = [pool.submit(write, writer) for writer in range(3)]
        try:
            for name, own in [("a", ""), ("b", ""), ("a", ""), ("c", "")]:
                until_all_have_applied_more()
                stop(name)
                start(name, own, kind)
            until_all_have_applied_more()
        finally:
            is_over.set()
        for writer in writers:
            writer.result()
        assert {client.query(timeout=WAIT_S, member=name)[1] for name in peers} == {len(numbers)}
    for name in peers:
        stop(name)


def test_a_learner_of_the_previous_release_is_promoted(tmp_path, group):
    old, (peers, _, start, stop) = str(earlier_packages()), group

    def c_is_a_voter():
        return any(one.name == "c" and one.is_voter for one in client.status(WAIT_S).members)

    with consensus.connect(peers) as client:
        for name in peers:
            start(name, "", "InMemory")
        client.propose(b"1", WAIT_S)
        with pytest.raises(Exception, match="is taken"):
            client.propose(b"taken", WAIT_S)
        stop("c")
        shutil.rmtree(tmp_path / "c")       # It returns as a learner.
        start("c", old, "InMemory")
        wait_until(lambda: client.query(timeout=WAIT_S, member="c")[0] == "c")
        wait_until(c_is_a_voter)
        stop("a")
        client.propose(b"2", WAIT_S)
    stop("c")
