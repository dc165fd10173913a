"""A process that reads, backs up, expires and restores while the service writes, as cron would."""
import contextlib
import functools
import logging
import math
import os
import random
import shutil
import time
import zlib
from types import SimpleNamespace

from support.files.encryption import forget_keys

from kudu_storage import Log, archive, backup_directory, rebuild
from kudu_storage.errors import (
    Collected,
    CorruptionError,
    InvalidArgument,
    KuduStorageError,
    ViewOutdated,
    WaitTimeout,
)
from kudu_storage.recovery.rebuilds.point_in_time import MAYBE_TRUNCATED
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.catalog import open_catalog
from kudu_storage.recovery.repository.stored import claims, packs
from sim.cluster.scripted.embedding.log_service import LogService
from sim.cluster.scripted.embedding.model import NAME, Model
from sim.cluster.scripted.embedding.service import stall_at_files
from sim.cluster.world import note

OVERTAKEN = ViewOutdated, WaitTimeout       # The service has kept changing the files.
REFUSALS = CorruptionError, InvalidArgument


class Jobs:
    WEIGHTS = (("view", 3), ("copy", 3), ("back_up", 4), ("expire", 4), ("check", 1), ("restore", 2),
               ("restore_moment", 2), ("undo", 2), ("hold_anchor", 2))

    def __init__(self, kind, site, name, rng):
        self.kind, self.site, self.name, self.rng = kind, site, name, rng
        self.out = site.notes / f"{name}-out"
        # The kernel simulates neither modification times nor getpgid(). A job has ended once another has its name.
        (site.notes / f"{name}.pid").write_text(str(os.getpid()))
        claims._AGE_MAX_S = math.inf
        claims._has_ended = lambda _, pid: all(path.read_text() != str(pid) for path in site.notes.glob("*.pid"))
        # An index has real paths and inodes, on which its size must not depend.
        packs.zlib = SimpleNamespace(**{**vars(zlib), "compress": functools.partial(zlib.compress, level=0)})
        self.begin()

    def begin(self):
        self._fault_count, self._archived = self.site.disk_fault_count(), self.model.archived

    def may_fail(self):
        """After a truncation, a new timeline lacks segments until the archiver has caught up."""
        return self.site.has_had_disk_fault(self._fault_count) or self._archived < self.model.truncated

    @classmethod
    def main(cls, arguments):
        kind, site, name, seed = arguments
        logging.basicConfig(level=logging.WARNING, format="%(levelname).1s %(module)s] %(message)s")
        jobs = cls(kind, site, name, rng := random.Random(seed))
        stall_at_files(site, rng, rng.choice([0, 0.02, 0.1]), 0.3)
        while not site.is_ending:
            (job,) = rng.choices(*zip(*cls.WEIGHTS, strict=True))
            jobs.begin()
            note(f"{name} begins {job}")
            try:
                getattr(jobs, job)()
            except OVERTAKEN as error:
                note(f"{name} is overtaken: {error}")
            except KuduStorageError:
                if not jobs.may_fail():
                    raise
            note(f"{name} ends {job}")
            time.sleep(rng.uniform(0, 1))

    @property
    def model(self):
        return Model.load(self.site)

    def _emptied(self):
        shutil.rmtree(self.out, ignore_errors=True)
        forget_keys()
        return self.out

    def _observe(self, path):
        with self.kind.open_copy(path, key=self.site.key, read_only=path != self.out) as store:
            self.kind.check_copy(store, self.site)
            return self.kind.observe(store)

    def _expect(self, path, oldest):
        matches = self._observe(path)
        self.model.find(matches, oldest, path.name)

    def view(self):
        oldest = self.model.acknowledged
        with self.kind.open_copy(self.site.live, key=self.site.key, read_only=True) as view:
            for _ in range(3):
                matches = self.kind.observe(view)
                self.model.find(matches, oldest, "a view")
                time.sleep(self.rng.uniform(0, 0.5))
                oldest = self.model.acknowledged
                view.refresh()

    def copy(self):
        model = self.model
        path = self.site.copies / f"{self.name}-{model.restore_count}"
        backup_directory(self.site.live, path, key=self.site.key)
        self.site.note_backup(model.acknowledged)
        self._expect(path, model.acknowledged)

    def store_backup(self):
        report = archive.backup(self.site.live, self.site.archive, name=NAME, key=self.site.key,
                                scratch_dir=self.site.notes)
        assert not report.warnings

    def back_up(self):
        oldest = self.model.acknowledged
        self.store_backup()
        self.site.note_backup(oldest)
        self._restore(surviving=False)
        self._expect(self.out, oldest)

    def expire(self):
        keep = self.rng.randint(1, 3)
        (report,) = archive.expire(self.site.archive, keep=keep, keep_within=self.rng.choice([None, None, 3]),
                                   key=self.site.key)
        assert len(report.kept) >= keep or not report.deleted
        assert not report.problems or self.may_fail()

    def check(self):
        (report,) = archive.check(self.site.archive, NAME, key=self.site.key, scratch_dir=self.site.notes)
        assert not report.problems or self.may_fail()

    def _restore(self, location=None, **options):
        return archive.restore(location or self.site.archive, NAME, self._emptied(), key=self.site.key, **options)

    def restore(self):
        model, surviving = self.model, self.rng.random() < 0.5
        warnings = self._restore(surviving=surviving).warnings
        if any("cannot be read" in warning for warning in warnings) and self.site.has_had_disk_fault(self._fault_count):
            surviving = False
        self._expect(self.out, model.acknowledged if surviving else model.archived)

    def restore_moment(self):
        if moments := self.model.moments[-30:]:
            with contextlib.suppress(*REFUSALS):
                self.restore_at(*self.rng.choice(moments), surviving=self.rng.random() < 0.5)

    def restore_at(self, at, number, **options):
        note(f"{self.name} restores state {number} at {at}")
        self._restore(at=at, **options)
        assert self._observe(self.out)(self.model.states[number])

    def undo(self):
        """Rebuild the store as of an earlier time from its own files."""
        if moments := self.model.moments[-10:]:
            at, number = self.rng.choice(moments)
            note(f"{self.name} rebuilds state {number} at {at}")
            with contextlib.suppress(*REFUSALS):
                (result,) = rebuild(self.site.live, self._emptied(), at=at, key=self.site.key)
                matches, state, notes = self._observe(self.out), self.model.states[number], " ".join(result.notes)
                if "the columns of that time are unknown" in notes:
                    assert matches(state, has_columns=False)
                else:
                    assert matches(state) or MAYBE_TRUNCATED in notes

    def hold_anchor(self):
        site = self.site
        if site.is_shared and self.kind is LogService:
            with Log.open(site.live, shared=True, key=site.key, durability=self.model.durability,
                          archive=site.archive, archive_timeout=1, segment_size="16KiB") as log, \
                    contextlib.suppress(Collected), log.anchor(log.first_index, self.name) as anchor:
                time.sleep(3)
                assert log.first_index <= anchor.index

    def restore_kept_moments(self):
        """No time is refused from the oldest backup's end to the last archived operation, if no truncation follows."""
        with access.opened(self.site.archive, self.site.key, ()) as repository, open_catalog(repository) as catalog:
            oldest = min(max(record.started, record.last_timestamp) for record in catalog.service(NAME).records)
        model = self.model
        moments = [(at, number) for at, number in model.moments
                   if at > oldest and model.truncated <= number and model.states[number] != model.content]
        for at, number in self.rng.sample(moments, min(len(moments), 3)):
            self.restore_at(at, number, surviving=False)

    # -- after the service has archived everything, and has ended ------------------------------------------------------
    def _spoilt_copy(self, original):
        """Return a copy in which one file is lost or corrupt."""
        shutil.rmtree(spoilt := self.site.notes / "spoilt", ignore_errors=True)
        shutil.copytree(original, spoilt)
        directory = self.rng.choice(sorted({path.parent for path in spoilt.rglob("*") if path.is_file()}))
        files = sorted(path for path in directory.iterdir() if path.is_file())
        path = self.rng.choice([files[-1], self.rng.choice(files)])
        data, fault = path.read_bytes(), self.rng.choice(["lost", "cut", "changed"])
        at = self.rng.randrange(len(data.rstrip(b"\0")) or 1)
        note(f"{path.relative_to(spoilt)} is {fault}, at {at} of {len(data)} bytes")
        path.unlink()
        if fault != "lost" and data:
            path.write_bytes(data[:at] + (b"" if fault == "cut" else bytes([data[at] ^ 4]) + data[at + 1:]))
        return spoilt

    def restore_from_spoilt_copy(self):
        spoilt = self._spoilt_copy(self.site.archive)
        try:
            self._restore(spoilt, surviving=False)
        except KuduStorageError:
            assert not self.out.exists()
            with contextlib.suppress(KuduStorageError):
                assert archive.check(spoilt, NAME, key=self.site.key, scratch_dir=self.site.notes)[0].problems
        else:
            self._expect(self.out, self.model.acknowledged)

    def open_spoilt_copy(self):
        self._spoilt_copy(self.site.live).rename(self._emptied())
        with contextlib.suppress(KuduStorageError):
            self._expect(self.out, self.model.acknowledged)
