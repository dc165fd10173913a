"""Three RaftReplicas and their clients, under faults drawn from a seed: each request is applied once, linearizably.

Each member is a process on a host of its own. Its state machine numbers the payloads, and a query returns the count.
It rejects those that end with REJECTED. A fault can make it fail, succeed or hang on one member, or change its code.
"""
import asyncio
import contextlib
import errno
import inspect
import logging
import os
import random
import shutil
import threading
import time
from pathlib import Path

import pytest
from support.effort import tries
from support.replicas.disk_machines import OnSqlite, OnSqliteInThread, OnTablet
from support.rpc.dated_certificates import dated, rpc_flags
from support.waiting import wait_until

import consensus
from consensus.member import driver
from consensus.replica import directory_transfer
from kudu_storage.errors import ReplicaError
from sim.cluster.local_cluster import Machines
from sim.cluster.world import SYNC_S, note, now
from sim.history import History

PEERS = {name: f"{name}:7000" for name in "abc"}
FAULT_COUNT = 16
REJECTED, NEW_KIND = b"rejected", b"new kind"
_has_had_a_fault, _successes = [], []
_running = []       # In a member's process, its replica.
_divergences = []   # In a member's process, why it has stopped, or has asked for a fresh snapshot.


class Rejected(Exception):
    pass


class Narrowed(Rejected):
    pass


class Faulty:
    """`fault` is "error" for the next operation alone, "old code" for all of NEW_KIND, "old version" for the same with
    a lower code version, "no check" to accept what the others reject, or "hang"."""

    fault, rejection = None, Rejected

    @property
    def code_version(self):
        return 1 if self.fault == "old version" else 2

    def version_needed(self, payload):
        return 2 if payload.endswith(NEW_KIND) else 1

    def apply(self, op):
        if self.fault == "hang":
            return self._apply_late(op)
        fails_alone = self.fault == "error" and not op.payload.endswith(REJECTED)      # All members fail at those.
        if fails_alone or (self.fault in ("old code", "old version") and op.payload.endswith(NEW_KIND)):
            self.fault = None if self.fault == "error" else self.fault
            raise KeyError(op.index)
        if op.payload.endswith(REJECTED) and self.fault != "no check":
            try:
                raise OSError(errno.EDQUOT, "a quota that all members have")
            except OSError:
                raise self.rejection        # noqa: B904
        _successes.append(op.payload)
        return super().apply(op)

    async def _apply_late(self, op):
        await asyncio.sleep(15)
        self.fault = None
        result = self.apply(op)
        return await result if inspect.isawaitable(result) else result


class InMemory(consensus.StateMachine):
    def __init__(self, path):
        self.values = []

    def apply(self, op):
        self.values.append(op.payload[:8])
        return len(self.values)

    def query(self, payload):
        return len(self.values)

    def snapshot(self):
        return b"".join(self.values)

    def restore(self, data):
        self.values = [data[at:at + 8] for at in range(0, len(data), 8)]

    def payloads(self):
        return self.values


class InSteps(InMemory):
    """Each callback awaits halfway, where no other one may run."""

    async def apply(self, op):
        self.values += [b"halfway."] * 2
        await asyncio.sleep(0.003)
        del self.values[-2:]
        return super().apply(op)

    async def snapshot(self):
        await asyncio.sleep(0.05)
        return super().snapshot()


MACHINES = {kind.__name__: type(kind.__name__, (Faulty, kind), {})
            for kind in (OnSqliteInThread, InMemory, OnSqlite, OnTablet, InSteps)}
IN_MEMORY = "InMemory", "InSteps"


def tls_in(directory):
    if not directory:
        return None
    return consensus.Tls(certificate=f"{directory}/rpc_certificate_file", key=f"{directory}/rpc_private_key_file",
                         ca=f"{directory}/rpc_ca_certificate_file", members="all")


def note_divergence(record):
    if "needs a fresh snapshot" in record.getMessage():
        _divergences.append(record.getMessage())
    return True


def run_member(arguments):
    async def run():
        machine = MACHINES[kind](f"{disk}/state/db")
        machine.fault, machine.rejection = fault or None, Narrowed if name == "c" else Rejected
        replica = consensus.RaftReplica(f"{disk}/raft", me=name, peers={**PEERS, name: "0.0.0.0:7000"}, sm=machine,
                                        tls=tls_in(certificates), admin="all" if certificates else True,
                                        insecure=not certificates,
                                        segment_size="16KiB", key=b"k" * 32 if name == "b" else None,
                                        snapshot_every=rng.choice(["4KiB", "16KiB", "16KiB", "256KiB"]),
                                        cache_size=rng.choice(["4KiB", "1MiB"]), scrub=rng.choice([None, None, 5]))
        replica._log_options["queue_size"] = rng.choice(["1KiB", "64MiB"])
        try:
            await replica.start()
            _running.append(replica)
            await replica.serve_forever()
        except consensus.StateDiverged as error:
            if not _has_had_a_fault and not fault:
                raise
            _divergences.append(error)
            await asyncio.Event().wait()

    name, disk, kind, certificates, fault = arguments
    rng = random.Random(now())      # Each start has other options.
    driver.REQUEST_BYTES_MAX = rng.choice([1, driver.REQUEST_BYTES_MAX, driver.REQUEST_BYTES_MAX])
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(module)s] %(message)s")
    logging.getLogger("consensus.replica.comparison").addFilter(note_divergence)
    directory_transfer.PART_BYTES = 1 << (20 if kind == "OnTablet" else 15)
    os.makedirs(f"{disk}/state", exist_ok=True)
    asyncio.run(run())


def running():
    while not _running:
        time.sleep(0.1)
    return _running[0]


def set_fault(fault):
    _divergences.clear()
    _has_had_a_fault.append(fault)
    running().machine.fault = fault


def has_recovered():
    return running().machine.fault is None


def has_diverged():
    return bool(_divergences)


def has_applied(end):
    machine = running().machine
    return any(one.endswith(end) for one in (_successes if isinstance(machine, InMemory) else machine.payloads()))


def catch_up():
    running().threadsafe.query(timeout=120)


def call_locally(payloads):
    """Return the results of proposals without request ids, or of a query. False means that none was applied."""
    replica = running().threadsafe
    try:
        return replica.propose_many(payloads, timeout=1) if payloads else [replica.query(timeout=1)]
    except (consensus.NotLeader, consensus.Aborted):
        return False
    except consensus.Timeout:
        return None


def is_leader():
    return running().is_leader


def give_up_leadership(method):
    with contextlib.suppress(ReplicaError):
        getattr(running().threadsafe, method)(timeout=2)


def final_payloads():
    running()
    _running[0].threadsafe.query(timeout=120)
    return [payload[:8] for payload in _running[0].machine.payloads()]


class Member:
    def __init__(self, name, kind, certificates):
        self.name, self.kind, self.certificates = name, kind, certificates
        self.host = Machines.current.add_host(name)
        self.disk = self.host.add_disk("disk")
        self._arguments = [name, str(self.disk.path), kind, certificates]
        self.start()

    def start(self, fault=""):
        if not self.host.is_up:
            self.host.power_on()
        self.process = Machines.current.launcher.start(self.host, [*self._arguments, fault], run_member)

    def crash(self, rng):
        assert self.process.is_alive, f"{self.host} has exited"
        loses_power = rng.random() < 0.7
        note(f"{self.host} {'loses power' if loses_power else 'is killed'}")
        if loses_power:
            self.host.power_off()
        self.process.kill()
        if loses_power:
            self.disk.lose_power(rng)


def leader_of(members, rng):
    return next((member for member in members if member.process.call(is_leader)), rng.choice(members))


def crash_at_work(members, rng):
    """Files are mostly created and renamed by a save, a transfer or a load. The later crashes meet the recovery."""
    member = rng.choice(members)
    if rng.random() < 0.5:
        Clients.current.call_at(leader_of(members, rng), 20)
    crash_repeatedly(member, rng)


def crash_repeatedly(member, rng):
    for _ in range(rng.randint(1, 4)):
        member.disk.wait_for_names(rng.randint(1, 25), 2)
        member.crash(rng)
        time.sleep(rng.choice([0, 1, 5]))
        member.start()


def crash_all(members, rng):
    """The last responses are lost, so the clients retry requests that were applied before the crash."""
    world = Machines.current.world
    for member in members:
        world.cut(member.host, world.own_host)
    time.sleep(rng.uniform(0, 0.5))
    members[0].disk.wait_for_write(0.1)
    for member in members:
        member.crash(rng)
    for member in members:
        world.restore(member.host, world.own_host)
        member.start()


def lose_state(members, rng):
    member = rng.choice(members)
    member.crash(rng)
    note(f"{member.host} loses its state machine's files")
    shutil.rmtree(member.disk.path / "state", ignore_errors=True)
    member.disk.sync()
    member.start()


def partition(members, rng):
    world, host = Machines.current.world, rng.choice(members).host
    links = [link for other in world.hosts if other is not host for link in ((host, other), (other, host))
             if rng.random() < 0.7]
    note(f"these links are cut: {', '.join(f'{one} to {other}' for one, other in links)}")
    for link in links:
        world.cut(*link)
    time.sleep(rng.uniform(1, 5))
    for link in links:
        world.restore(*link)


def pause(members, rng):
    member = rng.choice(members)
    note(f"{member.host} is paused")
    member.process.set_paused(True)
    time.sleep(rng.uniform(1, 4))
    member.process.set_paused(False)


def lose_responses(members, rng):
    world = Machines.current.world
    note("the clients' connections are reset")
    for _ in range(10):
        members[0].disk.wait_for_write(0.2)
        for member in members:
            world.reset_connections(world.own_host, member.host)


def isolate_leader(members, rng):
    """It goes on to log proposals, which are replaced by operations or by a snapshot when it returns."""
    world, leader = Machines.current.world, leader_of(members, rng)
    note(f"{leader.host} is cut off")
    links = [link for other in members if other is not leader
             for link in ((leader.host, other.host), (other.host, leader.host))]
    for link in links:
        world.cut(*link)
    Clients.current.call_at(leader, rng.choice([3, 300]))
    time.sleep(rng.uniform(2, 8))
    Clients.current.call_at(leader, 0)
    for link in links:
        world.restore(*link)
    if rng.random() < 0.7:
        crash_repeatedly(leader, rng)


def move_leadership(members, rng):
    for _ in range(rng.randint(1, 4)):
        leader = leader_of(members, rng)
        note(f"{leader.host} gives up its leadership")
        leader.disk.wait_for_write(0.2)
        leader.process.call(give_up_leadership, rng.choice(["transfer_leadership", "step_down"]))
        Clients.current.call_at(rng.choice(members), rng.randint(0, 3))


def slow_disks(members, rng):
    for member in rng.sample(members, rng.randint(1, 3)):
        note(f"syncs on {member.host} are slow")
        member.disk.set_sync_time(rng.choice([0.05, 0.5]))
    rng.choice([lose_responses, move_leadership, partition])(members, rng)
    for member in members:
        member.disk.set_sync_time(SYNC_S)


def fill_disks(members, rng):
    """A state machine on a full disk would stop its member."""
    chosen = rng.sample(members, rng.randint(1, 3)) if members[0].kind in IN_MEMORY else []
    for member in chosen:
        member.process.call(catch_up)
    for member in chosen:
        note(f"the disk of {member.host} is full")
        member.disk.free_bytes = 0
    time.sleep(rng.uniform(1, 8))
    for member in chosen:
        member.disk.clear_shortage()


def rest(members, rng):
    """No later operation helps a call along. After one proposal, each member must respond at once."""
    clients = Clients.current
    clients.rests = True
    if rng.random() < 0.5:
        rng.choice([crash_all, crash_at_work, lose_state, move_leadership])(members, rng)
    for member in members:
        member.process.call(catch_up)
    time.sleep(5)
    for member in members:
        assert clients.call_at(leader_of(members, rng), 5) and clients.call_at(member, 0)
    clients.rests = False


def until_it_has_diverged(member, rng):
    """Then the cause is removed. A restart suffices, because the member has stored nothing of the operation."""
    wait_until(lambda: member.process.call(has_diverged), f"{member.host} to notice that it differs", 120)
    member.crash(rng)
    member.start()


def fail_alone(members, rng):
    """A leader whose followers are late too would go on with its wrong state."""
    member = rng.choice(members)
    for one in members:
        one.process.call(catch_up)
    note(f"apply() fails once on {member.host}")
    member.process.call(set_fault, "error")
    if rng.random() < 0.5 and not member.process.call(is_leader):
        rng.choice([partition, pause])(members, rng)
    until_it_has_diverged(member, rng)


def run_old_code(members, rng):
    """Meanwhile another member restarts, which must not forget the outcomes that the old one has yet to compare."""
    member, other = rng.sample(members, 2)
    member.crash(rng)
    time.sleep(rng.uniform(0, 3))
    other.crash(rng)
    other.start()
    note(f"{member.host} starts with old code")
    member.start("old code")
    until_it_has_diverged(member, rng)


def roll_back_all(members, rng):
    """No majority may run on the old version, since it would reject an operation that was acknowledged."""
    wait_until(lambda: members[0].process.call(has_applied, NEW_KIND), deadline_s=120)
    members[0].process.call(catch_up)
    for member in members:
        member.crash(rng)
    note("all members start with an old version")
    for member in members:
        member.start("old version")
    wait_until(lambda: sum(member.process.call(has_diverged) for member in members) >= 2, "a majority to stop", 120)
    for member in members:
        member.crash(rng)
    for member in members:
        member.start()


def until_healthy(client):
    wait_until(lambda: all(one.is_voter and not one.problem for one in client.status().members), deadline_s=120)


def succeed_alone(members, rng):
    """A follower accepts what the leader rejects, and is killed while the third member is down."""
    with consensus.connect(PEERS, tls=tls_in(members[0].certificates)) as client:
        until_healthy(client)
        leader = client.transfer(rng.choice(members).name, timeout=120)
        member, third = rng.sample([one for one in members if one.name != leader], 2)
        third.crash(rng)
        note(f"{member.host} loses its check")
        member.process.call(set_fault, "no check")
        wait_until(lambda: member.process.call(has_applied, REJECTED), deadline_s=120)
        member.process.kill()
        member.start("no check" if member.kind in IN_MEMORY else "cause removed")
        third.start()
        wait_until(lambda: member.process.call(has_diverged), f"{member.host} to notice that it differs", 120)
        member.crash(rng)
        for directory in "state", "raft":
            shutil.rmtree(member.disk.path / directory, ignore_errors=True)
        member.disk.sync()
        member.start()
        member.process.call(catch_up)
        until_healthy(client)


def hang(members, rng):
    member = rng.choice(members)
    note(f"apply() hangs on {member.host}")
    member.process.call(set_fault, "hang")
    wait_until(lambda: member.process.call(has_recovered), deadline_s=120)


def hang_followers(members, rng):
    """The leader serves meanwhile. The clients rest, because it would wait after their suspect errors."""
    Clients.current.rests = True
    time.sleep(5)
    for member in members:
        member.process.call(catch_up)
    followers = [member for member in members if not member.process.call(is_leader)]
    note("apply() hangs on the followers")
    for member in followers:
        member.process.call(set_fault, "hang")
    for leader in set(members) - set(followers):
        time.sleep(2)
        assert Clients.current.call_at(leader, 3) and Clients.current.call_at(leader, 0)
    Clients.current.rests = False
    for member in followers:
        wait_until(lambda member=member: member.process.call(has_recovered), deadline_s=120)


def remove_and_return(members, rng):
    member, certificates = rng.choice(members), members[0].certificates
    member.process.call(catch_up)       # A new group does not form without it.
    member.crash(rng)
    note(f"{member.name} is removed, returns, and is added again")
    with consensus.connect(PEERS, tls=tls_in(certificates)) as client:
        client.remove(member.name, timeout=120)
        member.start()
        time.sleep(rng.uniform(0, 6))
        client.add(member.name, PEERS[member.name], timeout=120)
        until_healthy(client)


class Clients:
    current, rests = None, False

    def __init__(self, rng, tls):
        Clients.current = self
        self._rng, self._tls, self._invoking = rng, tls, threading.Lock()
        self.history, self.is_over = History(), threading.Event()
        self.without_result = set()     # The calls that were applied, but whose results a restart has lost.

    async def run(self):
        async with consensus.connect(PEERS, tls=self._tls) as one, consensus.connect(PEERS, tls=self._tls) as other:
            await asyncio.gather(*map(self._call_until_over, [one, one, one, other]))

    def call_at(self, member, count):
        """Propose a batch in a member's own process, or query there if it is empty. Returns as call_locally()."""
        calls = [self._invoke(is_add=count > 0) for _ in range(count or 1)]
        results = member.process.call(call_locally, [b"%8d" % call + bytes(100) for call in calls[:count]])
        for number, call in enumerate(calls):
            if results:
                self.history.applied(call, results[number], round(now() * 1e6))
            elif results is False:
                self.history.failed(call)
        return results

    def _invoke(self, is_add):
        with self._invoking:
            return self.history.invoke(is_add, round(now() * 1e6))

    async def _call_until_over(self, client):
        rng = self._rng
        while not self.is_over.is_set():
            while self.rests:
                await asyncio.sleep(0.5)
            is_add, timeout = rng.random() < 0.7, rng.choice([0.3, rng.uniform(0.01, 4), None])
            call = self._invoke(is_add)
            end = rng.choice([REJECTED, NEW_KIND, b"", b"", b""])
            try:
                result = await (client.apropose(b"%8d" % call + rng.randbytes(500) + end, timeout) if is_add
                                else client.aquery(timeout=timeout, member=rng.choice("abc")))
                self.history.applied(call, result, round(now() * 1e6))
            except Rejected:
                assert end == REJECTED
                self.history.failed(call)
            except consensus.RequestDenied:     # A voter had the old version last.
                assert end == NEW_KIND
            except consensus.ResultUnavailable:
                if end != REJECTED:
                    self.without_result.add(call)
            except consensus.Timeout as error:
                assert timeout is not None
                if not error.maybe_applied:
                    self.history.failed(call)
            await asyncio.sleep(rng.random() / 4)

    def check(self, payloads):
        self.history.check()
        numbers = {int(payload): number for number, payload in enumerate(payloads, 1)}
        assert len(numbers) == len(payloads), "a request was applied twice"
        assert self.without_result <= numbers.keys()
        for call in self.history.calls:
            if call.is_add and (call.result >= 0 or call.certainly_not):
                assert numbers.get(call.call_id, -1) == call.result


def inject_faults(members, rng):
    weights = {crash_at_work: 5, crash_all: 2, lose_state: 1, partition: 2, pause: 1, lose_responses: 1, fail_alone: 2,
               run_old_code: 2, hang: 1, remove_and_return: 1, roll_back_all: 1, succeed_alone: 2,
               isolate_leader: 4, move_leadership: 2, slow_disks: 2, rest: 3, fill_disks: 3,
               hang_followers: 1}
    for fault in rng.choices(list(weights), list(weights.values()), k=FAULT_COUNT):
        time.sleep(rng.uniform(0, 3))
        fault(members, rng)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(6)))
def test_requests_are_applied_once_and_linearizably(tmp_path: Path, seed):
    rng, kind, certificates = random.Random(seed), list(MACHINES)[seed % len(MACHINES)], ""
    if seed % 3 == 2:
        authority, certificates = dated("ca", 4_000_000_000), str(tmp_path)
        rpc_flags(tmp_path, dated("all", 4_000_000_000, authority), authority)
    members = [Member(name, kind, certificates) for name in PEERS]
    clients = Clients(random.Random(rng.random()), tls_in(certificates))

    async def run():
        calling = asyncio.create_task(clients.run())
        await asyncio.to_thread(inject_faults, members, rng)
        clients.is_over.set()
        await asyncio.wait_for(calling, 120)

    asyncio.run(run())
    time.sleep(5)       # A request that has timed out may still be on its way.
    states = [member.process.call(final_payloads) for member in members]
    assert states[0] == states[1] == states[2] and len(states[0]) > 50
    clients.check(states[0])
    assert kind not in IN_MEMORY or not clients.without_result
