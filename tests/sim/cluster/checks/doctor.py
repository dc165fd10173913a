"""`cluster doctor` is right both ways: it finds a healthy cluster healthy, and no other.

The truth comes from the census and from the fault that the check itself has made, never from an RPC.
"""
import random
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from sim.cluster.admin import command, flag_of, healing_time_s, insist, set_maintenance_mode
from sim.cluster.checks.healing import has_forgotten_replicas, healed_census
from sim.cluster.cluster import Server
from sim.cluster.registry import check
from sim.cluster.replication import Census
from sim.cluster.run import Run, Violation
from sim.cluster.world import note

_NOTICE_SHORTAGE_S = 6      # a server measures its free space at least every 5 s


class _Ailment(NamedTuple):
    """`is_harmful` says whether it costs a cluster with these tablets its availability or a part of its redundancy.
    The doctor must then name one of `servers`."""

    servers: list[Server]
    is_harmful: Callable[[Census], bool]


def _doctor(run: Run) -> tuple[bool, str]:
    """Return the verdict and the output. Forgotten replicas cannot be told from those of a lost catalog."""
    status, said = run.cluster.command("cluster", "doctor", ",".join(run.cluster.master_addresses))
    errors = [line for line in said.splitlines() if line.startswith("Error: ")]
    if errors and has_forgotten_replicas(Census(run.cluster)):
        return all("catalog is lost or out of date" in line for line in errors), said
    return status == 0, said


@check(order=46)
def doctor_finds_a_healed_cluster_healthy(run: Run) -> None:
    def problem() -> str | None:
        is_healthy, said = _doctor(run)
        return said if not is_healthy or "could not be checked" in " ".join(said.split()) else None

    healed_census(run)
    run.eventually("the doctor finds a problem in a healthy cluster", problem, healing_time_s(run))


@check(order=47)
def doctor_tells_harmful_from_harmless(run: Run) -> None:
    """One fault is made, most of which ksck does not see. A verdict counts if no replica has moved meanwhile."""
    rng = random.Random(f"doctor {run.plan.seed}")
    before, make = healed_census(run), rng.choice(_AILMENTS)
    with make(run, rng, before) as ailment:
        is_healthy, said = _doctor(run)
        after = Census(run.cluster)
    if _members(before) == _members(after):
        is_harmful, kind = ailment.is_harmful(before), make.__name__.strip("_").replace("_", " ")
        if is_harmful and is_healthy:
            raise Violation(f"the doctor misses a {kind}\n{said}")
        if is_harmful and not any(server.address in said for server in ailment.servers):
            raise Violation(f"the doctor does not name the server of a {kind}\n{said}")
        if not is_harmful and not is_healthy and before.tablets == after.tablets:       # nor has a leader
            raise Violation(f"the doctor takes a harmless {kind} for a problem\n{said}")
        run.counts[f"{'harmful' if is_harmful else 'harmless'} faults that the doctor has judged"] += 1
    doctor_finds_a_healed_cluster_healthy(run)


def _members(census: Census) -> dict[str, set[str]]:
    return {tablet_id: set(tablet.members) for tablet_id, tablet in census.tablets.items()}


def _sharing(census: Census, *servers: Server) -> _Ailment:
    """An ailment that is harmful if a tablet, or the catalog, has replicas on all of these servers."""
    uuids = {census.uuid_of(server) for server in servers}
    return _Ailment(list(servers), lambda census: any(uuids <= members for members in _members(census).values()))


@contextmanager
def _cut(run: Run, rng: random.Random, one: Server, other: Server) -> Iterator[None]:
    links = [(one.host, other.host), (other.host, one.host)][:rng.randint(1, 2)]
    note(f"cut {one} off from {other}{'' if len(links) > 1 else ', one way'}")
    for link in links:
        run.world.cut(*link)
    yield
    for link in links:
        run.world.restore(*link)


@contextmanager
def _cut_between_peers(run: Run, rng: random.Random, census: Census) -> Iterator[_Ailment]:
    masters = run.cluster.masters
    pair = rng.sample(masters if len(masters) > 1 and rng.random() < 0.4 else run.cluster.tservers, 2)
    with _cut(run, rng, *pair):
        yield _sharing(census, *pair)


@contextmanager
def _cut_from_a_master(run: Run, rng: random.Random, census: Census) -> Iterator[_Ailment]:
    master, server = rng.choice(run.cluster.masters), rng.choice(run.cluster.tservers)
    with _cut(run, rng, server, master):
        time.sleep(max(3, 3 * flag_of(run, "tserver", "heartbeat_interval_ms") / 1000) + 1)
        leads = Census(run.cluster).states[master].catalog is not None
        yield _Ailment([server], lambda _: leads)


@contextmanager
def _full_disk(run: Run, rng: random.Random, census: Census) -> Iterator[_Ailment]:
    server = rng.choice(run.cluster.tservers)
    disks = rng.choice(([server.wal_disk], server.data_disks or [server.wal_disk]))
    note(f"{', '.join(map(str, disks))}: no byte is free")
    while any(disk.free_bytes > 0 for disk in disks):      # The server may delete files meanwhile.
        for disk in disks:
            disk.free_bytes = 0
        time.sleep(_NOTICE_SHORTAGE_S)
    yield _sharing(census, server)
    for disk in disks:
        disk.clear_shortage()


@contextmanager
def _quiescing_server(run: Run, rng: random.Random, census: Census) -> Iterator[_Ailment]:
    server = rng.choice(run.cluster.tservers)
    insist(run, "quiesce a server", lambda: command(run, "tserver", "quiesce", "start", server.address))
    yield _sharing(census, server)
    insist(run, "stop quiescing", lambda: command(run, "tserver", "quiesce", "stop", server.address))


@contextmanager
def _paused_server(run: Run, rng: random.Random, _: Census) -> Iterator[_Ailment]:
    server = rng.choice(run.cluster.servers)
    note(f"pause {server}")
    server.process.set_paused(True)
    yield _Ailment([server], lambda _: True)
    server.process.set_paused(False)


@contextmanager
def _maintenance_mode(run: Run, rng: random.Random, census: Census) -> Iterator[_Ailment]:
    server = rng.choice(run.cluster.tservers)
    set_maintenance_mode(run, census.states[server].uuid, True)
    yield _Ailment([server], lambda _: False)
    set_maintenance_mode(run, census.states[server].uuid, False)


_AILMENTS: tuple[Callable[[Run, random.Random, Census], AbstractContextManager[_Ailment]], ...] = (
    *[_cut_between_peers] * 3, _cut_from_a_master, _full_disk, _quiescing_server, _paused_server, _maintenance_mode)
