"""What a store has held or may have held. It is kept in a file that no fault touches, so it outlives each process."""
import functools
import os
import pickle
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

NAME = "service"        # in the repository


class Site(NamedTuple):
    """The paths and the options that last for a whole seed."""

    live: Path
    archive: Path
    copies: Path
    notes: Path
    key: bytes | None
    is_shared: bool

    def disk_fault_count(self) -> int:
        """It is odd while a disk is full or failing."""
        return os.path.getsize(self.notes / "disk-faults")

    def count_disk_fault(self) -> None:
        with open(self.notes / "disk-faults", "a") as file:
            file.write(".")

    def has_had_disk_fault(self, count_before: int) -> bool:
        return bool(count_before % 2) or self.disk_fault_count() > count_before

    def backed_up(self) -> int:
        """Return the newest state that a backup is known to have."""
        return max((int(path.suffix[1:]) for path in self.notes.glob("backed-up.*")), default=0)

    def note_backup(self, state: int) -> None:
        (self.notes / f"backed-up.{state}").touch()

    @property
    def is_ending(self) -> bool:
        return (self.notes / "ending").exists()


class States(list):
    """A list that all processes share through a file. It only grows, so each reads a state once."""

    def __init__(self, path: Path) -> None:
        self._path, self._offset = path, 0

    def __reduce__(self) -> tuple:
        return states_in, (self._path,)

    def add(self, *states: Any) -> None:
        with open(self._path, "ab", buffering=0) as file:
            self._offset += file.write(pickle.dumps(states))
        self.extend(states)

    def catch_up(self) -> None:
        with open(self._path, "rb") as file:
            file.seek(self._offset)
            while file.peek(1):
                self.extend(pickle.load(file))
            self._offset = file.tell()


@functools.cache
def states_in(path: Path) -> States:
    return States(path)


@dataclass
class Model:
    """A store's content is always one of `states[acknowledged:]`.

    Attributes:
        acknowledged, durable, archived: The oldest state that may be left after a kill, a power cut and a lost disk.
        moments: Hybrid times, each with the number of its state.
        truncated: The state after the last truncation.
        may_have_hole: Whether a power cut has met entries that were written without a sync.
        positions: Each consumer's possible positions. None means that it does not exist.
        passed: For each consumer, the entries behind which it has ever been.
        checkpoint: A change stream's last checkpoint, with the rows of its consumer.
    """

    states: States
    acknowledged: int = 0
    durable: int = 0
    archived: int = 0
    moments: list[tuple[int, int]] = field(default_factory=list)
    truncated: int = 0
    may_have_hole: bool = False
    durability: str = "fsync"
    restore_count: int = 0
    action_count: int = 0
    positions: dict[str, set[int | None]] = field(default_factory=dict)
    passed: dict[str, set[int]] = field(default_factory=dict)
    checkpoint: tuple[str, dict] | None = None

    @staticmethod
    def load(site: Site) -> Model:
        model = pickle.loads((site.notes / "model").read_bytes())
        model.states.catch_up()
        return model

    def save(self, site: Site) -> None:
        (site.notes / "model.new").write_bytes(pickle.dumps(self))
        os.rename(site.notes / "model.new", site.notes / "model")

    @property
    def content(self) -> Any:
        return self.states[-1]

    def find(self, matches: Callable[[Any], bool], oldest: int, what: str) -> int:
        """Return the number of the earliest state from `oldest` on that matches."""
        found = next((number for number in range(oldest, len(self.states)) if matches(self.states[number])), None)
        assert found is not None, (f"{what} has none of the states {oldest} to {len(self.states) - 1}, but "
                                   f"{[number for number in range(oldest) if matches(self.states[number])]}")
        return found

    def settle(self, matches: Callable[[Any], bool]) -> None:
        """Go on from the state that a store has after a fault."""
        found = self.find(matches, self.acknowledged, "the store")
        if found < len(self.states) - 1:
            self.moments = [(at, number) for at, number in self.moments if number < found]
            self.states.add(self.states[found])
        self.acknowledged = len(self.states) - 1

    def lose_power(self, backed_up: int) -> None:
        self.durable = max(self.durable, backed_up)
        self.may_have_hole |= self.durability != "fsync"
        if self.acknowledged > self.durable:
            self.acknowledged, self.checkpoint = self.durable, None

    def lose_disk(self) -> None:
        self.acknowledged = self.durable = self.archived
        self.moments, self.checkpoint, self.may_have_hole = [], None, False
        self.restore_count += 1
