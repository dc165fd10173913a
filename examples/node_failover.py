"""Three nodes write to one table. The leader is killed, loses its directory, and refills itself. See docs/node.md.

    python node_failover.py
"""
import itertools
import logging
import multiprocessing
import shutil
import signal
import socket
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection
from pathlib import Path

import kudu_storage.client as kudu
from kudu_servers import Node
from kudu_storage import schema_of

SCHEMA = schema_of({"id": "string key", "writer": "string"})
ROWS_PER_STEP = 100
TIMEOUT_S = 60


def run_node(directory: Path, me: str, peers: dict[str, str], acknowledged: Connection, demo: Connection) -> None:
    """This is the program that each machine would run. The rest of the file only starts, kills and watches it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.disable(logging.WARNING)        # The servers would report each lost connection.
    with Node.open(directory, me=me, peers=peers) as node:
        events = node.table("events", create=SCHEMA, timeout=TIMEOUT_S)
        node.ready(TIMEOUT_S)
        demo.send(node.masters)
        while not demo.poll(0.01):
            key = uuid.uuid4().hex
            events.insert({"id": key, "writer": me})        # It returns once a majority has synced the row.
            acknowledged.send((key, time.monotonic()))
        demo.recv()         # "stop"
        acknowledged.close()

        keys = demo.recv()
        node.ready(TIMEOUT_S)
        demo.send(sum(row is not None for row in events.get_many(keys, consistency="local")))
        demo.poll(None)     # The other nodes need this one until the demo ends.


class Machine:
    """The process of one node, and the rows that were acknowledged to it, with their times."""

    def __init__(self, directory: Path, name: str, peers: dict[str, str]) -> None:
        context = multiprocessing.get_context("spawn")
        self._acknowledged, sender = context.Pipe(duplex=False)
        self.pipe, other_end = context.Pipe()
        self.rows: dict[str, float] = {}
        self._process = context.Process(target=run_node, args=(directory / name, name, peers, sender, other_end))
        with sender, other_end:
            self._process.start()
        self._receiver = threading.Thread(target=self._receive)
        self._receiver.start()

    def _receive(self) -> None:
        with suppress(EOFError):
            while True:
                key, at = self._acknowledged.recv()
                self.rows[key] = at

    def stop_writing(self) -> None:
        self.pipe.send("stop")
        self._receiver.join()

    def kill(self) -> None:
        self._process.kill()
        self._process.join()
        self._receiver.join()


def free_addresses() -> Iterator[str]:
    """A node uses its port and the next one."""
    for port in range(17050, 18000, 10):
        with suppress(OSError):
            with socket.create_server(("127.0.0.1", port)), socket.create_server(("127.0.0.1", port + 1)):
                pass
            yield f"127.0.0.1:{port}"


def wait_for_rows(machines: Iterable[Machine]) -> None:
    goals, deadline = {one: len(one.rows) + ROWS_PER_STEP for one in machines}, time.monotonic() + TIMEOUT_S
    while any(len(one.rows) < goal for one, goal in goals.items()):
        if time.monotonic() > deadline:
            sys.exit("A node has stopped writing.")
        time.sleep(0.05)


def find_leader(masters: str, peers: dict[str, str]) -> str:
    """A group of nodes is an ordinary cluster, so any client can ask it."""
    with kudu.connect(masters) as client:
        (token,) = client.table("events").scan_token_builder().build()
        server = max(token.tablet().replicas(), key=lambda replica: replica.is_leader()).ts()
    return next(name for name, address in peers.items() if address == f"{server.hostname()}:{server.port()}")


def main() -> None:
    peers = dict(zip("abc", free_addresses(), strict=False))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="node-failover-")))

        def start(name: str) -> Machine:
            machine = Machine(directory, name, peers)
            stack.callback(machine.kill)
            return machine

        print("Starting the nodes a, b and c, each in its own process.")
        machines = {name: start(name) for name in peers}
        masters, *_ = [machine.pipe.recv() for machine in machines.values()]
        wait_for_rows(machines.values())
        print(f"All three are writing, and {sum(len(one.rows) for one in machines.values())} rows are acknowledged.")

        leader = find_leader(masters, peers)
        print(f"Killing the leader, node {leader}, with SIGKILL, and deleting its directory.")
        killed, killed_at = machines.pop(leader), time.monotonic()
        killed.kill()
        shutil.rmtree(directory / leader)
        wait_for_rows(machines.values())
        for name, machine in machines.items():
            times = [killed_at, *(at for at in list(machine.rows.values()) if at > killed_at)]
            pause_s = max(later - earlier for earlier, later in itertools.pairwise(times))
            print(f"Node {name} goes on writing. Its longest pause was {pause_s:.2f} s.")

        print(f"Starting node {leader} again, with an empty directory.")
        machines[leader], started_at = start(leader), time.monotonic()
        machines[leader].pipe.recv()
        print(f"Node {leader} has refilled itself in {time.monotonic() - started_at:.1f} s, and writes again.")
        wait_for_rows(machines.values())

        for machine in machines.values():
            machine.stop_writing()
        keys = [key for machine in (killed, *machines.values()) for key in machine.rows]
        for name, machine in sorted(machines.items()):
            machine.pipe.send(keys)
            print(f"Node {name} has {(count := machine.pipe.recv())} of the {len(keys)} acknowledged rows.")
            if count != len(keys):
                sys.exit("Rows were lost.")
        print("No acknowledged row was lost.")


if __name__ == "__main__":
    main()
