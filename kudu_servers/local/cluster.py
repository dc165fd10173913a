"""A local cluster: masters and tablet servers as processes on the loopback interface, with fault injection.

The client is imported where it is used, so that it loads while the supervisor loads the servers.
"""
import os
import signal
import tempfile
import time
import warnings
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Self
lazy import inspect

from kudu_servers.base.flags import text_of
from kudu_servers.local.engines import GivenFlags, arguments_of, find_engine
from kudu_servers.local.layout import LocalServer, plan_servers, server_names
from kudu_servers.local.supervisor.handle import Supervisor
from kudu_storage.common.majority import is_majority
from kudu_storage.common.process import own_process
from kudu_storage.errors import InvalidArgument, ServerFailed, Timeout, WrongType
lazy from kudu_servers.local.probes import CATALOG_TABLET, Probe, until
lazy from kudu_storage.client.client import Client
lazy from kudu_storage.client.open_table import OpenTable

_STOP_S: Final = 20.0       # from SIGTERM to SIGKILL
_LOG_TAIL_BYTES: Final = 2000


class LocalCluster:
    """A cluster of server processes on 127.0.0.1, for tests and experiments.

    It runs within a `with` block, or from `start()` to `close()`, and never outlives this process. Our servers
    admit only this user and root, unless `flags` has `trusted_subnets`.

    Args:
        tservers: Number of tablet servers, at most 100. With fewer than three, tables have one replica by default.
        masters: Number of masters, at most 7.
        folder: Directory that keeps the data, so that a later cluster can reuse it. By default the data is
            temporary, and the tablet servers do not sync their logs.
        temp_root: Where to create that temporary directory.
        engine: "ours", or "real" for Apache Kudu's binaries in KUDU_BIN_DIR or on the PATH.
        flags: Flags for all servers: a dict, or strings such as "--name=value". They cannot change addresses or
            `fs_wal_dir`. By default, the servers reserve 1% of the disk, but at most 64 MiB.
        master_flags: Additional flags for the masters.
        tserver_flags: Additional flags for the tablet servers.
        base_port: RPC port of the first master; the other servers use the following ports. 0 picks free ports.
        partitions: Relay all connections, which `partition()` requires.
        web: Enable the servers' web pages.
        log_to_stderr: Log to standard error instead of one file per server.
        client_options: Default arguments of `connect()`, such as timeouts or the credentials of a secured cluster.
        timeout: Seconds that any wait may take.

    Attributes:
        servers: All masters and tablet servers. Available after `start()`.
        folder: The directory with the servers' data and log files. Available after `start()`.

    Raises:
        InvalidArgument: An argument is invalid.
        NotFound: The engine is "real" and Apache Kudu's binaries were not found.
    """

    folder: Path        # from start() on

    def __init__(self, tservers: int = 3, *, masters: int = 1, folder: str | os.PathLike[str] | None = None,
                 temp_root: str | os.PathLike[str] | None = None, engine: str = "ours", flags: GivenFlags = (),
                 master_flags: GivenFlags = (), tserver_flags: GivenFlags = (), base_port: int = 0,
                 partitions: bool = False, web: bool = False, log_to_stderr: bool = False,
                 client_options: Mapping[str, Any] | None = None, timeout: float = 120.0) -> None:
        self._names = server_names(masters, tservers)
        self.engine, self._engine, self.timeout = engine, find_engine(engine), timeout
        self._kept, self._temp_root, self._base_port = folder, temp_root, base_port
        self._is_relayed, self._has_web, self._logs_to_stderr = partitions, web, log_to_stderr
        self._client_options = _checked(client_options or {})
        common, few = arguments_of(flags), ["--default_num_replicas=1"] if tservers < 3 else []
        syncs = arguments_of({"log_force_fsync_all": folder is not None})      # Kudu's default differs from ours.
        self._flags = {"master": [*few, *common, *arguments_of(master_flags)],
                       "tserver": [*syncs, *common, *arguments_of(tserver_flags)]}
        self.servers: list[LocalServer] = []
        self._sides: dict[str, int] = {}
        self._supervisor: Supervisor | None = None
        self._held = ExitStack()

    @property
    def masters(self) -> list[LocalServer]:
        """The masters, whether or not they are running."""
        return [server for server in self.servers if server.kind == "master"]

    @property
    def tservers(self) -> list[LocalServer]:
        """The tablet servers, whether or not they are running."""
        return [server for server in self.servers if server.kind == "tserver"]

    @property
    def master_addresses(self) -> str:
        """The masters' addresses as `host:port,host:port`, the form that Kudu's clients and tools accept."""
        return ",".join(master.address for master in self.masters)

    @property
    def is_running(self) -> bool:
        """Whether the cluster has been started and not yet closed."""
        return self._supervisor is not None

    @property
    def faults(self) -> frozenset[str]:
        """Descriptions of the faults and flag changes that `restore()` would undo."""
        found = {f"{name} is on side {side} of a partition" for name, side in self._sides.items()}
        for server in self.servers:
            if server.pid is None or server.is_paused:
                found.add(f"{server.name} is {'paused' if server.is_paused else 'down'}")
            if server.changed_flags:
                found.add(f"{server.name} has {' '.join(server.changed_flags)}")
        return frozenset(found)

    def connect(self, **options: Any) -> Client:
        """Return a new client of this cluster. `options` are those of `kudu_storage.client.Client`."""
        self._running()
        return Client([master.address for master in self.masters], **(self._client_options | options))

    def __repr__(self) -> str:
        where = f"masters={self.master_addresses} in {self.folder}" if self._supervisor else "not running"
        return f"<LocalCluster of {len(self._names)} servers, {where}>"

    # -- the entire cluster --------------------------------------------------------------------------------------------
    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> Self:
        """Start each server that is not running, and wait until tables can be created.

        Raises:
            ServerFailed: A server exited. The message ends with the tail of its log.
            Timeout: The cluster was not ready in time.
            InvalidArgument: The directory or a port cannot be used.
        """
        is_first = self._supervisor is None
        try:
            if is_first:
                self._prepare()
            self.crashed()
            self._start([server for server in self.servers if server.pid is None])
        except BaseException:
            if is_first:
                self._release()
            raise
        return self

    def close(self) -> None:
        """Stop all servers: gracefully if `folder` was given, otherwise by killing them and removing their data."""
        try:
            if self._supervisor is not None and self._kept is not None and self._supervisor.owner == os.getpid():
                self.stop(*self.servers)
        finally:
            self._release()

    def restore(self) -> None:
        """Undo all faults and flag changes. Tables are kept."""
        self.heal()
        self.resume(*self.servers)
        if changed := [server for server in self.servers if server.changed_flags]:
            self.kill(*changed)
        self.crashed()
        if any(server.pid is None for server in self.servers):
            self.start()

    def crashed(self) -> list[ServerFailed]:
        """Return an error for each server that has exited unexpectedly. Each exit is reported once."""
        codes, found = self._running().ask("ended"), []
        for server in self.servers:
            if server.pid is not None and (code := codes.get(server.name)) is not None:
                server.pid, server.is_paused = None, False
                how = f"by signal {-code}" if code < 0 else f"with exit code {code}"
                found.append(ServerFailed(f"{server.name} has terminated {how}\n{_log_tail(server)}".rstrip()))
        return found

    # -- single servers ------------------------------------------------------------------------------------------------
    def kill(self, *servers: LocalServer) -> None:
        """Kill the servers with SIGKILL, and wait until they have exited."""
        for server in self._own(servers):
            server.pid, server.is_paused = None, False
            self._running().ask("kill", name=server.name)

    def stop(self, *servers: LocalServer) -> None:
        """Stop the servers with SIGTERM, and wait until they have exited. They are killed after 20 seconds."""
        names = {server.name for server in self._own(servers) if server.pid is not None}
        self._send(servers, signal.SIGTERM)
        self.resume(*servers)
        end = time.monotonic() + _STOP_S
        while not names <= self._running().ask("ended").keys() and time.monotonic() < end:
            time.sleep(0.01)
        self.kill(*servers)

    def restart(self, *servers: LocalServer, flags: GivenFlags = (), wait: bool = True) -> None:
        """Start the servers again with their directories and ports. Running ones are killed first.

        Args:
            *servers: The servers to restart.
            flags: Additional flags, for this start only.
            wait: If False, return once the servers listen, before their replicas have bootstrapped.
        """
        self.kill(*servers)
        self._start(list(servers), flags, wait=wait)

    def pause(self, *servers: LocalServer) -> None:
        """Suspend the servers with SIGSTOP. Their connections stay open, but they do not respond."""
        self._send(servers, signal.SIGSTOP)
        for server in servers:
            server.is_paused = server.pid is not None

    def resume(self, *servers: LocalServer) -> None:
        """Resume paused servers with SIGCONT."""
        self._send(servers, signal.SIGCONT)
        for server in servers:
            server.is_paused = False

    def set_flag(self, server: LocalServer, name: str, value: object) -> None:
        """Change a flag of a running server until its next restart. Warns if the change has no effect.

        Raises:
            ClusterError: The server rejected the flag or the value.
        """
        self._own([server])
        if warning := self._until(lambda probe: probe.server(server).set_flag(name, text_of(value), force=True)):
            warnings.warn(f"{warning}; try: restart(server, flags=...)", stacklevel=2)
        server.changed_flags += arguments_of({name: value})

    # -- leaders -------------------------------------------------------------------------------------------------------
    def leader(self, table: OpenTable | str | None = None, tablet: int = 0) -> LocalServer:
        """Return the leader of a tablet, or the leader master. Waits for an election if there is no leader.

        Args:
            table: A table or its name. None selects the leader master.
            tablet: Index of the tablet, in partition order.

        Raises:
            Timeout: No leader was elected in time.
            KuduNotFound: The table does not exist.
        """
        tablet_id, servers = CATALOG_TABLET, self.masters
        if table is not None:
            name, table_id = (table, None) if isinstance(table, str) else (table.name, table.id)
            ids = self._until(lambda probe: probe.tablet_ids(name, table_id))
            if not 0 <= tablet < len(ids):
                raise InvalidArgument(f"table {name} has {len(ids)} tablet(s), counted from 0; there is no {tablet}")
            tablet_id, servers = ids[tablet], self.tservers
        return self._until(lambda probe: probe.leader(tablet_id, _responsive(servers), self._sides))

    def kill_leader(self, table: OpenTable | str | None = None, tablet: int = 0) -> LocalServer:
        """Kill the server that `leader()` returns for these arguments, and return it."""
        leader = self.leader(table, tablet)
        self.kill(leader)
        return leader

    # -- the network ---------------------------------------------------------------------------------------------------
    def partition(self, *sides: LocalServer | Iterable[LocalServer]) -> None:
        """Block all traffic between servers on different sides. This replaces any earlier network partition.

        A single side is cut off from all other servers. Clients, and servers on no side, still reach every server.
        The cluster must have been created with `partitions=True`.
        """
        if not self._is_relayed:
            raise InvalidArgument("this cluster was started without support for network partitions",
                                  advice="LocalCluster(partitions=True)")
        named = [(server.name, number) for number, side in enumerate(sides)
                 for server in self._own(side if isinstance(side, Iterable) else [side])]
        if len(dict(named)) < len(set(named)):
            raise InvalidArgument("a server can be on one side of a partition only")
        self._sides = dict.fromkeys(self._names if len(sides) == 1 else (), 1) | dict(named)
        self._running().ask("partition", sides=self._sides)

    def heal(self) -> None:
        """End the network partition. Traffic that it held back is delivered now."""
        if self._sides:
            self.partition()

    # -- internals -----------------------------------------------------------------------------------------------------
    def _prepare(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="kudu-cluster-", dir=self._temp_root) if self._kept is None
                           else self._kept).absolute()
        self._supervisor = Supervisor(self.folder if self._kept is None else None, preload=self.engine == "ours")
        self.servers = plan_servers(self.folder, self._names, self._base_port, self._held, relayed=self._is_relayed,
                               web=self._has_web)
        if self.engine == "ours":
            with own_process.importing():
                import_module("kudu_servers.local.probes")

    def _release(self) -> None:
        supervisor, self._supervisor, self._sides = self._supervisor, None, {}
        with self._held:
            if supervisor is not None:
                supervisor.close()
        for server in self.servers:
            server.pid, server.is_paused = None, False

    def _start(self, servers: list[LocalServer], flags: GivenFlags = (), *, wait: bool = True) -> None:
        more = arguments_of(flags)
        for server in servers:
            server.info_path.unlink(missing_ok=True)
            server.changed_flags, server.log_start = list(more), server.log_bytes()
            server.pid = self._running().ask(
                "start", name=server.name, port=server.port, bound_port=server.bound_port,
                command=self._engine.command(server, self.masters, [*self._flags[server.kind], *more]),
                environment=self._engine.environment, log=None if self._logs_to_stderr else str(server.log_path))
        try:
            self._until(lambda probe: self._ready(probe, servers) if wait else probe.listening(servers))
        except Timeout as error:
            for server in servers:      # the logs are deleted with a temporary directory
                error.add_note(f"{server.name}:\n{_log_tail(server)}")
            raise

    async def _ready(self, probe: Probe, started: list[LocalServer]) -> None:
        await probe.listening(started)
        masters = _responsive(self.masters)
        if is_majority(len(masters), len(self.masters)) and not self._sides:
            await probe.joined(masters, _responsive(self.tservers))
        for server in started:
            if server.kind == "tserver":
                await probe.opened(server)

    def _until[Result](self, question: Callable[[Probe], Awaitable[Result]]) -> Result:
        def check() -> None:
            if crashes := self.crashed():
                raise crashes[0]

        self._running()
        return until(question, lambda: Probe(self.masters, self._client_options, self.timeout), check, self.timeout)

    def _send(self, servers: Iterable[LocalServer], number: signal.Signals) -> None:
        for server in self._own(servers):
            self._running().ask("send", name=server.name, number=number)

    def _own(self, servers: Iterable[LocalServer]) -> list[LocalServer]:
        servers = list(servers)
        if not servers:     # a test would pass without its fault
            raise InvalidArgument("no servers were given",
                                  advice="*cluster.servers for all of them; close() shuts the cluster down")
        for server in servers:
            if server not in self.servers:
                raise InvalidArgument(f"{server!r:.80} is not a server of this cluster",
                                      advice="one of its `masters` or `tservers`, or what leader() returns")
        return servers

    def _running(self) -> Supervisor:
        if self._supervisor is None:
            raise InvalidArgument("the cluster is not running", advice="with LocalCluster() as cluster")
        return self._supervisor


def _checked(client_options: Mapping[str, Any]) -> dict[str, Any]:
    """Raises WrongType for a name that is no argument of the client."""
    if client_options:
        known = list(inspect.signature(Client).parameters)[1:]
        if unknown := [str(name) for name in client_options if name not in known]:
            raise WrongType(f"client_options: a client has no option {', '.join(unknown)}", advice=", ".join(known))
    return dict(client_options)


def _responsive(servers: list[LocalServer]) -> list[LocalServer]:
    return [server for server in servers if server.pid is not None and not server.is_paused]


def _log_tail(server: LocalServer) -> str:
    return server.log(server.log_start, _LOG_TAIL_BYTES)
