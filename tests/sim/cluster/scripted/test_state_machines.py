"""Three RaftReplicas and their clients, under faults drawn from a seed: each request is applied once, linearizably.

Each member is a process on a host of its own. Its state machine numbers the payloads, and a query returns the count.
"""
from __future__ import annotations

import asyncio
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

import consensus
from consensus.replica import directory_transfer
from sim.cluster.local_cluster import Machines
from sim.cluster.world import note, now
from sim.history import History

PEERS = {name: f"{name}:7000" for name in "abc"}
FAULT_COUNT = 12
_running = []       # In a member's process, its replica.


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


MACHINES = {kind.__name__: kind for kind in (OnSqliteInThread, InMemory, OnSqlite, OnTablet)}


def tls_in(directory):
    if not directory:
        return None
    return consensus.Tls(certificate=f"{directory}/rpc_certificate_file", key=f"{directory}/rpc_private_key_file",
                         ca=f"{directory}/rpc_ca_certificate_file", members="all")


def run_member(arguments):
    async def run():
        async with consensus.RaftReplica(f"{disk}/raft", me=name, peers={**PEERS, name: "0.0.0.0:7000"},
                                         sm=MACHINES[kind](f"{disk}/state/db"), tls=tls_in(certificates),
                                         snapshot_every="16KiB", segment_size="16KiB", cache_size="4KiB") as replica:
            _running.append(replica)
            while replica.failure is None:
                await asyncio.sleep(1)
            raise replica.failure

    name, disk, kind, certificates = arguments
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(module)s] %(message)s")
    directory_transfer.PART_BYTES = 1 << (20 if kind == "OnTablet" else 15)
    os.makedirs(f"{disk}/state", exist_ok=True)
    asyncio.run(run())


def final_payloads():
    while not _running:
        time.sleep(0.1)
    _running[0].threadsafe.query(timeout=120)
    return [payload[:8] for payload in _running[0].machine.payloads()]


class Member:
    def __init__(self, name, kind, certificates):
        self.host = Machines.current.add_host(name)
        self.disk = self.host.add_disk("disk")
        self._arguments = [name, str(self.disk.path), kind, certificates]
        self.start()

    def start(self):
        if not self.host.is_up:
            self.host.power_on()
        self.process = Machines.current.launcher.start(self.host, self._arguments, run_member)

    def crash(self, rng):
        assert self.process.is_alive, f"{self.host} has exited"
        loses_power = rng.random() < 0.7
        note(f"{self.host} {'loses power' if loses_power else 'is killed'}")
        if loses_power:
            self.host.power_off()
        self.process.kill()
        if loses_power:
            self.disk.lose_power(rng)


def crash_at_work(members, rng):
    """Files are mostly created and renamed by a save, a transfer or a load. The later crashes meet the recovery."""
    member = rng.choice(members)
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


class Clients:
    def __init__(self, rng, tls):
        self._rng, self._tls = rng, tls
        self.history, self.is_over = History(), threading.Event()
        self.without_result = set()     # The calls that were applied, but whose results a restart has lost.

    async def run(self):
        async with consensus.connect(PEERS, tls=self._tls) as one, consensus.connect(PEERS, tls=self._tls) as other:
            await asyncio.gather(*map(self._call_until_over, [one, one, one, other]))

    async def _call_until_over(self, client):
        rng = self._rng
        while not self.is_over.is_set():
            is_add, timeout = rng.random() < 0.7, rng.choice([0.3, None, None])
            call = self.history.invoke(is_add, round(now() * 1e6))
            try:
                result = await (client.apropose(b"%8d" % call + rng.randbytes(500), timeout) if is_add
                                else client.aquery(timeout=timeout, member=rng.choice("abc")))
                self.history.applied(call, result, round(now() * 1e6))
            except consensus.ResultUnavailable:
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
    for fault in rng.choices([crash_at_work, crash_all, lose_state, partition, pause, lose_responses],
                             [5, 2, 1, 2, 1, 1], k=FAULT_COUNT):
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
    assert kind != "InMemory" or not clients.without_result
