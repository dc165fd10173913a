"""What the event loop of one tablet server can serve, and how much of the server's CPU time it takes.

    python bench cluster.loop_ceiling [--before OTHER/bin/python] [--rounds 5] [--seconds 1.5] [--flushed]

Three servers hold all tablets, and the first one leads them. Each connection keeps one RPC in flight, for a random
tablet and key. The load comes from one thread that only fills in prepared frames and checks the responses; its own CPU
time is shown. The ceiling is the rate at which the leader's loop would fill a core. With --before, servers that run on
another interpreter, with another version of the package, take turns with those of this one.
"""
import argparse
import asyncio
import contextlib
import json
import random
import select
import socket
import struct
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from support.servers.tablet_calls import COLUMNS, Caller, code, tablet_id
from support.waiting import until

from bench.shared.real_kudu import oracle, process_cpu_seconds
from bench.shared.rounds import Figures, print_rounds
from kudu_storage.common.protos import pb
from kudu_storage.rpc.core.framing import encode_varint

ROWS = 1000             # in each tablet
SCAN_ROWS = 50
WARM_UP_S = 0.2
NEVER_S = 100_000
NEGOTIATE_CALL_ID, CONTEXT_CALL_ID = -33, -3
# Varints of this number and the following ones have five bytes, so that a frame's size does not change.
FIRST_NUMBER = 1 << 28
_UPSERT = struct.Struct("<BBqq")


# -- servers -----------------------------------------------------------------------------------------------------------
@dataclass(frozen=True)
class Server:
    pid: int
    port: int
    uuid: str
    directory: Path

    def cpu_seconds(self) -> tuple[float, float]:
        """Return the CPU time of the main thread, which runs the loop, and that of the whole process."""
        loop_ns = Path(f"/proc/{self.pid}/task/{self.pid}/schedstat").read_text().split()[0]
        return int(loop_ns) / 1e9, process_cpu_seconds(self.pid)


@contextlib.contextmanager
def running_server(python: str, directory: Path) -> Iterator[Server]:
    directory.mkdir(parents=True)
    info = directory / "info.json"
    process = subprocess.Popen(
        [python, "-m", "kudu_storage", "tserver", "run", "--fs_wal_dir=wal", "--tserver_master_addrs=",
         "--rpc_bind_addresses=127.0.0.1:0", "--webserver_enabled=false", f"--flush_threshold_secs={NEVER_S}",
         "--log_force_fsync_all=false", "--minloglevel=2", f"--server_dump_info_path={info}"], cwd=directory)
    try:
        oracle.wait_for("the server's address", lambda: info.exists() or process.poll())
        found = json.loads(info.read_text())
        yield Server(process.pid, found["bound_rpc_addresses"][0]["port"], found["node_instance"]["permanent_uuid"],
                     directory)
    finally:
        process.kill()
        process.wait()


async def create_tablets(servers: list[Server], count: int, flushed: bool) -> None:
    group = [Caller(f"127.0.0.1:{server.port}", server.uuid) for server in servers]
    for number in range(1, count + 1):
        created = await asyncio.gather(*(one.call("CreateTablet", **one.creation(number, group)) for one in group))
        assert not any(map(code, created)), created
        await group[0].lead(number)
        await group[0].write(number, range(ROWS))
    if flushed:
        await asyncio.gather(*map(flush, servers, group, strict=True))
    for one in group:
        await one.channel.close()


async def flush(server: Server, caller: Caller) -> None:
    """Let the server flush until each tablet's superblock has grown by a rowset."""
    sizes = {path: path.stat().st_size for path in (server.directory / "wal/tablet-meta").iterdir()}
    await caller.call("SetFlag", flag="flush_threshold_secs", value="0")
    await until(lambda: all(path.stat().st_size > size for path, size in sizes.items()), "the flushes")
    await caller.call("SetFlag", flag="flush_threshold_secs", value=str(NEVER_S))


# -- requests ----------------------------------------------------------------------------------------------------------
def frame(header: bytes, message: bytes) -> bytes:
    body = b"".join((encode_varint(len(header)), header, encode_varint(len(message)), message))
    return len(body).to_bytes(4, "big") + body


def write(tablet: int, key: int) -> bytes:
    return pb.WriteRequestPB(tablet_id=tablet_id(tablet), schema={"columns": COLUMNS},
                             row_operations={"rows": _UPSERT.pack(5, 3, key, key)}).SerializeToString()


def scan(tablet: int, **fields: object) -> bytes:
    projection = [{**column, "is_key": False} for column in COLUMNS]
    return pb.ScanRequestPB(new_scan_request={"tablet_id": tablet_id(tablet), "projected_columns": projection,
                                              **fields}).SerializeToString()


def lookup(tablet: int, key: int) -> bytes:
    return scan(tablet, column_predicates=[{"column": "key", "equality": {"value": key.to_bytes(8, "little")}}])


def short_scan(tablet: int, key: int) -> bytes:
    return scan(tablet, start_primary_key=(key + (1 << 63)).to_bytes(8, "big"), limit=SCAN_ROWS)


def check_write(message: bytes) -> None:
    response = pb.WriteResponsePB.FromString(message)
    assert response.timestamp and not response.per_row_errors and not response.HasField("error"), response


def check_rows(count: int) -> Callable[[bytes], None]:
    def check(message: bytes) -> None:
        response = pb.ScanResponsePB.FromString(message)
        assert response.data.num_rows == count and not response.has_more_results, response
    return check


@dataclass(frozen=True)
class Workload:
    method: str
    request: Callable[[int, int], bytes]
    check: Callable[[bytes], None]
    is_serial: bool = False     # one connection to one tablet


WORKLOADS = {
    "writes": Workload("Write", write, check_write),
    "serial-writes": Workload("Write", write, check_write, is_serial=True),
    "lookups": Workload("Scan", lookup, check_rows(1)),
    "short-scans": Workload("Scan", short_scan, check_rows(SCAN_ROWS)),
}


# -- load --------------------------------------------------------------------------------------------------------------
class Connection:
    """A client with one RPC in flight. Writes carry a request id, as those of Kudu's clients do."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._number = FIRST_NUMBER
        self._client_id = uuid.uuid4().hex
        self._parts: list[bytes] = []
        self.socket.sendall(b"hrpc\x09\0\0")
        negotiation = pb.RequestHeader(call_id=NEGOTIATE_CALL_ID).SerializeToString()
        for step in (pb.NegotiatePB(step="NEGOTIATE", supported_features=[1], authn_types=[{"sasl": {}}]),
                     pb.NegotiatePB(step="SASL_INITIATE", sasl_mechanisms=[{"mechanism": "PLAIN"}],
                                    token=b"\0bench\0")):
            self.socket.sendall(frame(negotiation, step.SerializeToString()))
            self.receive()
        self.socket.sendall(frame(pb.RequestHeader(call_id=CONTEXT_CALL_ID).SerializeToString(), b""))

    def prepare(self, method: str, message_bytes: int) -> None:
        """Encode what precedes a message of this size, and split it where the call's number belongs."""
        header = pb.RequestHeader(call_id=FIRST_NUMBER, timeout_millis=30_000, remote_method={
            "service_name": "kudu.tserver.TabletServerService", "method_name": method})
        if method == "Write":
            header.request_id.MergeFrom(pb.RequestIdPB(client_id=self._client_id, seq_no=FIRST_NUMBER,
                                                       first_incomplete_seq_no=FIRST_NUMBER, attempt_no=0))
        head = frame(header.SerializeToString(), bytes(message_bytes))[:-message_bytes]
        self._parts = head.split(encode_varint(FIRST_NUMBER))

    def send(self, message: bytes) -> None:
        number = self._number = self._number + 1
        varint = bytes((number & 127 | 128, number >> 7 & 127 | 128, number >> 14 & 127 | 128,
                        number >> 21 & 127 | 128, number >> 28))
        self.socket.sendall(varint.join(self._parts) + message)

    def receive(self) -> bytes:
        """Return the next response's message, without its sidecars."""
        data = self.socket.recv(1 << 14)
        while len(data) < 4 or len(data) < 4 + int.from_bytes(data[:4], "big"):
            more = self.socket.recv(1 << 14)
            assert more, "the server closed the connection"
            data += more
        at = 5 + data[4]
        header = pb.ResponseHeader.FromString(data[5:at])
        assert not header.is_error, data
        while data[at] & 128:
            at += 1
        return data[at + 1:at + 1 + header.sidecar_offsets[0] if header.sidecar_offsets else None]


def drive(connections: list[Connection], messages: list[bytes], check: Callable[[bytes], None], seconds: float) -> int:
    """Keep an RPC in flight on each connection for this long. Returns the number of RPCs."""
    by_fd = {one.socket.fileno(): one for one in connections}
    end, sent, received = time.perf_counter() + seconds, 0, 0
    with select.epoll() as poller:
        for fd, one in by_fd.items():
            poller.register(fd, select.EPOLLIN)
            one.send(messages[sent % len(messages)])
            sent += 1
        while received < sent:
            ready = poller.poll(30)
            assert ready, "the server does not respond"
            goes_on = time.perf_counter() < end
            for fd, _ in ready:
                check(by_fd[fd].receive())
                received += 1
                if goes_on:
                    by_fd[fd].send(messages[sent % len(messages)])
                    sent += 1
    return received


def measure(servers: list[Server], connections: list[Connection], workload: Workload, messages: list[bytes],
            seconds: float) -> Figures:
    connections = connections[:1] if workload.is_serial else connections
    for one in connections:
        one.prepare(workload.method, len(messages[0]))
    drive(connections, messages, workload.check, WARM_UP_S)
    before, own_s, real_s = [server.cpu_seconds() for server in servers], time.process_time(), time.perf_counter()
    count = drive(connections, messages, workload.check, seconds)
    own_s, real_s = time.process_time() - own_s, time.perf_counter() - real_s
    loop_s, all_s = zip(*([now - then for now, then in zip(server.cpu_seconds(), earlier, strict=True)]
                          for server, earlier in zip(servers, before, strict=True)), strict=True)
    figures = {"RPCs a second on this machine": count / real_s, "ceiling, RPCs a second": count / loop_s[0],
               "load generator, us per RPC": own_s / count * 1e6}
    roles = {"leader": slice(0, 1), "follower": slice(1, None)}
    for role in roles if workload.method == "Write" and len(servers) > 1 else ["leader"]:
        loops = loop_s[roles[role]]
        figures[f"{role}: loop, us per RPC"] = sum(loops) / len(loops) / count * 1e6
        figures[f"{role}: all threads, us per RPC"] = sum(all_s[roles[role]]) / len(loops) / count * 1e6
        figures[f"{role}: loop, % of the server's CPU time"] = 100 * sum(loops) / sum(all_s[roles[role]])
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--before", type=Path, metavar="PYTHON", help="the interpreter of the version to compare with")
    for name, default in (("tablets", 64), ("connections", 200), ("replicas", 3), ("rounds", 5)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each workload in each round")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--flushed", action="store_true", help="flush the tablets' rows to disk first")
    given = parser.parse_args()
    pythons = {"now": sys.executable} | ({"before": str(given.before.absolute())} if given.before else {})
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        sides = {}
        for side, python in pythons.items():
            servers = [stack.enter_context(running_server(python, Path(directory, side, str(number))))
                       for number in range(given.replicas)]
            asyncio.run(create_tablets(servers, given.tablets, given.flushed))
            sides[side] = servers, [Connection(servers[0].port) for _ in range(given.connections)]
        for name in given.workloads:
            workload, dice = WORKLOADS[name], random.Random(1)
            tablets = 1 if workload.is_serial else given.tablets
            messages = [workload.request(dice.randint(1, tablets), dice.randrange(ROWS - SCAN_ROWS))
                        for _ in range(20_000)]
            rounds: dict[str, list[Figures]] = {side: [] for side in sides}
            for _ in range(given.rounds):
                for side, (servers, connections) in sides.items():
                    rounds[side].append(measure(servers, connections, workload, messages, given.seconds))
            print_rounds(name, rounds)


if __name__ == "__main__":
    main()
