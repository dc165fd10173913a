"""A process that opens a store with drawn options, calls its methods at random, and checks each result."""
import abc
import contextlib
import errno
import logging
import random
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

from kudu_storage import Log, RetentionPolicy
from kudu_storage.errors import Collected, CorruptionError, DiskError, KuduStorageError, NoSpace
from kudu_storage.wal.manifest import read_log_manifest
from sim.cluster.scripted.embedding.model import Model, Site
from sim.cluster.world import note

NEEDS_RESTORE = 3       # an exit status
STALLING_EVENTS = ("open", "os.listdir", "os.scandir", "os.remove", "os.rename")


def stall_at_files(site: Site, rng: random.Random, chance: float, seconds: float) -> None:
    """Let others work between any two files that this process looks at. The kernel's steps cover only changes."""
    def stall(event: str, arguments: tuple) -> None:
        if event in STALLING_EVENTS and str(arguments[0]).startswith(shared) and rng.random() < chance:
            time.sleep(rng.uniform(0, seconds))

    shared = str(site.live), str(site.archive)
    sys.addaudithook(stall)


class Service(abc.ABC):
    EMPTY: ClassVar[Any]
    WEIGHTS: ClassVar[dict[str, float]] = {"sync": 2, "collect": 6, "flush_archive": 2, "hold_anchor": 2, "rest": 1,
                                           "remember_moment": 4}
    store: Any

    def __init__(self, site: Site, rng: random.Random) -> None:
        self.site, self.rng, self.model = site, rng, Model.load(site)
        self.anchors: list[Any] = []

    @classmethod
    def main(cls, arguments: list) -> None:
        site, seed = arguments
        logging.basicConfig(level=logging.WARNING, format="%(levelname).1s %(module)s] %(message)s")
        stall_at_files(site, random.Random(seed), 0.01, 0.05)
        service = cls(site, random.Random(seed))
        while True:
            fault_count, is_last = site.disk_fault_count(), site.is_ending
            try:
                service.serve(fault_count)
            except KuduStorageError as error:
                if isinstance(error, CorruptionError) or not site.has_had_disk_fault(fault_count):
                    raise
                note(f"the service starts again after {error!r}")
                time.sleep(0.1)
            else:
                if is_last:
                    return

    @abc.abstractmethod
    def open(self, **options: Any) -> Any: ...

    @staticmethod
    @abc.abstractmethod
    def open_copy(path: Path, **options: Any) -> Any: ...

    @staticmethod
    @abc.abstractmethod
    def observe(store: Any) -> Callable[[Any], bool]:
        """Read a store, and return a function that compares it with a state."""

    @staticmethod
    @abc.abstractmethod
    def check_copy(store: Any, site: Site) -> None:
        """Check what a backup or a restored store must have besides its content."""

    @abc.abstractmethod
    def now(self) -> int: ...

    @property
    def log(self) -> Log:
        return getattr(self.store, "log", self.store)

    def serve(self, fault_count: int) -> None:
        rng, model = self.rng, self.model
        weights = [weight * rng.choice([0.1, 1, 1, 3]) for weight in self.WEIGHTS.values()]
        with self._open_with_drawn_options() as self.store:
            self.anchors, model.may_have_hole = [], False
            self.settle()
            if not self.site.is_shared:     # Otherwise a job may have kept it open.
                model.durable = model.acknowledged
            for name in rng.choices(list(self.WEIGHTS), weights, k=rng.choice([2, 30, 150])):
                model.action_count += 1
                self.save()
                if self.site.is_ending:
                    self.flush_archive()
                    break
                note(f"{name} in state {model.acknowledged}")
                try:
                    getattr(self, name)()
                except (NoSpace, DiskError) as error:
                    is_full = isinstance(error, NoSpace) or error.errno == errno.ENOSPC
                    if not (is_full and self.site.has_had_disk_fault(fault_count)) or rng.random() < 0.1:
                        raise
                    self.settle()
                self.check()
                time.sleep(rng.choice([0, 0, 0.01, 0.1]))
        model.durable = model.acknowledged
        self.save()

    def _open_with_drawn_options(self) -> Any:
        choice, model, site = self.rng.choice, self.model, self.site
        durability = model.durability if site.is_shared else choice(["fsync", "fsync", "os", "interval:200ms"])
        self.retention = RetentionPolicy(**choice([{}, {}, {"seconds_min": 2}, {"segments_min": 3}]))
        options = {"durability": durability, "segment_size": choice(["16KiB", "16KiB", "64KiB"]),
                   "compression": choice(["none", "lz4", "snappy", "zlib"]), "cache_size": choice(["4KiB", "1MiB"]),
                   "archive_timeout": 1 if site.is_shared else choice([None, 1, 60]), "scrub": choice([None, None, 1]),
                   "retention": self.retention}
        note(f"the service opens with {options}")
        if durability != "fsync":
            model.durability = durability
            self.save()
        try:
            store = self.open(archive=site.archive, key=site.key, shared=site.is_shared, **options)
        except CorruptionError as error:
            if model.may_have_hole and self._is_hole(error):
                note(f"the power cut has left a hole: {error}")
                sys.exit(NEEDS_RESTORE)
            raise
        model.durability = durability
        return store

    def _is_hole(self, error: CorruptionError) -> bool:
        """Return whether the error is in the part of the log that was not synced."""
        manifest = read_log_manifest(next(self.site.live.glob("wals/*"), self.site.live))
        return manifest is None or (error.segment or 0, error.offset or 0) >= manifest.synced[:2]

    def save(self) -> None:
        self.model.save(self.site)

    def settle(self) -> None:
        self.model.settle(self.observe(self.store))

    def check(self) -> None:
        assert all(self.log.first_index <= anchor.index for anchor in self.anchors)
        if self.rng.random() < 0.1 and (scrub := self.store.stats().get("scrub")):
            assert not scrub["problems"] or self.site.disk_fault_count()

    @contextlib.contextmanager
    def changing(self, *states: Any, is_durable: bool = False) -> Iterator[None]:
        """The block leads to the last of these states. If it fails, it may have reached any of them."""
        model, last_index, before = self.model, self.log.last.index, self.model.acknowledged
        model.states.add(*states)
        self.save()
        yield
        model.acknowledged = len(model.states) - 1
        if self.log.last.index != last_index and (is_durable or model.durability == "fsync"):
            model.durable = model.acknowledged
        self.save()
        if self.log.last.index > last_index and self.rng.random() < 0.3:
            with contextlib.suppress(Collected):        # An operation's own time excludes it.
                model.moments.append((self.log.get(last_index + 1).timestamp, before))

    # -- the actions of both kinds -------------------------------------------------------------------------------------
    def sync(self) -> None:
        self.log.sync()
        self.model.durable = self.model.acknowledged

    def collect(self) -> None:
        before = self.log.segments()
        self.log.gc()
        after, now_us = self.log.segments(), time.time_ns() // 1000
        for removed in (one for one in before if after and one.sequence < after[0].sequence):
            assert len(after) >= self.retention.segments_min
            assert now_us - (removed.closed_at_micros or 0) >= (self.retention.seconds_min or 0) * 1e6

    def flush_archive(self) -> None:
        self.log.flush_archive(timeout=120)
        self.model.archived = self.model.durable = self.model.acknowledged

    def hold_anchor(self) -> None:
        if self.anchors:
            self.anchors.pop().release()
        else:
            with contextlib.suppress(Collected):
                self.anchors.append(self.log.anchor(self.any_index(), "service"))

    def rest(self) -> None:
        time.sleep(1.5)
        if self.model.durability.startswith("interval"):
            self.log.flush()        # This raises if a sync has failed.
            self.model.durable = self.model.acknowledged

    def remember_moment(self) -> None:
        self.model.moments.append((self.now(), self.model.acknowledged))

    def any_index(self) -> int:
        """Return a retained index or the next one, often at either end or beside the start of a segment."""
        first, end = self.log.first_index, self.log.last.index + 1
        starts = [segment.first_index or first for segment in self.log.segments()] or [first]
        near_start = self.rng.choice(starts) + self.rng.randint(-1, 1)
        return min(max(self.rng.choice([first, end, end - 2, near_start, self.rng.randint(first, end)]), first), end)
