"""The progress of a long search, by commit, so that it can be interrupted and go on after a fix."""
import json
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

# After a fix, a seed that failed runs again with so many that follow it.
FOLLOWING_SEEDS = 200


class Progress:
    """A file with one line of JSON for each seed that has run. `commit` is the one that runs now."""

    def __init__(self, path: Path, commit: str) -> None:
        self._path, self._commit = path, commit
        path.touch()
        text = path.read_text()
        if not text.endswith("\n"):     # The search was killed within a line.
            path.write_text(text := text[:text.rfind("\n") + 1])
        self._runs = [json.loads(line) for line in text.splitlines()]

    def add(self, seed: int, violation: str | None, counts: Mapping[str, int]) -> None:
        self._runs.append({"commit": self._commit, "seed": seed, "violation": violation, "counts": counts})
        with self._path.open("a") as file:
            print(json.dumps(self._runs[-1]), file=file)

    def _valid(self, seeds: Iterable[int]) -> dict[int, dict]:
        """The runs that still count. Each new commit is taken for the fix of what has failed before it."""
        valid, commit = {}, None
        for run in (*self._runs, {"commit": self._commit, "seed": None}):
            if run["commit"] != commit:
                failed = [seed for seed, earlier in valid.items() if earlier["violation"]]
                valid = {seed: earlier for seed, earlier in valid.items()
                         if not any(0 <= seed - first <= FOLLOWING_SEEDS for first in failed)}
            valid[run["seed"]], commit = run, run["commit"]
        return {seed: valid[seed] for seed in seeds if seed in valid}

    def remaining(self, seeds: range) -> list[int]:
        return sorted(set(seeds) - self._valid(seeds).keys())

    def has_passed(self, seeds: range) -> bool:
        return sum(not run["violation"] for run in self._valid(seeds).values()) == len(seeds)

    def counts(self, seeds: range) -> Counter[str]:
        return sum((Counter(run["counts"]) for run in self._valid(seeds).values()), Counter())

    def lines(self, seeds: range) -> Iterator[str]:
        runs = self._valid(seeds).values()
        for commit, count in Counter(run["commit"] for run in runs if not run["violation"]).items():
            yield f"{count} seeds have passed at {commit}"
        yield from (f"seed {run['seed']} has failed: {run['violation']}" for run in runs if run["violation"])
        yield f"{len(seeds) - len(runs)} of {len(seeds)} seeds have yet to run"


def current_commit() -> str | None:
    """Return the checkout's commit, or None if a tracked file differs from it."""
    name = subprocess.check_output(["git", "describe", "--always", "--dirty", "--exclude=*", "--abbrev=12"], text=True,
                                   cwd=Path(__file__).parent).strip()
    return None if name.endswith("-dirty") else name
