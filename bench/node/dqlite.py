"""A group of Debian's `dqlite-benchmark` (go-dqlite 1.11.5, dqlite 1.11.1, raft 0.15.0), and the results of its driver.

The driver is one of the members, and runs one workload in its life. It begins as soon as the others have joined, while
it may still be the only voter. So only operations count that began once there were three voters.
"""
import re
import shutil
import subprocess
import time
from typing import NamedTuple

from support.waiting import wait_until

from bench.node.groups import GIVE_UP_S, NAMES, WARM_UP_S, Processes, read_figures, write_figures
from bench.node.member import FILL_ROWS, KEY_BYTES, VALUE_BYTES
from bench.shared.rounds import Figures

LEADER, FOLLOWER = NAMES[0], NAMES[-1]      # The member that founds the group leads it.
DRIVERS = {"leader": LEADER, "follower": FOLLOWER}
RESULT = re.compile(r"^(\d+) (?:(\d+\.\d+)|.+)$", re.MULTILINE)     # the start in ns, and the ms or an error
FILL_SQL = f"""INSERT INTO model WITH RECURSIVE numbers(n) AS
    (SELECT {{first}} UNION ALL SELECT n + 1 FROM numbers LIMIT {{count}})
    SELECT printf('%0{KEY_BYTES}d', n), hex(randomblob({VALUE_BYTES // 2})) FROM numbers""".replace("\n", "")


def is_installed() -> bool:
    return all(map(shutil.which, ("dqlite", "dqlite-benchmark")))


class Operation(NamedTuple):
    began_s: float
    took_s: float | None
    """None if it failed."""


class Dqlite(Processes):
    def start(self, driver: str = "", *workload: str) -> None:
        """Start the members, and wait until all are voters."""
        for name in NAMES:
            options = ["--driver", "--cluster", ",".join(self.addresses.values()), "--duration", f"{GIVE_UP_S:.0f}",
                       "--key-size", str(KEY_BYTES), "--value-size", str(VALUE_BYTES), *workload]
            self._join(name, *(options if name == driver else []))
        self._wait_for_voters()

    def _join(self, name: str, *options: str) -> None:
        self.spawn(name, ["dqlite-benchmark", "--dir", str(self.directory / name), "--db", self.addresses[name],
                          *([] if name == LEADER else ["--join", self.addresses[LEADER]]), *options])
        wait_until(lambda: self.addresses[name] in self._shell(".cluster"), f"member {name} to join")

    def _wait_for_voters(self) -> None:
        def are_voters() -> bool:
            for name, process in self.running.items():
                if process.poll() is not None:
                    raise self.failure(name, "has ended")
            return self._shell(".cluster").count("|voter") == len(NAMES)

        deadline = time.monotonic() + GIVE_UP_S
        while not are_voters():
            if time.monotonic() > deadline:
                raise self.failure(FOLLOWER, "has not become a voter")
            time.sleep(0.05)

    def _shell(self, line: str) -> str:
        """Run one line in dqlite's shell, which waits for a leader."""
        servers = ",".join(self.addresses[name] for name in self.running)
        done = subprocess.run(["dqlite", "--servers", servers, "benchmark", line], capture_output=True, text=True,
                              timeout=GIVE_UP_S)
        if done.returncode:
            raise RuntimeError(f"dqlite's shell has failed: {done.stderr}")
        return done.stdout

    def _operations(self, driver: str, kind: str) -> list[Operation]:
        """End the driver, and return its operations of the kind "exec" or "query"."""
        self.running[driver].terminate()
        output = self.running[driver].stdout
        if output is None or "Benchmark done" not in output.readline():
            raise self.failure(driver, "has written no results")
        return [Operation(int(began_ns) / 1e9, float(took_ms) / 1e3 if took_ms else None)
                for path in (self.directory / driver).glob(f"*/results/*-{kind}-*")
                for began_ns, took_ms in RESULT.findall(path.read_text())]

    def _run(self, role: str, kind: str, seconds: float, *workload: str) -> tuple[list[float], int, float, float]:
        """Return the seconds of each success, the number of failures, and the elapsed and the CPU time."""
        self.start(DRIVERS[role], *workload)
        time.sleep(WARM_UP_S)
        began, cpu_before = time.time(), self.cpu_seconds()
        time.sleep(seconds)
        ended, cpu_s = time.time(), self.cpu_seconds() - cpu_before
        assert self._shell(".leader").strip() == self.addresses[LEADER]
        took = [one.took_s for one in self._operations(DRIVERS[role], kind) if began <= one.began_s < ended]
        return [one for one in took if one is not None], took.count(None), ended - began, cpu_s

    def write(self, role: str, in_flight: int, seconds: float) -> Figures:
        took, failed_count, elapsed_s, cpu_s = self._run(role, "exec", seconds, "--workers", str(in_flight))
        return write_figures(len(took), elapsed_s, cpu_s) | {"failures/s": failed_count / elapsed_s}

    def read(self, role: str, seconds: float) -> Figures:
        return read_figures(self._run(role, "query", seconds, "--workload", "kvreadwrite")[0])

    def fail_over(self) -> float:
        self.start(FOLLOWER)
        time.sleep(WARM_UP_S)
        killed = time.time()
        self.kill(LEADER)
        # The write that was in flight may add one row.
        count = int(self._shell("SELECT count(*) FROM model"))
        wait_until(lambda: int(self._shell("SELECT count(*) FROM model")) > count + 2, "further writes")
        return min(one.began_s + one.took_s for one in self._operations(FOLLOWER, "exec")
                   if one.began_s > killed and one.took_s is not None) - killed

    def fill(self, row_count: int) -> None:
        self._shell("CREATE TABLE model (key TEXT, value TEXT, UNIQUE(key))")
        for first in range(0, row_count, FILL_ROWS):
            self._shell(FILL_SQL.format(first=first, count=FILL_ROWS))

    def refill(self, row_count: int) -> Figures:
        """An emptied member can only join again once an operator has removed it. That is not timed."""
        self.wipe(FOLLOWER)
        self._shell(f".remove {self.addresses[FOLLOWER]}")
        began = time.perf_counter()
        self._join(FOLLOWER)
        self._wait_for_voters()
        figures = {"seconds": time.perf_counter() - began, "the member's peak MiB": self.resident_mib(FOLLOWER)}
        assert int(self._shell("SELECT count(*) FROM model")) == row_count
        return figures
