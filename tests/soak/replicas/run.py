"""Three replicas as processes, clients that write all the time, and one fault after the other.

    python -m soak replicas --faults 500 [--seed N] [--dir DIR] [--writers 2] [--niceness 19]
    python -m soak replicas --minutes 480

While a majority is left, and after each fault, the group must acknowledge again within --patience election timeouts;
nothing that was acknowledged may be lost, nothing be applied twice or after a refusal (group.py). The seed decides the
faults; what they meet is real time's affair. When the group is silent for too long, each replica's status is told, and
the directory with their logs stays.
"""
import argparse
import asyncio
import math
import os
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from soak.harness import Broken, run_directory
from soak.replicas.faults import KINDS, Fault, Remove, draw, leaves_majority
from soak.replicas.group import Group, leader_of

ELECTION_S = 1.3            # RaftReplica's default
CHECK_EVERY = 20            # faults
REPORT_EVERY_S = 60.0
LEVEL_S = 120.0


@dataclass
class Tally:
    """What a run went through. `silences`: seconds to the next acknowledgement, by what had happened."""

    faults: Counter[str] = field(default_factory=Counter)
    silences: dict[str, list[float]] = field(default_factory=dict)

    def note(self, what: str, seconds: float) -> None:
        self.silences.setdefault(what, []).append(seconds)

    @property
    def count(self) -> int:
        return sum(self.faults.values())

    def worst(self) -> str:
        seconds, what = max((max(silences), what) for what, silences in self.silences.items())
        return f"{self.count} faults, worst silence {seconds:.1f} s ({what})"

    def __str__(self) -> str:
        lines = [f"{self.count} faults"]
        for what, silences in sorted(self.silences.items()):
            silences.sort()
            lines.append(f"  {what:40} {len(silences):4} times: median {silences[len(silences) // 2]:6.3f} s, "
                         f"worst {silences[-1]:6.3f} s")
        return "\n".join(lines)


class Growth:
    """What replicas have more of than when they were first asked: of processes that live on, it should not grow."""

    def __init__(self) -> None:
        self._first: dict[str, dict[str, Any]] = {}

    async def summary(self, group: Group) -> list[str]:
        lines = []
        for name in sorted(group.up):
            now = await group.ask(name, "memory", 60)
            if now is None:
                continue
            first = self._first.setdefault(name, now)
            more = {kind: count - first["kinds"].get(kind, 0) for kind, count in now["kinds"].items()}
            most = sorted(more.items(), key=lambda each: -each[1])[:6]
            lines.append(f"  {name}: {now['kib'] >> 10} MiB, {now['objects']} objects, since the first time "
                         f"{', '.join(f'{count:+} {kind}' for kind, count in most if count)}")
        return lines


class Soak:
    """Faults, one after the other, sometimes two at a time."""

    def __init__(self, group: Group, luck: Random, tally: Tally, patience_s: float, only: Sequence[str] = ()) -> None:
        self.group = group
        self.luck = luck
        self.tally = tally
        self.only = only
        self.patience_s = patience_s
        self.term = 0           # before the faults
        self.growth = Growth()

    async def turn(self) -> None:
        states = await self.group.states()
        self.term = max([state["term"] for state in states.values() if state], default=self.term)
        leader = leader_of(states)
        faults = [draw(self.group, self.luck, leader, self.only) for _ in range(1 + (self.luck.random() < 0.25))]
        said = " and ".join(map(str, faults))
        for fault in faults:
            self.tally.faults[fault.name] += 1
            await fault.begin()
        lasts = self.luck.choice((0.0, 0.3, 1.0, 3.0)) * self.luck.random()
        if leaves_majority(faults, self.group.addresses):
            await self.acknowledges(faults, leader, f"during: {said}")
        await asyncio.sleep(lasts)
        # A change of configuration may need whoever else was taken away.
        for fault in sorted(faults, key=lambda fault: isinstance(fault, Remove)):
            await self._repair(fault, said)
        await self.acknowledges([], leader, f"after: {said}")
        await asyncio.sleep(self.luck.choice((0.0, 0.2, 1.5)) * self.luck.random())

    async def _repair(self, fault: Fault, said: str) -> None:
        try:
            async with asyncio.timeout(LEVEL_S):
                await fault.repair()
        except TimeoutError:
            raise Broken(f"{fault} cannot be mended, after: {said}\n{await self.summary()}") from None

    async def acknowledges(self, faults: list[Fault], leader: str | None, said: str) -> None:
        silence = await self.group.next_acknowledged(self.patience_s)
        if silence is None:
            raise Broken(f"nothing is acknowledged for {self.patience_s:.0f} s {said}, led by {leader}\n"
                         f"{await self.summary()}")
        whose = "the leader's" if any(fault.victim == leader for fault in faults) else "a follower's"
        self.tally.note(f"{faults[0].name}, {whose}" if len(faults) == 1 else "two faults" if faults else "once mended",
                        silence)
        if silence > 3 * ELECTION_S:
            terms = max([state["term"] for state in (await self.group.states()).values() if state], default=0)
            print(f"{silence:.1f} s {said}, led by {leader}, {terms - self.term} terms, load {os.getloadavg()[0]:.0f}",
                  flush=True)

    async def summary(self) -> str:
        """What each replica says of itself."""
        return "\n".join(f"  {name}: {state['text'] if state else 'does not answer'}"
                         for name, state in (await self.group.states()).items())


@dataclass(frozen=True)
class Plan:
    """What a run does. `faults`: so many, unless `until` (time.monotonic) comes first. `patience`: election timeouts.
    `options`, `writers` and `rest_s` are the group's."""

    seed: int
    faults: int
    until: float = math.inf
    only: Sequence[str] = ()
    patience: float = 8.0
    options: Mapping[str, Any] = field(default_factory=dict)
    writers: int = 1
    rest_s: float = 0.0
    reports_memory: bool = False


async def soak(directory: Path, plan: Plan) -> Tally:
    """Raises Broken."""
    tally, reported = Tally(), time.monotonic()
    async with Group(directory, dict(plan.options), plan.writers, plan.rest_s) as group:
        turns = Soak(group, Random(plan.seed), tally, plan.patience * ELECTION_S, plan.only)
        await turns.acknowledges([], None, "at the start")
        while tally.count < plan.faults and time.monotonic() < plan.until:
            before = tally.count
            await turns.turn()
            if tally.count // CHECK_EVERY > before // CHECK_EVERY:
                await group.check(LEVEL_S)
                if plan.reports_memory:
                    print("\n".join(await turns.growth.summary(group)), flush=True)
            if time.monotonic() - reported > REPORT_EVERY_S:
                reported = time.monotonic()
                print(f"{time.strftime('%H:%M:%S')}, load {os.getloadavg()[0]:.1f}: {tally.worst()}, "
                      f"{dict(group.outcomes)}", flush=True)
        await group.check(LEVEL_S)
    return tally


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--faults", type=int, default=500, help="unless --minutes is given")
    parser.add_argument("--only", nargs="*", default=(), choices=[kind.__name__ for kind in KINDS])
    parser.add_argument("--writers", type=int, default=1, help="for each replica")
    parser.add_argument("--rest-ms", type=float, default=0.0, help="between two numbers of a client")
    parser.add_argument("--patience", type=float, default=8.0, help="election timeouts")
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--snapshot-every", default="4MiB")
    parser.add_argument("--memory", action="store_true", help="tell what grows in processes that are not killed")
    parser.add_argument("--niceness", type=int, default=0, help="of the replicas and this process: short of processor")


def main(options: argparse.Namespace) -> int:
    os.nice(options.niceness)
    plan = Plan(
        options.seed, sys.maxsize if options.minutes else options.faults,
        time.monotonic() + options.minutes * 60 if options.minutes else math.inf, options.only, options.patience,
        {"value_bytes": options.value_bytes, "snapshot_every": options.snapshot_every}, options.writers,
        options.rest_ms / 1000, options.memory)
    with run_directory(options, options.seed) as directory:
        print(asyncio.run(soak(directory, plan)))
    return 0
