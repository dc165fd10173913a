"""Three members as processes on the loopback, and the group of ours. dqlite.py has the other."""
import json
import select
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Self

from support.ports import reserve_node_address
from support.waiting import wait_until

from bench import command_of
from bench.node.member import VALUE_BYTES
from bench.shared.real_kudu import process_cpu_seconds
from bench.shared.rounds import Figures

NAMES = "abc"
WARM_UP_S = 0.3
GIVE_UP_S = 300.0


class Processes:
    """The members' directories, addresses and processes, by name."""

    def __init__(self, parent: Path | None) -> None:
        self.directory = Path(tempfile.mkdtemp(dir=parent))
        self.addresses = {name: reserve_node_address() for name in NAMES}
        self.running: dict[str, subprocess.Popen[str]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self.running):
            self.kill(name)
        shutil.rmtree(self.directory)

    def spawn(self, name: str, command: list[str]) -> None:
        with (self.directory / f"{name}.log").open("a") as log:
            self.running[name] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log,
                                                  text=True)

    def kill(self, name: str) -> None:
        with self.running.pop(name) as process:
            process.kill()

    def wipe(self, name: str) -> None:
        self.kill(name)
        shutil.rmtree(self.directory / name)

    def failure(self, name: str, what: str) -> RuntimeError:
        log = (self.directory / f"{name}.log").read_text()
        return RuntimeError(f"member {name} {what}; its log ends with:\n{log[-3000:]}")

    def cpu_seconds(self) -> float:
        return sum(process_cpu_seconds(process.pid) for process in self.running.values())

    def resident_mib(self, name: str) -> float:
        """Return the peak of a member's resident memory."""
        return int(Path(f"/proc/{self.running[name].pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def write_figures(count: int, seconds: float, cpu_s: float) -> Figures:
    return {"writes/s": count / seconds, "CPU us/write": cpu_s / count * 1e6}


def read_figures(latencies_s: list[float]) -> Figures:
    return {"median us": statistics.median(latencies_s) * 1e6, "mean us": statistics.mean(latencies_s) * 1e6}


class Ours(Processes):
    """Programs of member.py, of the kind "Node" or "composed"."""

    def __init__(self, parent: Path | None, kind: str = "Node") -> None:
        super().__init__(parent)
        self._kind = kind

    def start(self, names: str = NAMES) -> None:
        """Start these members, and wait until they are ready."""
        for name in names:
            (self.directory / name).mkdir()
            self.spawn(name, [*command_of("node.member"), self._kind])
            self._send(name, "start", str(self.directory / name), name, self.addresses)
        for name in names:
            self._result(name)

    def _send(self, name: str, *call: object) -> None:
        print(json.dumps(call), file=self.running[name].stdin, flush=True)

    def _result(self, name: str) -> Any:
        output = self.running[name].stdout
        assert output is not None
        if not select.select([output], [], [], GIVE_UP_S)[0] or not (line := output.readline()):
            raise self.failure(name, "has not responded")
        return json.loads(line)

    def call(self, name: str, *call: object) -> Any:
        self._send(name, *call)
        return self._result(name)

    def member(self, role: str) -> str:
        """Return the name of the table's "leader", or of a "follower"."""
        leader = wait_until(lambda: next((name for name in NAMES if self.call(name, "leads")), None), "a leader")
        return leader if role == "leader" else NAMES.replace(leader, "")[-1]

    def write(self, role: str, in_flight: int, seconds: float, value_bytes: int = VALUE_BYTES) -> Figures:
        name = self.member(role)
        self.call(name, "write", in_flight, value_bytes, WARM_UP_S)
        cpu_before = self.cpu_seconds()
        count, took_s = self.call(name, "write", in_flight, value_bytes, seconds)
        return write_figures(count, took_s, self.cpu_seconds() - cpu_before)

    def read(self, role: str, consistency: str, seconds: float) -> Figures:
        return read_figures(self.call(self.member(role), "read", consistency, seconds))

    def fail_over(self) -> float:
        pid = self.running[self.member("leader")].pid
        return float(self.call(self.member("follower"), "fail_over", pid, WARM_UP_S))

    def fill(self, row_count: int) -> None:
        self.call(self.member("leader"), "fill", row_count)

    def refill(self, row_count: int) -> Figures:
        self.wipe(name := self.member("follower"))
        began = time.perf_counter()
        self.start(name)
        figures = {"seconds": time.perf_counter() - began, "the member's peak MiB": self.resident_mib(name)}
        assert self.call(name, "has_filled", row_count)
        return figures
