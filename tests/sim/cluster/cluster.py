"""The masters and tablet servers of a simulation, each on a host of its own and supervised as systemd would."""
import math
import random
import shutil
import signal
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from sim.cluster.plan import Settings
from sim.cluster.processes import INVARIANT_STATUS, Launcher, Process
from sim.cluster.world import Host, World, disturb, note

RESTART_AFTER_S = 2.0
STOP_TIMEOUT_S = 90.0       # systemd's default
_PORTS = {"master": 7051, "tserver": 7050}
_ORDERLY_STATUSES = range(4)        # the exit statuses that the command documents


class Server:
    """A master or a tablet server, across its restarts.

    Attributes:
        process: The current or last process.
        should_run: If true, a process that exits by itself is started again.
        flags: Its own flags, which override the cluster's at the next start.
        machine: Its --machine_name. Servers with the same one still fail independently.
    """

    def __init__(self, cluster: Cluster, kind: str, host: Host, machine: str = "") -> None:
        self._cluster, self.kind, self.host, self.machine = cluster, kind, host, machine
        self.port = _PORTS[kind]
        self.wal_disk = host.add_disk("wal")
        self.data_disks = [host.add_disk(f"data{number}") for number in range(cluster.settings.data_disk_count)]
        self.flags: dict[str, object] = {}
        self.should_run = False
        self.process: Process
        self._starting = threading.Lock()

    def __str__(self) -> str:
        return self.host.name

    @property
    def address(self) -> str:
        return f"{self.host.name}:{self.port}"

    @property
    def is_running(self) -> bool:
        return self.should_run and self.process.is_alive

    def directory_flags(self) -> list[str]:
        """The flags by which the server and the offline commands find its files."""
        roots = [str(disk.path / "kudu") for disk in self.data_disks or [self.wal_disk]]
        return [f"--fs_wal_dir={self.wal_disk.path / 'kudu'}", f"--fs_data_dirs={','.join(roots)}",
                *(["--encrypt_data_at_rest", "--encryption_key_provider=default"]
                  if self._cluster.flags_for(self.kind).get("encrypt_data_at_rest") else [])]

    def start(self) -> None:
        """Returns once the process exists, long before it listens."""
        flags = {**self._cluster.flags_for(self.kind), **({"machine_name": self.machine} if self.machine else {}),
                 **self.flags}
        arguments = [self.kind, "run", *self.directory_flags(), f"--rpc_advertised_addresses={self.address}",
                     f"--rpc_bind_addresses=0.0.0.0:{self.port}",
                     *(f"--{name}={value}".replace("SHARED", str(self._cluster.shared))
                       for name, value in flags.items())]
        with self._starting:
            self.process = self._cluster.launcher.start(self.host, arguments)
            self.should_run = True
        threading.Thread(target=self._supervise, args=(self.process,), daemon=True).start()

    def _supervise(self, process: Process) -> None:
        status = process.wait()
        if status == INVARIANT_STATUS:
            self._cluster.fail(f"an invariant is violated inside a server\n{self}")
        if status not in _ORDERLY_STATUSES and status != -signal.SIGKILL:
            self._cluster.fail(f"a server crashed with status {status}\n{self}")
        if self.process is process and self.should_run:
            note(f"{self} exited by itself with status {status}")
            self._cluster.exits_left -= 1
            if self._cluster.exits_left < 0:
                self._cluster.fail(f"a server keeps exiting after the faults have ended\n{self}")
            time.sleep(RESTART_AFTER_S)
            if self.process is process and self.should_run:
                self.start()

    def kill(self) -> None:
        """SIGKILL. It stays down until start()."""
        with self._starting:
            self.should_run = False
        self.process.kill()

    def stop(self) -> None:
        """SIGTERM, and wait until it has shut down. It stays down until start()."""
        with self._starting:
            self.should_run = False
        self.process.send_signal(signal.SIGTERM)
        world, skipped_s = self._cluster.world, None
        while self.process.is_alive and skipped_s != world.skipped_s:       # time that is skipped does not count
            skipped_s = world.skipped_s
            self.process.wait(STOP_TIMEOUT_S)
        if self.process.is_alive:
            self._cluster.fail(f"a server does not shut down within {STOP_TIMEOUT_S:.0f} s of SIGTERM\n{self}")

    def swap_places(self, other: Server) -> None:
        """Each takes its disks to the other's host and port. Both must be down."""
        self.host.swap_disks(other.host)
        self.host, self.port, other.host, other.port = other.host, other.port, self.host, self.port

    def cut_power(self, rng: random.Random) -> None:
        """The host stays down until `host.power_on()`. Its disks must not be failing."""
        self.host.power_off()
        self.kill()
        for disk in self.host.disks:
            disk.lose_power(rng)


class CommandResult(NamedTuple):
    """Its standard error is in the timeline."""

    status: int
    output: str


class Cluster:
    """Attributes:
        masters, tservers: The current members. Operators add to these lists and remove from them.
        exits_left: How often servers may still exit by themselves. Each start costs CPU time.
        shared: A directory that all hosts have mounted.
    """

    def __init__(self, world: World, launcher: Launcher, settings: Settings, fail: Callable[[str], None]) -> None:
        self.world, self.launcher, self.settings, self.fail = world, launcher, settings, fail
        self.exits_left = math.inf
        self.archive_disk = world.own_host.add_disk("archive")
        self.shared = self.archive_disk.path.parent
        shutil.copyfile(Path(__file__).with_name("policy.toml"), self.shared / "policy.toml")
        self._counts = dict.fromkeys(_PORTS, 0)
        self.masters = [self.new_server("master") for _ in range(settings.master_count)]
        self.tservers = [self.new_server("tserver") for _ in range(settings.tserver_count)]

    def new_server(self, kind: str) -> Server:
        """A server on a new host. It is not started, and in none of the lists."""
        self._counts[kind] += 1
        number, machine_count = self._counts[kind], self.settings.machine_count if kind == "tserver" else 0
        return Server(self, kind, self.world.add_host(f"{kind}{number}"),
                      f"machine{number % machine_count}" if machine_count else "")

    @property
    def servers(self) -> list[Server]:
        return self.masters + self.tservers

    @property
    def master_addresses(self) -> list[str]:
        return [master.address for master in self.masters]

    def flags_for(self, kind: str) -> Mapping[str, object]:
        settings, masters = self.settings, ",".join(self.master_addresses)
        if kind == "master":
            return {**settings.flags, **settings.master_flags, "master_addresses": masters}
        return {**settings.flags, **settings.tserver_flags, "tserver_master_addrs": masters}

    def command(self, *arguments: str, host: Host | None = None, patience_s: float | None = None) -> CommandResult:
        """Run `kudu-storage ARGUMENTS`, by default on the simulator's host. After `patience_s` it gets a Ctrl-C."""
        disturb(None)
        process = self.launcher.start(host or self.world.own_host, arguments)
        if process.wait(patience_s) is None:
            note("Ctrl-C")
            process.send_signal(signal.SIGINT)
        status = process.wait()
        if status not in _ORDERLY_STATUSES:
            self.fail(f"`kudu-storage {' '.join(arguments[:2])}` crashed with status {status}")
        return CommandResult(status, process.output())
