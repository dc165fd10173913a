"""A service embeds a log or a tablet with an archive, beside two processes of cron, under faults drawn from a seed.

Each call's result, each reopening, view, backup and restore is compared with a model. See embedding/.
"""
import errno
import random
import time

import pytest
from support.effort import tries

from kudu_storage import Log, archive, backup_directory
from sim.cluster.kernel import kernel
from sim.cluster.local_cluster import Machines
from sim.cluster.processes import wait_for_steps
from sim.cluster.scripted.embedding.jobs import Jobs
from sim.cluster.scripted.embedding.log_service import LogService
from sim.cluster.scripted.embedding.model import NAME, Model, Site, states_in
from sim.cluster.scripted.embedding.service import NEEDS_RESTORE
from sim.cluster.scripted.embedding.tablet_service import TabletService
from sim.cluster.world import note, now

JOB_NAMES = "cron-1", "cron-2"


class Machine:
    def __init__(self, kind, seed):
        self.kind, self.rng, self.processes = kind, random.Random(seed), {}
        self.host = Machines.current.add_host("machine")
        self.disk, self.safe = self.host.add_disk("disk"), self.host.add_disk("safe")
        self.site = Site(self.disk.path / "live", self.safe.path / "archive", self.safe.path,
                         Machines.current.world.directory / "notes",
                         self.rng.randbytes(32) if seed % 2 else None, is_shared=seed % 3 == 2)
        self.site.notes.mkdir()
        (self.site.notes / "disk-faults").touch()
        (states := states_in(self.site.notes / "states")).add(kind.EMPTY)
        Model(states, durability=self.rng.choice(["fsync", "os"])).save(self.site)
        self.job_names = () if seed % 4 in (1, 2) else JOB_NAMES        # Without jobs, a seed affords more faults.
        kernel.set_preemption(self.rng.choice([0, 10, 100]))

    def start(self, name, program, *arguments):
        if name not in self.processes:
            self.processes[name] = Machines.current.launcher.start(self.host, [*arguments, self.rng.random()], program)

    def start_service(self):
        self.start("service", self.kind.main, self.site)

    def run_once(self, function):
        self.start("operator", operate, function, self.kind, self.site)
        assert self.processes.pop("operator").wait(300) == 0

    def serve(self, action_count):
        """Return when the service has taken so many more actions."""
        self.start_service()
        wanted, until_s = Model.load(self.site).action_count + action_count, now() + 200
        while Model.load(self.site).action_count < wanted:
            assert now() < until_s, "the service makes no progress"
            time.sleep(0.2)
            if self.processes["service"].status == NEEDS_RESTORE:
                lose_disk(self, self.rng)
            self.expect_no_crash()

    def resume(self):
        """After a power cut, a log must be opened for writing before it is backed up."""
        self.serve(1)
        for name in self.job_names:
            self.start(name, Jobs.main, self.kind, self.site, name)

    def expect_no_crash(self):
        for name, process in self.processes.items():
            assert process.status in (None, NEEDS_RESTORE), f"{name} has exited"

    def at_a_step(self):
        process = wait_for_steps(list(self.processes.values()), self.rng.randint(1, 40), 0.02, 1)
        return next((name for name, one in self.processes.items() if one is process), "service")

    def kill(self, *names):
        self.expect_no_crash()
        for name in names:
            self.processes[name].set_paused(True)
        for name in names:
            note(f"{name} is killed")
            self.processes.pop(name).kill()

    def change_model(self, change, *arguments):
        change(model := Model.load(self.site), *arguments)
        model.save(self.site)


def operate(arguments):
    function, kind, site, seed = arguments
    function(Jobs(kind, site, "operator", random.Random(seed)))


def restore_service(jobs):
    site, model = jobs.site, jobs.model
    archive.restore(site.archive, NAME, site.live, key=site.key, allow_short_log=jobs.may_fail())
    with jobs.kind.open_copy(site.live, key=site.key, archive=site.archive) as store:
        model.settle(jobs.kind.observe(store))
    model.durable = model.archived = model.truncated = model.acknowledged
    model.positions.clear()
    model.save(site)
    jobs.back_up()


def verify_repository(jobs):
    jobs.check()
    jobs.restore()
    jobs.restore_kept_moments()
    for _ in range(6):
        jobs.restore_from_spoilt_copy()
        jobs.open_spoilt_copy()


def crash(machine, rng):
    """The later crashes meet the recovery, or what it has left unsynced."""
    for _ in range(rng.randint(1, 3)):
        name = machine.at_a_step()
        if rng.random() < 0.3:      # Few steps create or remove a file, and those are the ones whose order matters.
            machine.disk.wait_for_names(rng.randint(1, 6), 2)
        if rng.random() < 0.5:
            machine.kill(rng.choice([name, "service"]))
        else:
            machine.kill(*machine.processes)
            note("the machine loses power")
            machine.host.power_off()
            for disk in machine.host.disks:
                disk.lose_power(rng)
            machine.host.power_on()
            machine.change_model(Model.lose_power, machine.site.backed_up())
        machine.start_service()


def fill_disk(machine, rng):
    disk = rng.choice([machine.disk, machine.disk, machine.safe])
    machine.site.count_disk_fault()
    for _ in range(rng.randint(1, 4)):
        machine.at_a_step()
        disk.free_bytes = rng.choice([0, 4096, 20_000])
        note(f"{disk} has {disk.free_bytes} free bytes")
        time.sleep(rng.uniform(0, 0.3))
    disk.clear_shortage()
    machine.site.count_disk_fault()


def fail_disk(machine, rng):
    disk = rng.choice([machine.disk, machine.disk, machine.safe])
    machine.site.count_disk_fault()
    machine.at_a_step()
    note(f"{disk} fails")
    disk.set_error(errno.EIO)
    time.sleep(rng.choice([0.021, 0.3]))
    disk.set_error(0)
    machine.site.count_disk_fault()


def lose_disk(machine, rng):
    machine.at_a_step()
    machine.kill(*machine.processes)
    note("the service's disk is replaced")
    machine.disk.replace()
    machine.change_model(Model.lose_disk)
    machine.run_once(restore_service)
    machine.start_service()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(6)))
@pytest.mark.parametrize("kind", [LogService, TabletService])
def test_a_store_and_its_backups_have_what_was_acknowledged(kind, seed):
    machine = Machine(kind, seed)
    rng = machine.rng
    machine.serve(20)
    machine.run_once(Jobs.store_backup)
    for fault in rng.choices([crash, fill_disk, fail_disk, lose_disk], [24, 6, 4, 1], k=8 if machine.job_names else 24):
        machine.resume()
        machine.serve(rng.choice([5, 20, 60]))
        fault(machine, rng)
    machine.serve(30)
    (machine.site.notes / "ending").touch()
    for name, process in machine.processes.items():
        assert process.wait(200) == 0, name
    machine.run_once(verify_repository)


def append_and_back_up(arguments):
    log = Log.open(arguments[0], create=True, durability="os", segment_size="16KiB", compression="none")
    for _ in range(10):
        log.append(bytes(5000)).wait()
    backup_directory(*arguments[:2])
    kernel.exit(0)


def test_a_power_cut_leaves_no_backup_ahead_of_its_log():
    machine = Machine(LogService, 0)
    machine.start("service", append_and_back_up, machine.site.live, machine.site.copies / "copy")
    assert machine.processes["service"].wait(60) == 0
    machine.rng.choice = min        # All unsynced changes are lost.
    machine.disk.lose_power(machine.rng)
    with Log.open(machine.site.live) as log:
        assert log.last.index == 10
