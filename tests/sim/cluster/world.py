"""The machines of a simulation: hosts with their clocks and disks, and the network between them."""
import contextlib
import ipaddress
import itertools
import logging
import os
import random
import shutil
from pathlib import Path

from sim.cluster.kernel import kernel, nanoseconds
from sim.cluster.power_loss import lose_unsynced_changes

# Later than any real clock, so that the real modification times of files always lie in the past.
EPOCH_S = 2_208_988_800     # 2040-01-01
LATENCY_S = 0.0002
SYNC_S = 0.002
_FIRST_IP = ipaddress.IPv4Address("10.0.0.1")
_UPTIME_AT_START_S = 3600
# When a host was disturbed, and its name. None stands for all hosts. trouble.py reads this.
disturbances: list[tuple[float, str | None]] = []


def now() -> float:
    """Seconds since the simulation began. Unlike `time.monotonic()`, it is the same on every host."""
    return kernel.now_ns() / 1e9


def disturb(host_name: str | None) -> None:
    disturbances.append((now(), host_name))


def note(text: str) -> None:
    """Add a line to the timeline."""
    os.write(2, f"* {text}\n".encode())


def log_to_timeline() -> None:
    """Add the log of this process's clients to the timeline. Call it once the launcher has been forked."""
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(module)s] %(message)s")


class Disk:
    """A directory whose files are on a simulated disk."""

    def __init__(self, path: Path, host_name: str) -> None:
        self.path, self.host_name = path, host_name
        self._removed = path.with_name(f"{path.name}.removed")
        os.makedirs(path)
        os.mkdir(self._removed)
        self._index = kernel.add_disk(os.fsencode(path))
        self.capacity_bytes = self.free_bytes
        self.set_sync_time(SYNC_S)

    def __str__(self) -> str:
        return f"{self.path.parent.name}/{self.path.name}"

    @property
    def free_bytes(self) -> int:
        return kernel.free_bytes(self._index)

    @free_bytes.setter
    def free_bytes(self, free_bytes: int) -> None:
        disturb(self.host_name)
        kernel.set_free_bytes(self._index, free_bytes)

    def used_bytes(self) -> int:
        blocks = 0
        for directory, _, names in os.walk(self.path):
            for name in names:
                with contextlib.suppress(FileNotFoundError):        # A process may get a turn meanwhile.
                    blocks += os.lstat(os.path.join(directory, name)).st_blocks
        return blocks * 512

    def clear_shortage(self) -> None:
        self.free_bytes = self.capacity_bytes - self.used_bytes()

    def set_sync_time(self, seconds: float) -> None:
        disturb(self.host_name)
        kernel.set_sync_time(self._index, nanoseconds(seconds))

    def set_error(self, number: int) -> None:
        """Make every call on the disk fail with this errno. 0 repairs it."""
        disturb(self.host_name)
        kernel.set_disk_error(self._index, number)

    def wait_for_names(self, count: int, timeout_s: float) -> bool:
        """Return in the middle of a server's work, once it has created, renamed, removed or synced so many names."""
        return kernel.wait_for_names(self._index, count, nanoseconds(timeout_s))

    def wait_for_write(self, timeout_s: float) -> bool:
        """Return between a write of several sectors and its sync, when a power loss can tear it."""
        return kernel.wait_for_write(self._index, nanoseconds(timeout_s))

    def sync(self) -> None:
        """Make all changes durable, as an orderly shutdown of the host does."""
        kernel.restart_journal(self._index)

    def replace(self) -> None:
        """Put in an empty disk. No process may be using it."""
        self.set_error(0)
        shutil.rmtree(self.path)
        os.mkdir(self.path)
        self.sync()
        self.clear_shortage()

    def lose_power(self, rng: random.Random) -> None:
        """Take back a part of what was not synced. No process may be using the disk."""
        free_bytes, used_bytes = self.free_bytes, self.used_bytes()
        self.free_bytes = self.capacity_bytes
        lose_unsynced_changes(self._index, self.path, self._removed, rng)
        self.free_bytes = free_bytes + used_bytes - self.used_bytes()


class Host:
    """A machine. Its name resolves to its current IP address on all hosts."""

    def __init__(self, world: World, name: str) -> None:
        self.name, self._world, self._directory = name, world, world.directory / name
        self.index = kernel.add_host(name.encode())
        self.disks: list[Disk] = []
        self.is_up = True
        self.set_clock_error(0)
        self.set_latency(LATENCY_S)
        self.set_ip(world.unused_ip())
        kernel.boot(self.index, nanoseconds(_UPTIME_AT_START_S))

    def __str__(self) -> str:
        return self.name

    def add_disk(self, name: str) -> Disk:
        self.disks.append(Disk(self._directory / name, self.name))
        return self.disks[-1]

    def swap_disks(self, other: Host) -> None:
        self.disks, self._directory, other.disks, other._directory = \
            other.disks, other._directory, self.disks, self._directory
        for host in (self, other):
            for disk in host.disks:
                disk.host_name = host.name

    def set_clock_error(self, seconds: float) -> None:
        """Step the wall clock so that it is this far ahead of the true time."""
        disturb(self.name)
        self.clock_error_s = seconds
        self._world.hosts_with_clock_errors.add(self.name)
        self._world.clock_error_s_max = max(self._world.clock_error_s_max, abs(seconds))
        kernel.set_wall_offset(self.index, EPOCH_S * 10**9 + nanoseconds(seconds))

    def set_latency(self, seconds: float) -> None:
        """Each packet from or to this host takes between half of this and all of it longer."""
        disturb(self.name)
        kernel.set_latency(self.index, nanoseconds(seconds))

    def set_ip(self, ip: ipaddress.IPv4Address) -> None:
        disturb(self.name)
        self.ip = ip
        kernel.set_ip(self.index, int(ip))

    def power_off(self) -> None:
        """Its connections go silent. The caller kills its processes and lets its disks lose power."""
        self.is_up = False
        kernel.power_off(self.index)

    def power_on(self) -> None:
        self.is_up = True
        kernel.boot(self.index, 0)

    @property
    def connection_count(self) -> int:
        """How many connections its processes hold open."""
        return kernel.connection_count(self.index)


def _disturb_link(one: Host, other: Host) -> None:
    disturb(one.name)
    disturb(other.name)


class World:
    """All hosts. The first is the simulator's own, from which checks connect; no fault touches it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._ips = (_FIRST_IP + number for number in itertools.count())
        self._cut_counts: dict[tuple[int, int], int] = {}
        self.skipped_s = 0.0
        self.clock_error_s_max = 0.0        # of any host so far
        self.hosts_with_clock_errors: set[str] = set()
        self.hosts: list[Host] = []
        self.own_host = self.add_host("sim")

    def add_host(self, name: str) -> Host:
        self.hosts.append(Host(self, name))
        return self.hosts[-1]

    def unused_ip(self) -> ipaddress.IPv4Address:
        return next(self._ips)

    def cut(self, source: Host, target: Host) -> None:
        """Drop all packets in this one direction, until each cut() has had its restore()."""
        self._count_cut(source, target, 1)

    def restore(self, source: Host, target: Host) -> None:
        self._count_cut(source, target, -1)

    def _count_cut(self, source: Host, target: Host, change: int) -> None:
        _disturb_link(source, target)
        link = source.index, target.index
        self._cut_counts[link] = self._cut_counts.get(link, 0) + change
        kernel.set_cut(*link, self._cut_counts[link] > 0)

    def blackhole_connections(self, one: Host, other: Host) -> None:
        """The open connections between two hosts go silent for good. New ones work."""
        _disturb_link(one, other)
        kernel.blackhole_connections(one.index, other.index)

    def reset_connections(self, one: Host, other: Host) -> None:
        _disturb_link(one, other)
        kernel.reset_connections(one.index, other.index)

    def skip_time(self, seconds: float) -> None:
        """Advance all clocks while nothing runs, as if all machines were suspended. It takes no CPU time."""
        disturb(None)
        self.skipped_s += seconds
        kernel.skip_time(nanoseconds(seconds))
