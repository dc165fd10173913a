"""`LocalCluster` on the simulated kernel, so that one test can run on simulated servers and on real ones.

Only the supervisor and the addresses differ: each server is a simulated process on a host of its own.
"""
import copy
import itertools
import re
import signal
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any, ClassVar

from kudu_servers.local import probes
from kudu_servers.local.cluster import LocalCluster
from kudu_servers.local.engines import GivenFlags, arguments_of
from kudu_servers.local.layout import LocalServer
from kudu_storage.cli.online import masters as master_process
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.cluster import Cluster
from sim.cluster.probes import get_text
from sim.cluster.processes import Launcher, Process
from sim.cluster.settings import FIXED_FLAGS
from sim.cluster.world import Host, World, note

_PORTS = {"master": 7051, "tserver": 7050}
# TLS handshakes would take most of a command's CPU time.
_FLAGS = {**FIXED_FLAGS, "rpc_encryption": "disabled", "rpc_authentication": "disabled"}
_CALL_S = 5.0
_STAMP = re.compile(r"^\d+\.\d{6} (\S+) ", re.MULTILINE)       # which the kernel puts before each write


class Machines:
    """The hosts of this simulation. It responds to `LocalCluster` as the supervisor of real processes does."""

    current: ClassVar[Machines]

    def __init__(self, directory: Path) -> None:
        self.world = World(directory / "hosts")
        self._timeline, self.launcher = directory / "timeline", Launcher(directory / "processes")
        self.processes: dict[str, Process] = {}
        self._cuts: list[tuple[Host, Host]] = []
        self._domain, self._cluster_numbers = "", itertools.count(1)
        Machines.current = self
        master_process.subprocess = SimpleNamespace(**{**vars(subprocess), "Popen": _NewMaster})

    def for_new_cluster(self) -> Machines:
        """The servers of all clusters have the same names, so the hosts of each but the first are in a domain."""
        if (number := next(self._cluster_numbers)) == 1:
            return self
        other = copy.copy(self)
        other.processes, other._cuts, other._domain = {}, [], f".cluster-{number}"
        return other

    def add_host(self, name: str) -> Host:
        return self.world.add_host(name + self._domain)

    def host(self, name: str) -> Host:
        return next(host for host in self.world.hosts if host.name == name + self._domain)

    def log(self, name: str) -> str:
        """What the processes of a host have written to their standard error."""
        parts = _STAMP.split(self._timeline.read_text(errors="replace"))
        return "".join(text for host, text in zip(parts[1::2], parts[2::2], strict=True) if host == name + self._domain)

    def launch(self, name: str, arguments: Sequence[str]) -> Process:
        """Run `kudu-storage ARGUMENTS` as the server of a host."""
        note(f"start {name}")
        self.processes[name] = self.launcher.start(self.host(name), arguments)
        return self.processes[name]

    def ask(self, what: str, **fields: Any) -> Any:
        return getattr(self, f"_{what}")(**fields)

    def close(self) -> None:
        for name in list(self.processes):
            self._kill(name)

    def _start(self, name: str, port: int, command: list[str], **_: object) -> int:
        kind, *flags = command
        self.launch(name, [kind, "run", *flags, f"--rpc_bind_addresses=0.0.0.0:{port}"])
        return self.host(name).index        # in place of a process id

    def _kill(self, name: str) -> None:
        if (process := self.processes.pop(name, None)) and process.is_alive:
            note(f"kill {name}")
            process.kill()

    def _send(self, name: str, number: signal.Signals) -> None:
        if process := self.processes.get(name):
            if number not in (signal.SIGSTOP, signal.SIGCONT):
                note(f"{name} gets {number.name}")
                process.set_paused(False)
                process.send_signal(number)
            elif process.is_paused != (number == signal.SIGSTOP):
                note(f"{name} gets {number.name}")
                process.set_paused(number == signal.SIGSTOP)

    def _ended(self) -> dict[str, int]:
        return {name: process.status for name, process in self.processes.items() if process.status is not None}

    def _partition(self, sides: Mapping[str, int]) -> None:
        note(f"the sides of the network are {dict(sides)}")
        for link in self._cuts:
            self.world.restore(*link)
        self._cuts = [(self.host(one), self.host(other)) for one in sides for other in sides
                      if sides[one] != sides[other]]
        for link in self._cuts:
            self.world.cut(*link)


class _NewMaster:
    """Stands in for the `subprocess.Popen` by which `master add` runs the new master."""

    def __init__(self, command: Sequence[str], *, stderr: IO[str], **_: object) -> None:
        arguments = command[command.index("master"):]
        address = [one for one in arguments if one.startswith("--rpc_bind_addresses=")][-1].partition("=")[2]
        self._name, self._stderr = address.partition(":")[0], stderr
        self._process = Machines.current.launch(self._name, [*arguments, *arguments_of(_FLAGS)])
        self.kill, self.wait = self._process.kill, self._process.wait

    def poll(self) -> int | None:
        if self._process.status is not None:
            self._stderr.write(Machines.current.log(self._name))
        return self._process.status

    def terminate(self) -> None:
        self._process.send_signal(signal.SIGTERM)


class SimulatedServer(LocalServer):
    """Its host has the server's name. Through `host`, a test reaches its clock and its disk."""

    machines: Machines

    @property
    def address(self) -> str:
        return f"{self.host.name}:{self.port}"

    @property
    def host(self) -> Host:
        return self.machines.host(self.name)

    @property
    def process(self) -> Process:
        return self.machines.processes[self.name]

    @property
    def is_running(self) -> bool:
        return self.pid is not None and self.process.is_alive

    def log(self, start: int = 0, bytes_max: int = 1 << 20) -> str:
        return self.machines.log(self.name)[start:][-bytes_max:]

    def page(self, link: str = "") -> str:
        """The text of a web page, such as "tables" or "?format=json"."""
        path, _, query = link.partition("?")
        text = get_text(self, path, query)
        assert text is not None, f"{self.name} does not serve /{link}"
        return text


class _Probe(probes.Probe):
    def __init__(self, masters: Sequence[LocalServer], timeout_s: float) -> None:
        super().__init__(masters, {}, timeout_s)
        self.cluster = Cluster(parse_addresses([master.address for master in masters]), connection_options())

    def server(self, server: LocalServer) -> SingleServer:
        return SingleServer(self.cluster.servers, parse_addresses(server.address)[0], _CALL_S)


class SimulatedCluster(LocalCluster):
    """A fixture may create it outside the simulation, but it can be started only within one."""

    def __init__(self, tservers: int = 3, *, flags: GivenFlags = (), **options: Any) -> None:
        super().__init__(tservers, flags=[*arguments_of(_FLAGS), *arguments_of(flags)],
                         **{**options, "partitions": True})

    def new_server(self, name: str) -> SimulatedServer:
        """A server such as "master-2" on a new host. It is not started, and not in `servers`."""
        disk, port = self._machines.add_host(name).add_disk("disk"), _PORTS[name.partition("-")[0]]
        server = SimulatedServer(name, disk.path / "kudu", port, port, None)
        server.machines = self._machines
        return server

    def _prepare(self) -> None:
        self._supervisor = self._machines = Machines.current.for_new_cluster()
        self.folder = self._machines.world.directory
        self.servers = [self.new_server(name) for name in self._names]

    def _until[T](self, question: Callable[[probes.Probe], Awaitable[T]]) -> T:
        return probes.until(question, lambda: _Probe(self.masters, self.timeout), self.raise_if_crashed, self.timeout)

    def raise_if_crashed(self) -> None:
        if crashes := self.crashed():
            raise crashes[0]
