"""Runs many plans, one at a time on each CPU, and adds up what they did."""
import os
import queue
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from sim.cluster.plan import Plan
from sim.cluster.runner import Result, Runner


def search(plans: Iterable[Plan], *, jobs: int = 1, seconds: float | None = None,
           measures_coverage: bool = False) -> Iterator[Result]:
    """Yields results as they come. No plan begins after `seconds`, or once the caller has closed the iterator."""
    remaining, taking = iter(plans), threading.Lock()
    results: queue.SimpleQueue[Result | BaseException | None] = queue.SimpleQueue()
    deadline, is_over = time.monotonic() + (seconds or float("inf")), threading.Event()
    turns = threading.Semaphore(jobs)       # a job goes on only when the caller wants more than its last result

    def next_plan() -> Plan | None:
        turns.acquire()
        with taking:
            return None if is_over.is_set() or time.monotonic() > deadline else next(remaining, None)

    def work(cpu: int | None) -> None:
        try:
            with Runner(cpu, measures_coverage=measures_coverage) as runner:
                while (plan := next_plan()) is not None:
                    results.put(runner.run(plan))
        except BaseException as error:
            results.put(error)
        results.put(None)

    cpus = sorted(os.sched_getaffinity(0)) if jobs > 1 else [None]
    threads = [threading.Thread(target=work, args=(cpus[job % len(cpus)],)) for job in range(jobs)]
    for thread in threads:
        thread.start()
    try:
        for _ in threads:
            while (result := results.get()) is not None:
                if isinstance(result, BaseException):
                    raise result
                yield result
                turns.release()
    finally:
        is_over.set()
        turns.release(jobs)
        for thread in threads:
            thread.join()


@dataclass
class Totals:
    seed_count: int = 0
    simulated_s: float = 0
    skipped_s: float = 0
    cpu_s: float = 0
    switch_count: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    failing_seeds: dict[str, list[int]] = field(default_factory=dict)
    arcs: dict[str, set[tuple[int, int]]] = field(default_factory=dict)

    def add(self, result: Result) -> None:
        self.seed_count += 1
        self.simulated_s += result.simulated_s
        self.skipped_s += result.skipped_s
        self.cpu_s += result.cpu_s
        self.switch_count += result.switch_count
        self.counts.update(result.counts)
        for file, arcs in result.arcs.items():
            self.arcs.setdefault(file, set()).update(arcs)
        if result.kind:
            self.failing_seeds.setdefault(result.kind, []).append(result.plan.seed)

    def lines(self) -> Iterator[str]:
        yield from (f"{count:9} {name}" for name, count in sorted(self.counts.items()))
        yield (f"{self.seed_count} seeds simulated {self.simulated_s / 3600:.2f} hours and skipped "
               f"{self.skipped_s / 86400:.0f} days in {self.cpu_s:.0f} s of CPU time")
        for kind, seeds in self.failing_seeds.items():
            yield f"FAILED {kind}: seeds {' '.join(map(str, sorted(seeds)))}"
