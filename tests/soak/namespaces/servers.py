"""Masters, tablet servers and nodes, each on a host of its own. They stand in for the simulation's servers."""
import contextlib
import http.client
import json
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from sim.cluster.plan import Settings
from support.real_kudu import oracle

from kudu_servers.node.settings import master_address
from soak.namespaces import node_program
from soak.namespaces.network import SUBNET, Host, Network

_MASTER_COUNT, _TSERVER_COUNT, _NODE_COUNT = 3, 4, 3
_PORTS = {"master": 7051, "tserver": 7050, "node": 7050}
_WEB_PORT = 8050
# Caches and retention are small, so that a server reaches its steady state within minutes.
_FLAGS = {
    "trusted_subnets": str(SUBNET), "block_cache_capacity_mb": 2, "log_segment_size_mb": 1,
    "log_target_replay_size_mb": 4, "flush_threshold_mb": 4, "flush_threshold_secs": 10,
    "tablet_history_max_age_sec": 60, "follower_unavailable_considered_failed_sec": 15,
}
_MASTER_FLAGS = {"enable_metadata_cleanup_for_deleted_tables_and_tablets": True,
                 "metadata_for_deleted_table_and_tablet_reserved_secs": 300}
_REAL_FLAGS = ("--logtostderr", "--enable_minidumps=false", "--mrs_use_codegen=false", "--never_fsync",
               "--log_container_preallocate_bytes=0")
# These check what our servers promise and Kudu's do not. See docs/differences.md.
_NOT_WITH_KUDU = ("write_with_auto_incrementing_ids", "poll_replicas", "make_mistakes", "count_conditionally",
                  "upsert_versions", "back_up_table", "write_alone")


class Process(subprocess.Popen):
    @property
    def is_alive(self) -> bool:
        return self.poll() is None


class Server:
    """Attributes:
        kudu: The binaries, if this is a real Kudu server.
        is_spared: It is never restarted, since a restart would hide a leak.
    """

    def __init__(self, cluster: Cluster, kind: str, host: Host, kudu: oracle.KuduBinaries | None,
                 is_spared: bool) -> None:
        self._cluster, self.kind, self.host, self.kudu, self.is_spared = cluster, kind, host, kudu, is_spared
        self.address = f"{host.name}:{_PORTS[kind]}"
        self.root = cluster.directory / host.name
        self.log_path = cluster.directory / f"{host.name}.log"
        self.should_run = False
        self.process: Process

    def __str__(self) -> str:
        return self.host.name + " (Kudu)" * bool(self.kudu)

    @property
    def is_running(self) -> bool:
        return self.should_run and self.process.is_alive

    def start(self) -> None:
        with self.log_path.open("ab") as log:
            self.process = Process([*self.host.enter, *self._command()], env=self.kudu and self.kudu.environment(),
                                   stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.should_run = True

    def _command(self) -> list[str | Path]:
        if self.kudu:
            program = [self.kudu.program(f"kudu-{self.kind}"), *oracle.CLOCK_FLAGS, *_REAL_FLAGS,
                       f"--log_dir={self._cluster.directory}"]
        else:
            program = [sys.executable, "-m", "kudu_storage", self.kind, "run"]
        flags = {**self._cluster.flags_for(self.kind), "fs_wal_dir": self.root, "webserver_enabled": self.is_spared,
                 "rpc_bind_addresses": f"0.0.0.0:{_PORTS[self.kind]}"}
        if self.is_spared:
            flags |= {"webserver_interface": "0.0.0.0", "webserver_port": _WEB_PORT}
        return [*program, *(f"--{name}={value}" for name, value in flags.items())]

    def pooled_bytes(self) -> int:
        """The buffers that a spared server keeps for reuse. Raises OSError while it is paused or cut off."""
        if not self.is_spared:
            return 0
        with contextlib.closing(http.client.HTTPConnection(self.host.name, _WEB_PORT, timeout=5)) as connection:
            connection.request("GET", "/memz?format=json")
            parts = json.load(connection.getresponse())["parts"]
        return next(part["size_bytes"] for part in parts if part["part"] == "Buffers kept for reuse")

    def end(self, signal_number: signal.Signals) -> None:
        """It stays down until start()."""
        self.should_run = False
        self.process.send_signal(signal_number)
        self.process.wait(90)


class NodeServer(Server):
    """A program that embeds a Node, and so has a master and a tablet server."""

    def _command(self) -> list[str | Path]:
        arguments = {"me": self.host.name, "peers": {node.host.name: node.address for node in self._cluster.servers},
                     "listen": "0.0.0.0", "insecure": True, "web_port": _WEB_PORT if self.is_spared else None,
                     "flags": {**_FLAGS, **_MASTER_FLAGS, "webserver_interface": "0.0.0.0"}}
        return [sys.executable, "-m", node_program.__name__, self.root, json.dumps(arguments)]


class Cluster:
    """With `kudu`, the last master and the last tablet server are real.

    Attributes:
        unfit_actions: The workloads and faults that are not drawn for it.
    """

    name = "cluster"
    settings = Settings(_MASTER_COUNT, _TSERVER_COUNT)

    def __init__(self, network: Network, directory: Path, kudu: oracle.KuduBinaries | None) -> None:
        self.directory, self.unfit_actions = directory, {"lose_directory", *(_NOT_WITH_KUDU if kudu else ())}

        def servers(kind: str, count: int) -> list[Server]:
            return [Server(self, kind, network.add_host(f"{kind}{number}"), kudu if number == count else None,
                           is_spared=number == 1) for number in range(1, count + 1)]

        masters, self.tservers = servers("master", _MASTER_COUNT), servers("tserver", _TSERVER_COUNT)
        self.servers = masters + self.tservers
        self.master_addresses = [master.address for master in masters]

    def flags_for(self, kind: str) -> Mapping[str, object]:
        masters = ",".join(self.master_addresses)
        if kind == "master":
            return {**_FLAGS, **_MASTER_FLAGS, "master_addresses": masters}
        return {**_FLAGS, "tserver_master_addrs": masters}

    def health_problem(self) -> str:
        """What ksck prints, unless all tablets are healthy and their replicas' checksums agree."""
        return _complaint("cluster", "ksck", ",".join(self.master_addresses), "--checksum_scan")


class NodeGroup(Cluster):
    """Three nodes. To the workloads and checks, they are a cluster whose tables all have three replicas."""

    name = "nodes"
    settings = Settings(_NODE_COUNT, _NODE_COUNT, loses_data=True)

    def __init__(self, network: Network, directory: Path) -> None:
        self.directory = directory
        self.unfit_actions = {"make_mistakes"}      # A node ignores a wrong replication factor.
        self.servers = self.tservers = [NodeServer(self, "node", network.add_host(f"node{number}"), None,
                                                   is_spared=number == 1) for number in range(1, _NODE_COUNT + 1)]
        self.master_addresses = [master_address(node.address) for node in self.servers]

    def health_problem(self) -> str:
        return self.status_problem() or super().health_problem()

    def status_problem(self) -> str:
        return _complaint("node", "status", self.servers[0].root)


def _complaint(*arguments: str | Path) -> str:
    """What a command prints, if it fails."""
    done = subprocess.run([sys.executable, "-m", "kudu_storage", *arguments], capture_output=True, text=True,
                          check=False)
    return done.stdout + done.stderr if done.returncode else ""
