"""Processes of one machine share a log or a tablet, under faults drawn from a seed: each write takes effect once.

sharing/users.py has the processes' work, and sharing/history.py the checks.
"""
import itertools
import os
import random
import time

import pytest
from support.effort import tries

from kudu_storage import Log
from kudu_storage.wal.shared.participants import status_of
from sim.cluster.kernel import kernel
from sim.cluster.local_cluster import Machines
from sim.cluster.processes import wait_for_steps
from sim.cluster.scripted.sharing import users
from sim.cluster.scripted.sharing.events import Events
from sim.cluster.scripted.sharing.history import History
from sim.cluster.scripted.sharing.users import CONSUMERS, WRITERS, LogUser, TabletUser
from sim.cluster.world import note, now

PROGRESS_S = 1
GRACE_S = 3         # for which a new owner keeps the entries that guests may look up
HOLD_S = 0.02


class Machine:
    def __init__(self, user_type, seed):
        self.rng = rng = random.Random(seed)
        self.host = Machines.current.add_host("machine")
        self.disk = self.host.add_disk("disk")
        self.path = str(self.disk.path / "shared")
        self.durability = "os" if seed % 4 == 3 else "interval:20ms" if seed % 8 == 6 else "fsync"
        self.events, self.history = Events(str(Machines.current.world.directory / "events")), History()
        self.processes = {}     # with their names
        self.consumers = CONSUMERS if user_type is LogUser else ()
        self._user_type, self._numbers, self._process_count = user_type, itertools.count(1), rng.randint(2, 4)
        kernel.set_preemption(rng.choice([0, 10, 100]))

    def start_missing(self):
        while len(self.processes) < self._process_count:
            name = f"p{next(self._numbers)}"
            note(f"{name} starts")
            arguments = [name, self.path, self.durability, self.events.path, self.rng.random()]
            self.processes[Machines.current.launcher.start(self.host, arguments, self._user_type.main)] = name

    def owner(self):
        """Returns None during a takeover. A log has no owner, so any process will do."""
        running = [process for process in self.processes if not process.is_paused]
        if self._user_type is LogUser:
            return self.rng.choice(running)
        return next((process for process in running if process.call(users.is_owner)), None)

    def any(self):
        return self.rng.choice(list(self.processes))

    def at_a_step(self, count_max=60):
        """Return a process, one of whose threads stands still before or after a send, a write or a sync."""
        process = wait_for_steps(list(self.processes), self.rng.randint(1, count_max), HOLD_S, 0.3)
        if self.rng.random() < 0.5:
            time.sleep(self.rng.uniform(0, HOLD_S))
        return process or self.any()

    def kill(self, *processes):
        for process in processes:
            assert process.is_alive, f"{self.processes[process]} has exited"
            process.set_paused(True)
        for process in processes:
            note(f"{self.processes[process]} is killed")
            self.events.add("leaving", self.processes.pop(process))
            process.kill()

    def close(self, *processes):
        for process in processes:
            note(f"{self.processes[process]} closes")
            users.ask_to_close(process)
        for process in processes:
            assert process.wait(5) == 0, f"{self.processes[process]} has not closed"
            del self.processes[process]

    def check_events(self):
        for kind, *values in self.events.take():
            getattr(self.history, kind)(*values)

    def wait_until(self, find_lagging, timeout_s):
        until_s = now() + timeout_s
        while True:
            self.check_events()
            if not (lagging := find_lagging()):
                return
            assert now() < until_s, f"no progress within {timeout_s} s: {lagging}"
            time.sleep(0.05)

    def expect_progress(self):
        history, since_s = self.history, now()
        writers = [f"{name} {writer}" for name in self.processes.values() for writer in WRITERS]
        self.wait_until(lambda: [writer for writer in writers if history.served_at_s[writer] < since_s]
                        + [name for name in self.consumers if history.consumers[name].read_at_s < since_s], PROGRESS_S)


def kill_at_work(machine, rng):
    """The later kills meet the takeover, and the requests that are sent again."""
    for _ in range(rng.randint(1, 4)):
        machine.kill(machine.at_a_step(rng.choice([15, 60])))
        if len(machine.processes) < 2 or rng.random() < 0.5:
            machine.start_missing()


def close_at_work(machine, rng):
    owner = machine.owner() or machine.any()
    closing = rng.choice([[owner], [owner], [machine.any()], list(machine.processes)])
    machine.at_a_step()
    machine.close(*closing)


def kill_while_closing(machine, rng):
    owner = machine.owner() or machine.any()
    machine.at_a_step()
    note(f"{machine.processes[owner]} closes")
    users.ask_to_close(owner)
    machine.at_a_step(10)
    (machine.kill if owner.is_alive else machine.close)(owner)


def replace_owner_of_paused_guest(machine, rng):
    """The guest returns to a log that has moved on, and in which log GC has run."""
    machine.expect_progress()
    owner = machine.owner()
    guest = rng.choice([process for process in machine.processes if process is not owner])
    pid = guest.call(os.getpid)
    machine.at_a_step()
    note(f"{machine.processes[guest]} is paused")
    guest.set_paused(True)
    # A log cannot be closed while a stopped process holds one of its locks.
    close = machine.kill if pid in status_of(machine.path).holders.values() else machine.close
    for _ in range(rng.randint(1, 2)):
        time.sleep(rng.choice([0, 0.002]))
        rng.choice([machine.kill, machine.kill, close])(owner)
        machine.start_missing()
        time.sleep(rng.uniform(0.2, 0.4) * GRACE_S)
        if (owner := machine.owner()) is None:
            break
    note(f"{machine.processes[guest]} continues")
    guest.set_paused(False)


def stop_at_work(machine, rng):
    """Calls time out meanwhile, and are withdrawn. The process may be the owner, or may be taking over."""
    process = machine.at_a_step()
    note(f"{machine.processes[process]} is stopped")
    machine.events.add("is_stopped", True)
    process.set_paused(True)
    time.sleep(rng.choice([0.05, 0.3, 0.8 * GRACE_S]))
    if rng.random() < 0.4:
        machine.kill(process)
    else:
        note(f"{machine.processes[process]} continues")
        process.set_paused(False)
    machine.start_missing()
    machine.expect_progress()
    machine.events.add("is_stopped", False)


def fill_disk(machine, rng):
    """Space comes and goes, so that some writes of a pipeline fail and later ones succeed."""
    note("the disk is full")
    machine.events.add("disk_is_full", True)
    for _ in range(rng.randint(1, 6)):
        machine.disk.free_bytes = rng.choice([0, 0, 4096, 20_000])
        process = machine.at_a_step(150)
        if rng.random() < 0.5:
            machine.disk.clear_shortage()
            process = machine.at_a_step(10)
        if rng.random() < 0.4:
            machine.kill(process)
            machine.start_missing()
    machine.disk.clear_shortage()
    machine.events.add("disk_is_full", False)
    note("the disk has space")


def cut_power(machine, rng):
    """Unless the durability is "fsync", a power cut may lose acknowledged writes, so all processes are only killed."""
    machine.at_a_step()
    machine.kill(*machine.processes)
    if machine.durability == "fsync":
        note("the machine loses power")
        machine.host.power_off()
        machine.disk.lose_power(rng)
        machine.host.power_on()


def run_with_faults(machine, fault_count):
    """Returns when the faults have passed and the processes have stopped writing."""
    rng = machine.rng
    machine.start_missing()
    machine.expect_progress()
    for fault in rng.choices([kill_at_work, close_at_work, kill_while_closing, replace_owner_of_paused_guest, fill_disk,
                              cut_power, stop_at_work], [6, 2, 1, 1, 2, 1, 3], k=fault_count):
        fault(machine, rng)
        machine.start_missing()
        if rng.random() < 0.4:      # Otherwise the next fault might end a process that hangs.
            machine.expect_progress()
    machine.expect_progress()
    for process in machine.processes:
        process.call(users.stop_writing)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(10)))
def test_a_shared_log_has_each_entry_once_and_its_consumers_miss_none(seed):
    machine = Machine(LogUser, seed)
    history = machine.history
    with LogUser.open(machine.path, machine.durability) as log:
        for name in CONSUMERS:
            log.consumer(name).close()
    run_with_faults(machine, 14)
    time.sleep(GRACE_S + 1)
    machine.wait_until(history.lagging_consumers, 10)
    machine.close(*machine.processes)
    machine.check_events()
    with Log.open(machine.path) as log:
        assert log.first_index > 1, "log GC has removed nothing"
        for entry in log.read():
            history.read(now(), entry.index, users.name_in(entry))
        history.check_log(log.last.index)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(4)))
def test_a_shared_tablet_applies_each_write_once(seed):
    machine = Machine(TabletUser, seed)
    run_with_faults(machine, 8)
    machine.close(*machine.processes)
    machine.check_events()
    with TabletUser.open(machine.path, machine.durability) as tablet:
        machine.history.check_rows(users.names_in(tablet))
        machine.history.ladder.check(tablet)
