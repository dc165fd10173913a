"""`Node` against dqlite, against servers on the program's own event loop, and against a `Tablet`.

    python bench node.run [PART...] [--rounds N] [--seconds 1] [--mib 1024] [--rows 200000] [--dir DIR]

A group is three processes on the loopback that sync every write. The load comes from within one of them, the leader or
a follower, and CPU time is that of all three. The systems take turns. dqlite is Debian's `go-dqlite`, with its
defaults; without it, only our figures are printed. By default, all parts run.

writes     The workload `kvwrite` of dqlite-benchmark: upserts of random keys of 32 bytes with values of 1 KiB, half of
           which is one letter. Our writes in flight are asyncio tasks. dqlite takes one write at a time, and fails
           the others with "database is locked", so 64 in flight are not like for like. Only successes count.
reads      Its workload `kvreadwrite`: one caller reads an earlier row or writes a new one, and the reads are timed.
           dqlite's leader responds without asking a majority whether it still leads, and dqlite has no local reads.
failover   A follower writes one row at a time, and the leader gets SIGKILL. The time runs until a write that began
           after that has succeeded. Each system has its default timeouts, and its client's own retries.
refill     A follower is killed, and loses its directory with --mib of random text in rows of 1 KiB. The time runs from
           the start of its new process until it is a voter again, without any writes. dqlite keeps all rows in memory,
           and its members together need about eight times --mib of it.
composed   Upserts with values of 100 bytes, against a Master and a TabletServer on the program's own event loop.
local      get() with consistency="local" against a Tablet's, for random keys of --rows narrow rows. The node is a group
           by itself, and flushed rows are cached. Times are CPU time, but elapsed time for the process that uses RPCs.
"""
import argparse
import contextlib
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from bench.node import dqlite, local_reads
from bench.node.dqlite import Dqlite
from bench.node.groups import Ours
from bench.node.member import VALUE_BYTES
from bench.shared.rounds import Figures, print_rounds

ROLES = ("leader", "follower")
LOADS = {f"{role}, {in_flight} in flight": (role, in_flight) for in_flight in (1, 64) for role in ROLES}
SMALL_VALUE_BYTES = 100


def in_turns(sides: Mapping[str, Callable[[], Figures]], round_count: int) -> dict[str, list[Figures]]:
    rounds: dict[str, list[Figures]] = {side: [] for side in sides if side != "dqlite" or dqlite.is_installed()}
    for number in range(round_count):
        for side in reversed(rounds) if number % 2 else rounds:
            rounds[side].append(sides[side]())
    return rounds


def print_apart(title: str, rounds: Mapping[str, list[Figures]]) -> None:
    """Print figures that are not like for like, and so have no ratio."""
    for side, figures in rounds.items():
        print_rounds(title, {side: figures})


def only(text: str, rounds: Mapping[str, list[Figures]]) -> dict[str, list[Figures]]:
    return {side: [{name: value for name, value in figures.items() if text in name} for figures in rounds[side]]
            for side in rounds}


def named(cases: Mapping[str, Figures]) -> Figures:
    return {f"{case}: {name}": value for case, figures in cases.items() for name, value in figures.items()}


def on_new_dqlite(options: argparse.Namespace, measure: Callable[..., Figures], *arguments: object) -> Figures:
    with Dqlite(options.dir) as group:
        return measure(group, *arguments)


def writes(options: argparse.Namespace) -> None:
    def ours() -> Figures:
        with Ours(options.dir) as group:
            group.start()
            return named({case: group.write(*load, options.seconds) for case, load in LOADS.items()})

    def theirs() -> Figures:
        return named({case: on_new_dqlite(options, Dqlite.write, *load, options.seconds)
                      for case, load in LOADS.items()})

    rounds = in_turns({"Node": ours, "dqlite": theirs}, options.rounds or 3)
    print_rounds("writes", only(" 1 in flight", rounds))
    print_apart("writes", only(" 64 in flight", rounds))


def reads(options: argparse.Namespace) -> None:
    def ours() -> Figures:
        with Ours(options.dir) as group:
            group.start()
            return named({f"{role}, {consistency}": group.read(role, consistency, options.seconds)
                          for consistency in ("linearizable", "local") for role in ROLES})

    def theirs() -> Figures:
        return named({role: on_new_dqlite(options, Dqlite.read, role, options.seconds) for role in ROLES})

    print_apart("reads", in_turns({"Node": ours, "dqlite": theirs}, options.rounds or 3))


def failover(options: argparse.Namespace) -> None:
    def ours() -> Figures:
        with Ours(options.dir) as group:
            group.start()
            return {"ms": group.fail_over() * 1000}

    def theirs() -> Figures:
        with Dqlite(options.dir) as group:
            return {"ms": group.fail_over() * 1000}

    print_rounds("a write after SIGKILL", in_turns({"Node": ours, "dqlite": theirs}, options.rounds or 3))


def refill(options: argparse.Namespace) -> None:
    row_count = options.mib * 2**20 // VALUE_BYTES
    kinds = {"Node": Ours, "dqlite": Dqlite} if dqlite.is_installed() else {"Node": Ours}
    with contextlib.ExitStack() as running:
        sides = {}
        for name, kind in kinds.items():
            group = running.enter_context(kind(options.dir))
            group.start()
            group.fill(row_count)
            sides[name] = partial(group.refill, row_count)
        print_rounds(f"refilling {options.mib} MiB", in_turns(sides, options.rounds or 3))


def composed(options: argparse.Namespace) -> None:
    with Ours(options.dir) as of_nodes, Ours(options.dir, "composed") as by_hand:
        groups = {"Node": of_nodes, "composed": by_hand}
        for group in groups.values():
            group.start()
        for case, load in LOADS.items():
            sides = {kind: partial(group.write, *load, options.seconds, SMALL_VALUE_BYTES)
                     for kind, group in groups.items()}
            print_rounds(case, in_turns(sides, options.rounds or 5))


def local(options: argparse.Namespace) -> None:
    local_reads.run(options.dir, options.rows, options.rounds or 9)


PARTS = {part.__name__: part for part in (writes, reads, failover, refill, composed, local)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--rounds", type=int, help="by default 3, but 5 for `composed` and 9 for `local`")
    parser.add_argument("--seconds", type=float, default=1.0, help="of each measurement of writes or reads")
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--dir", type=Path, help="a directory on the disk to measure")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)!r}; choose from {', '.join(PARTS)}")
    if not dqlite.is_installed():
        print("skipping dqlite, which is not installed; on Debian, run `apt-get install go-dqlite`", file=sys.stderr)
    for part in options.parts or PARTS:
        PARTS[part](options)


if __name__ == "__main__":
    main()
