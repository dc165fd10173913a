"""Sends requests to both clusters until their outcomes differ, and shortens the requests that led there."""
import contextlib
import itertools
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.real_kudu import oracle

from differential.generator import Generator
from differential.known import KNOWN
from differential.side import Failure, Request, Side

# Tablets flush and compact as soon as they can, so that a run meets rows and deltas both in memory and on disk.
TSERVER_FLAGS = ("--flush_threshold_mb=0", "--maintenance_manager_polling_interval_ms=100",
                 "--heartbeat_interval_ms=100")
# No run cuts the power, and most tablets stay tiny.
REAL_FLAGS = ("--never_fsync", "--mrs_use_codegen=false", "--log_preallocate_segments=false", "--redact=none",
              "--log_container_preallocate_bytes=0")
_READS = ("scan", "read_tokens", "diff_scan", "rows", "contents", "list_tables")
# The arguments that can be shortened.
_LISTS = ("operations", "rows", "steps", "predicates", "ranges", "splits", "hashes")


@dataclass(frozen=True)
class Difference:
    """The outcomes of the last of the requests."""

    requests: list[Request]
    real: Any
    ours: Any

    @property
    def request(self) -> Request:
        return self.requests[-1]

    @property
    def kind(self) -> tuple[object, ...]:
        return self.request.method, *(one if isinstance(one, Failure) else None for one in (self.real, self.ours))

    def __str__(self) -> str:
        real, ours = _unequal_parts(self.real, self.ours)
        return "\n".join([*(f"  {request}" for request in self.requests),
                          f"Kudu: {real!r:.1500}", f"ours: {ours!r:.1500}"])


def _unequal_parts(real: Any, ours: Any) -> tuple[Any, Any]:
    if isinstance(real, dict) and isinstance(ours, dict):
        parts = {name: _unequal_parts(real.get(name), ours.get(name)) for name in real | ours
                 if real.get(name) != ours.get(name)}
        return tuple({name: pair[side] for name, pair in parts.items()} for side in range(2))
    if isinstance(real, list) and isinstance(ours, list):
        only = [one for one in real if one not in ours], [one for one in ours if one not in real]
        return only if any(only) else (real, ours)
    return real, ours


class Comparison:
    """Attributes:
        counts: How often each request succeeded and failed, and how often each known difference was met.
    """

    def __init__(self, real: oracle.MiniCluster, ours: oracle.MiniCluster) -> None:
        self._clusters = real, ours
        self._run_numbers = itertools.count()
        self.counts: Counter[str] = Counter()

    def run_seed(self, seed: int, step_count: int, restart_count: int) -> Difference | None:
        """Returns the first difference that is not a known one."""
        return self._run(lambda real: Generator(seed, real).requests(step_count, restart_count), self.counts)

    def replay(self, requests: Iterable[Request]) -> Difference | None:
        return self._run(lambda _: requests, Counter())

    def _run(self, draw: Callable[[Side], Iterable[Request]], counts: Counter[str]) -> Difference | None:
        prefix, done = f"run{next(self._run_numbers)}.", []
        with contextlib.ExitStack() as stack:
            sides = [stack.enter_context(Side(cluster, prefix)) for cluster in self._clusters]
            threads = stack.enter_context(ThreadPoolExecutor(2))
            for request in draw(sides[0]):
                done.append(request)
                real, ours = threads.map(Side.perform, sides, [request] * 2)
                counts[f"{request.method}: {real.code if isinstance(real, Failure) else 'OK'}"] += 1
                if real == ours:
                    continue
                difference = Difference(done, real, ours)
                case = next((case for case, applies in KNOWN.items() if applies(difference)), None)
                if case is None:
                    return difference
                counts[f"known difference: {case}"] += 1
                if not (isinstance(real, Failure) and isinstance(ours, Failure)):
                    break       # the clusters may no longer have the same contents
        return None

    def shrink(self, difference: Difference, budget_s: float) -> Difference:
        """Leaves out requests, and then parts of requests, for as long as a difference of the same kind remains."""
        deadline = time.monotonic() + budget_s

        def still_differs(requests: list[Request]) -> bool:
            nonlocal difference
            found = self.replay(requests) if time.monotonic() < deadline else None
            if found is None or found.kind != difference.kind:
                return False
            difference = found
            return True

        *earlier, last = difference.requests
        for unneeded in (("restart",), _READS):
            if still_differs([*(one for one in earlier if one.method not in unneeded), last]):
                *earlier, last = difference.requests
        _shorten(earlier, lambda fewer: still_differs([*fewer, last]))
        for position in reversed(range(len(difference.requests))):
            for name in _LISTS:
                requests = difference.requests
                if position < len(requests) and (items := requests[position].arguments.get(name)):
                    _shorten(items, lambda fewer, args=(requests, position, name): still_differs(_with(*args, fewer)))
        return difference


def _shorten(items: list[Any], suffices: Callable[[list[Any]], bool]) -> None:
    size = len(items)
    while size:
        size = (size + 1) // 2
        for first in reversed(range(0, len(items), size)):
            if suffices(fewer := items[:first] + items[first + size:]):
                items = fewer
        if size == 1:
            return


def _with(requests: list[Request], position: int, name: str, value: Any) -> list[Request]:
    method, arguments = requests[position]
    return [*requests[:position], Request(method, {**arguments, name: value}), *requests[position + 1:]]


@contextlib.contextmanager
def comparing(kudu: oracle.KuduBinaries, directory: Path, tserver_count: int = 1) -> Iterator[Comparison]:
    """Starts both clusters. Tables have a replica on each tablet server."""
    real = oracle.MiniCluster(kudu, directory / "real", tserver_count, master_flags=REAL_FLAGS,
                              tserver_flags=REAL_FLAGS + TSERVER_FLAGS)
    ours = oracle.MiniCluster(kudu, directory / "ours", 0, ours=tserver_count, our_master=True,
                              tserver_flags=TSERVER_FLAGS)
    with real, ours:
        yield Comparison(real, ours)
