"""Programs that embed a `Node`, each on a simulated host of its own, and the calls with which a test steers them."""
import json
import logging
import random
import re
import shlex
import shutil
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from functools import cache
from pathlib import Path
from typing import Any

from kudu_servers import Node
from kudu_servers.node.tables import Consistency, NodeTable
from kudu_storage import schema_of
from kudu_storage.cli.main import main
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.certificate_files import Tls
from sim.cluster.processes import Launcher, Process
from sim.cluster.world import Host, note

SCHEMA = schema_of({"id": "int64 key", "value": "binary"})
PORT = 7050
# The first depends on the machine otherwise, and the others let a node live on a disk of a few MiB.
FLAGS = {"trusted_subnets": "10.0.0.0/8", "log_segment_size_mb": 1, "fs_wal_dir_reserved_bytes": 1 << 20,
         "fs_data_dirs_reserved_bytes": 1 << 20}
# TLS handshakes would take most of the CPU time.
UNENCRYPTED = {"rpc_encryption": "disabled", "rpc_authentication": "disabled"}


# -- in a node's process -----------------------------------------------------------------------------------------------
_node: Future[Node] = Future()
_should_end = threading.Event()


def _program(arguments: list[str]) -> None:
    directory, options = arguments[0], json.loads(arguments[1])
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(module)s] %(message)s")
    if certificates := options.pop("tls", None):
        options["tls"] = Tls(certificate=f"{certificates}/rpc_certificate_file", members="all",
                             key=f"{certificates}/rpc_private_key_file", ca=f"{certificates}/rpc_ca_certificate_file")
    try:
        _node.set_result(Node.open(directory, **options))
    except KuduStorageError as error:
        _node.set_exception(error)
    _should_end.wait()
    if _node.exception() is None:
        _node.result().close()


def _command(arguments: list[str]) -> None:
    sys.stderr = sys.stdout
    main(arguments)


def _attempt[T](function: Callable[..., T], *arguments: Any) -> T | KuduStorageError:
    try:
        return function(_node.result(), *arguments)
    except KuduStorageError as error:
        return error


def _end() -> None:
    _should_end.set()


@cache
def table_of(node: Node) -> NodeTable:
    return node.table("t", timeout=10)


def create_table(node: Node) -> None:
    node.table("t", create=SCHEMA, timeout=60)


def upsert(node: Node, rows: Mapping[int, bytes], timeout_s: float) -> None:
    table_of(node).upsert_many(list(rows.items()), timeout=timeout_s)


def rows_of(node: Node, keys: Iterable[int], consistency: Consistency, timeout_s: float = 15) -> dict[int, bytes]:
    found = table_of(node).get_many(keys, consistency=consistency, timeout=timeout_s)
    return {row["id"]: row["value"] for row in found if row is not None}


def address_of(node: Node) -> str:
    return node.address


# -- in the simulator's process ----------------------------------------------------------------------------------------
def commands_in(text: str) -> list[list[str]]:
    return [shlex.split(found) for found in re.findall("`kudu-storage ([^`]+)`", text)]


class SimulatedNode:
    """A host, a disk and a program. `options` are the arguments of `Node.open()`, with a directory for `tls`."""

    def __init__(self, name: str, host: Host, launcher: Launcher, options: Mapping[str, Any]) -> None:
        self.name, self.host, self._launcher = name, host, launcher
        self.disk, self.port, self.options = host.add_disk("disk"), PORT, {"me": name, **options}
        self.directory = self.disk.path / "the node's"      # The path needs quoting.
        self.process: Process | None = None
        self._commands: list[Process] = []

    def __str__(self) -> str:
        return self.name

    @property
    def address(self) -> str:
        return f"{self.host.name}:{self.port}"

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.is_alive

    def start(self, **changed: Any) -> None:
        """Raises the error of `Node.open()`, after which the program has ended."""
        note(f"start {self}")
        if not self.host.is_up:
            self.host.power_on()
        arguments = [str(self.directory), json.dumps(self.options | changed)]
        self.process = self._launcher.start(self.host, arguments, _program)
        try:
            self.call(address_of)
        except KuduStorageError as error:
            note(f"{self} does not open: {error}")
            self.process.kill()
            raise

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call `function(node, *arguments)` in the program. Raises the product's errors, or ProcessEnded."""
        if isinstance(result := self.process.call(_attempt, function, *arguments), KuduStorageError):
            raise result
        return result

    def begin(self, *arguments: str | Path) -> Process:
        """Start `kudu-storage ARGUMENTS` on this host. Its output includes its standard error."""
        note(f"on {self}: kudu-storage {shlex.join(map(str, arguments))}")
        self._commands.append(self._launcher.start(self.host, list(map(str, arguments)), _command))
        return self._commands[-1]

    def stop(self) -> None:
        note(f"stop {self}")
        self.process.call(_end)
        assert self.process.wait(60) == 0, f"{self} does not close"

    def kill(self) -> None:
        """Kill the program, and the commands on its host."""
        note(f"kill {self}")
        for process in filter(None, [self.process, *self._commands]):
            if process.is_alive:
                process.kill()

    def cut_power(self, rng: random.Random) -> None:
        note(f"{self} loses power")
        self.host.power_off()
        self.kill()
        self.disk.lose_power(rng)

    def wipe(self) -> None:
        self.kill()
        note(f"{self} loses its directory")
        shutil.rmtree(self.directory, ignore_errors=True)
        self.disk.sync()
