"""Two directories of one service go through every order of a few events, and each restore is compared with a model.

Orders that leave the model in the same state are tried further only once. KUDU_STORAGE_EFFORT=10 takes six events.
"""
import itertools
import os
import shutil
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.effort import EFFORT, FULL
from support.models.backed_up_service import Service, moment

from kudu_storage import archive
from kudu_storage.errors import CorruptionError, DirectoryOutdated

NAMED = {"restore_if_missing": True, "archive_name": "shop"}
EVENTS = [*itertools.product(("open", "write", "stop", "kill", "lose", "restore", "copy", "back_up"), "ab"),
          ("expire", "")]
LENGTH = 6 if EFFORT >= FULL else 4 if EFFORT >= 1 else 2


@dataclass
class Machine:
    service: Service
    store: object = None
    rows: list | None = None        # None: it has no directory
    is_told: bool = False           # to take over with an earlier state
    story: tuple = ()               # what has happened to it since its last write


@dataclass
class World:
    """The service has the rows of its last writer. A kill may cost those that followed the last safe point."""

    kind: str
    machines: dict = field(default_factory=dict)
    rows: list = field(default_factory=list)
    safe: list = field(default_factory=list)
    writer: Machine | None = None
    is_killed: bool = False
    times: list = field(default_factory=list)
    story: tuple = ()

    def __post_init__(self):
        os.mkdir("safe")
        self.numbers = itertools.count(1)
        self.machines = {name: Machine(Service(self.kind, f"{name}/shop")) for name in "ab"}
        for event in "open", "write", "write":
            self.run(event, "a")

    def run(self, event: str, name: str) -> bool:
        """Return False if the event is not possible now."""
        machine = self.machines.get(name)
        if getattr(self, event)(*filter(None, [machine])) is False:
            return False
        if event in ("back_up", "expire"):
            self.story = (*self.story[-1:], event)
        if machine is not None and event != "write":
            machine.story = (*machine.story[-1:], event)
        return True

    def state(self) -> tuple:
        return self.story, self.is_killed, self.rows == self.safe, *(
            (one.store is not None, one.rows is not None and (one.rows == self.rows, one.rows == self.safe),
             one.is_told, one.story,
             one is self.writer) for one in self.machines.values())

    def require_current(self, rows: list) -> None:
        assert rows == self.rows or (self.is_killed and len(rows) >= len(self.safe) and rows == self.rows[:len(rows)])

    # -- events --------------------------------------------------------------------------------------------------------
    def open(self, machine: Machine):
        if machine.store is not None:
            return False
        try:
            machine.store = machine.service.open(**NAMED)
        except DirectoryOutdated as refusal:
            assert machine.rows and machine.rows != self.rows and "`kudu-storage archive" in refusal.advice
            return None
        before, machine.rows = machine.rows, machine.service.numbers()
        if before != machine.rows:
            self.require_current(machine.rows)
        if machine is self.writer and machine.rows == self.rows:
            self.is_killed = False
        return None

    def write(self, machine: Machine):
        if machine.store is None:
            return False
        try:
            machine.service.add(machine.store, number := next(self.numbers))
        except DirectoryOutdated:
            assert machine.rows != self.rows
            return None
        self.take_over(machine)
        self.rows = machine.rows = [*machine.rows, number]
        self.times.append((moment(), self.rows))
        moment()
        machine.story = ()
        return None

    def take_over(self, machine: Machine) -> None:
        if not machine.is_told:
            self.require_current(machine.rows)
        if machine is not self.writer or machine.is_told:
            self.safe = self.rows = machine.rows
        self.writer, self.is_killed, machine.is_told = machine, False, False

    def stop(self, machine: Machine):
        if machine.store is None:
            return False
        machine.store.close()
        machine.store = None
        if machine is self.writer and not self.is_killed:
            self.safe = self.rows
        return None

    def kill(self, machine: Machine):
        if machine.store is None:
            return False
        for path in "safe", machine.service.path:
            shutil.copytree(path, f"{path}.killed")
        machine.store.close()
        for path in "safe", machine.service.path:
            shutil.rmtree(path)
            os.rename(f"{path}.killed", path)
        machine.store = None
        self.is_killed |= machine is self.writer
        return None

    def lose(self, machine: Machine):
        if machine.store is not None or machine.rows is None:
            return False
        machine.service.lose()
        machine.rows, machine.is_told = None, False
        self.writer = None if machine is self.writer else self.writer
        return None

    def restore(self, machine: Machine):
        """It is told to take over with the state after the first write."""
        if machine.rows is not None:
            return False
        try:
            machine.rows = machine.service.restored(machine.service.path, at=self.times[0][0], take_over=True)
        except CorruptionError as refusal:
            assert refusal.advice
            return None
        assert machine.rows == self.times[0][1]
        machine.is_told = True
        return None

    def copy(self, machine: Machine):
        [other] = (one for one in self.machines.values() if one is not machine)
        if machine.rows is not None or other.rows is None:
            return False
        shutil.copytree(other.service.path, machine.service.path)
        machine.rows, machine.is_told = other.rows, other.is_told
        return None

    def back_up(self, machine: Machine):
        if machine.rows is None:
            return False
        try:
            machine.service.back_up(name="shop")
        except DirectoryOutdated:
            assert machine.rows != self.rows
            return None
        if machine.is_told:
            self.take_over(machine)
        return None

    def expire(self):
        assert not any(report.problems for report in archive.expire("safe", keep=1))

    # -- the end -------------------------------------------------------------------------------------------------------
    def check(self, may_have_expired: bool) -> None:
        for machine in self.machines.values():
            self.stop(machine)
        service = Service(self.kind)
        self.require_current(service.restored())
        assert not service.problems()
        for time, rows in self.times:
            try:
                found = service.restored(at=time)
            except CorruptionError as refusal:
                assert refusal.advice and (may_have_expired or self.has_killed), (rows, refusal)
            else:
                assert found == rows or (self.has_killed and found == rows[:len(found)])

    has_killed = False


def play(kind: str, order: tuple, directory: Path) -> tuple | None:
    """Return the model's state after these events, or None if the last is not possible."""
    directory.mkdir()
    os.chdir(directory)
    world = World(kind)
    try:
        if not all(world.run(*event) for event in order):
            return None
        state, world.has_killed = world.state(), any(event == "kill" for event, _ in order)
        world.check(any(event == "expire" for event, _ in order))
        return state
    except BaseException as error:
        error.add_note(f"The events were {order}.")
        raise
    finally:
        for machine in world.machines.values():
            world.stop(machine)
        os.chdir(directory.parent)
        shutil.rmtree(directory)


@pytest.mark.simulated
@pytest.mark.parametrize("first", EVENTS, ids=" ".join)
@pytest.mark.parametrize("kind", ["log", "tablet"])
def test_each_restore_has_the_rows_of_the_service_after_any_order_of_events(kind, first, tmp_path):
    orders, seen = [(first,)], set()
    for order in orders:
        if (state := play(kind, order, tmp_path / "world")) is not None and state not in seen and len(order) < LENGTH:
            seen.add(state)
            orders += [(*order, event) for event in EVENTS]
