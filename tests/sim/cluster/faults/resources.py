"""Disks that are slow, full or failing, and processes that run out of file descriptors. All of these pass."""
import contextlib
import errno
import random
import time
from collections.abc import Iterator

from sim.cluster.admin import flag_of
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import claim_some, log_uniform, names, outage_s, some_servers, wait_for_a_bad_moment
from sim.cluster.faults.processes import crash, start
from sim.cluster.registry import fault
from sim.cluster.replication import Census
from sim.cluster.run import Run, Violation
from sim.cluster.settings import ARCHIVE_FLAGS, MIB
from sim.cluster.workloads.users import connected
from sim.cluster.world import SYNC_S, Disk, note

_NOTICE_SHORTAGE_S = 6      # a server measures its free space at least every 5 s


def _some_disks(rng: random.Random, servers: list[Server]) -> list[Disk]:
    """All disks of the servers, or one of each."""
    if rng.random() < 0.3:
        return [disk for server in servers for disk in server.host.disks]
    return [rng.choice(server.host.disks) for server in servers]


@contextlib.contextmanager
def slowed(disks: list[Disk], sync_s: float) -> Iterator[None]:
    note(f"syncs on {names(disks)} take up to {sync_s:.3f} s")
    for disk in disks:
        disk.set_sync_time(sync_s)
    yield
    note(f"{names(disks)}: fast again")
    for disk in disks:
        disk.set_sync_time(SYNC_S)


@contextlib.contextmanager
def short_of_space(run: Run, disks: list[Disk], free_bytes: int) -> Iterator[None]:
    note(f"{names(disks)}: {free_bytes} bytes are free")
    run.counts["disks filled"] += len(disks)
    for disk in disks:
        disk.free_bytes = free_bytes
    yield
    note(f"{names(disks)}: space is freed")
    for disk in disks:
        disk.clear_shortage()


@contextlib.contextmanager
def short_of_descriptors(rng: random.Random, servers: list[Server]) -> Iterator[None]:
    processes = [server.process for server in servers if server.is_running]
    for process in processes:
        count = rng.choice((3, len(process.descriptors()) + rng.randint(0, 4))) if process.is_alive else 0
        note(f"{process.host} may have {count} file descriptors")
        process.limit_descriptors(count)
    yield
    note(f"{names(servers)}: file descriptors are available again")
    for process in processes:
        process.limit_descriptors()


@contextlib.contextmanager
def failing(run: Run, rng: random.Random, servers: list[Server], disks: list[Disk]) -> Iterator[None]:
    """They keep their files. A server uses a failed data directory again only after a restart (docs/tserver.md)."""
    note(f"I/O errors on {names(disks)}")
    for disk in disks:
        disk.set_error(errno.EIO)
    yield
    note(f"{names(disks)}: repaired")
    for disk in disks:
        disk.set_error(0)
    for server in servers:
        if any(disk in disks for disk in server.data_disks or [server.wal_disk]):
            crash(run, rng, [server])
            start(server)


@fault()
def slow_disks(run: Run, rng: random.Random) -> None:
    with slowed(_some_disks(rng, some_servers(run, rng)), run.plan.settings.heartbeat_s * log_uniform(rng, 0.05, 5)):
        run.wait(outage_s(run, rng))


@fault(weight=2)
def fill_disks(run: Run, rng: random.Random) -> None:
    """Completely, or but for a few blocks, or up to about the reserved space."""
    servers = some_servers(run, rng)
    disks = _some_disks(rng, servers)
    free_bytes = rng.choice((0, 0, round(log_uniform(rng, 4096, MIB)), rng.randint(MIB, 8 * MIB)))
    wait_for_a_bad_moment(run, rng, servers)
    with short_of_space(run, disks, free_bytes):
        run.wait(2 * outage_s(run, rng))


@fault()
def reach_reserve(run: Run, rng: random.Random) -> None:
    """A tablet server whose WAL disk is within its reserved space must take no new replica."""
    with run.claim(rng, run.cluster.tservers) as servers:
        for server in servers:
            disk, reserved_bytes = server.wal_disk, flag_of(run, "tserver", "fs_wal_dir_reserved_bytes")
            reserved_bytes = disk.capacity_bytes // 100 if reserved_bytes < 0 else reserved_bytes
            note(f"{disk}: only half of the reserved space is free")
            disk.free_bytes = reserved_bytes // 2
            time.sleep(_NOTICE_SHORTAGE_S)
            before = Census(run.cluster).states.get(server)
            with connected(run, rng) as user:
                user.create_table()
            run.wait(run.plan.settings.heartbeat_s * rng.uniform(10, 60))
            after = Census(run.cluster).states.get(server)
            if before and after and disk.free_bytes < reserved_bytes and not run.counts["disks filled"]:
                new = [name for name, one in after.replicas.items() if one.has_data and name not in before.replicas]
                if new:
                    raise Violation(f"a server takes a new replica in spite of its reserved space\n{server}: {new}")
            note(f"{disk}: space is freed")
            disk.clear_shortage()


@fault(weight=1.5)
def exhaust_descriptors(run: Run, rng: random.Random) -> None:
    servers = some_servers(run, rng)
    wait_for_a_bad_moment(run, rng, servers)
    with short_of_descriptors(rng, servers):
        run.wait(outage_s(run, rng))


@fault()
def fail_disks(run: Run, rng: random.Random) -> None:
    with claim_some(run, rng) as servers:
        disks = _some_disks(rng, servers)
        wait_for_a_bad_moment(run, rng, servers)
        with failing(run, rng, servers, disks):
            run.wait(outage_s(run, rng))


@fault(tserver_flags=ARCHIVE_FLAGS)
def fail_archive(run: Run, rng: random.Random) -> None:
    note("I/O errors on the archive of log segments")
    run.cluster.archive_disk.set_error(errno.EIO)
    run.wait(run.plan.duration_s * rng.random())
    note("the archive is repaired")
    run.cluster.archive_disk.set_error(0)
