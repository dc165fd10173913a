"""The programs that have a shared directory open. Each thread repeats one task, and reports what it does."""
import asyncio
import contextlib
import functools
import itertools
import logging
import random
import threading
import time
import traceback

import pytest
from support.models.ladder import Climber
from support.models.mirror import Mirror

import kudu_storage.client as kudu
from kudu_storage import Log, Tablet
from kudu_storage.embedded.shared import log_service, tablet_service
from kudu_storage.errors import (
    Collected,
    ConditionFailed,
    LogClosed,
    OutcomeUnknown,
    RowErrors,
    RowExists,
    RowsNotWritten,
    TabletClosed,
    TransactionAborted,
    ViewOutdated,
    WaitTimeout,
)
from sim.cluster.processes import ProcessEnded
from sim.cluster.scripted.sharing.events import Events
from sim.cluster.world import now

CONSUMERS = ("billing", "mail")
WRITERS = ("first", "second")
TICK_S = 0.1
_NAME_BYTES = 24
_running = []       # In a user's process, the user.


def is_owner():
    return bool(_running) and "owned by this process" in repr(_running[0].shared)


def ask_to_close(process):
    with contextlib.suppress(ProcessEnded):
        process.call(_close)


def _close():
    while not _running:
        time.sleep(0.01)
    _running[0].is_closing.set()


def stop_writing():
    _running[0].writes = False


class User:
    """Its name is that of its process, and is never used again."""

    def __init__(self, name, path, durability, events_path, seed):
        self.name, self.path, self.durability, self.events = name, path, durability, Events(events_path)
        self.rng = random.Random(seed)
        self.shared, self.writes, self.is_closing = None, True, threading.Event()
        self._numbers = itertools.count()

    @classmethod
    def main(cls, arguments):
        logging.basicConfig(level=logging.INFO, format=f"%(levelname).1s %(module)s] {arguments[0]}: %(message)s")
        _running.append(cls(*arguments))
        _running[0].run()

    def run(self):
        """The directory is closed while the threads still use it."""
        while self.shared is None and not self.is_closing.is_set():
            with self.reporting_errors():
                self.shared = self.open(self.path, self.durability)
        if self.shared is None:
            return
        threads = [threading.Thread(target=self._repeat, args=task) for task in self.tasks()]
        for thread in threads:
            thread.start()
        self.is_closing.wait()
        with self.reporting_errors(), contextlib.suppress(RowErrors):       # of the sessions that it flushes
            self.shared.close()
        for thread in threads:
            thread.join()

    def _repeat(self, task, *arguments):
        while not self.is_closing.is_set():
            with self.reporting_errors():
                task(*arguments)
            self.rest()

    def rest(self):
        """All threads wake at about the same moments, so that their calls meet although they are few."""
        time.sleep(TICK_S * self.rng.randint(1, 2) - now() % TICK_S + self.rng.uniform(0, 0.004))

    def new_names(self, writer, count):
        names = [f"{self.name} {writer} {next(self._numbers)}" for _ in range(count)]
        self.events.add("began", f"{self.name} {writer}", names)
        return names

    @contextlib.contextmanager
    def reporting_errors(self, names=None, began_s=None):
        """names: of the write that fails if the block does."""
        began_s = began_s or now()
        try:
            yield
        except ViewOutdated as error:
            if "owner and its schema have changed" not in str(error):
                self.events.add("failed", began_s, False, f"{self.name}: {traceback.format_exc()}")
        except (Exception, pytest.fail.Exception) as error:
            if names and not isinstance(error, OutcomeUnknown):
                self.events.add("refused", names)
            cause = error.__cause__ if isinstance(error, RowsNotWritten) else error
            if isinstance(cause, WaitTimeout):
                self.events.add("timed_out", f"{self.name}: {traceback.format_exc()}")
            elif not (self.is_closing.is_set() and isinstance(cause, LogClosed | TabletClosed | OutcomeUnknown)):
                self.events.add("failed", began_s, isinstance(cause, OSError | OutcomeUnknown),
                                f"{self.name}: {traceback.format_exc()}")
            if self.shared is None:
                self.rest()


def name_in(entry):
    payload = bytes(entry.payload)
    assert not payload[_NAME_BYTES:].strip(b".")
    return payload[:_NAME_BYTES].decode().rstrip(".")


class LogUser(User):
    _acknowledged_index = 0

    @staticmethod
    def open(path, durability):
        return Log.open(path, create=True, shared=True, durability=durability, segment_size="16KiB", cache_size="16KiB",
                        queue_size="32KiB", when_full="wait", compression="none", auto_gc=True)

    def tasks(self):
        return [*((self.append, writer) for writer in WRITERS), *((self.consume, name) for name in CONSUMERS),
                (self.hold_anchor,)]

    def append(self, writer):
        if self.writes:
            self.rng.choices([self._append_pipelined, self._append_in_event_loop], [9, 1])[0](writer)

    def _new_batch(self, writer):
        names = self.new_names(writer, self.rng.choice([1, 1, 1, 3]))
        sizes = self.rng.choices([_NAME_BYTES, 700, 20_000], [60, 39, 1], k=len(names))
        return names, [name.encode().ljust(size, b".") for name, size in zip(names, sizes, strict=True)]

    def _append_pipelined(self, writer):
        log, began_s, in_flight = self.shared, now(), []
        for _ in range(self.rng.choice([1, 1, 2, 5])):
            names, payloads = self._new_batch(writer)
            with self.reporting_errors(names):
                in_flight.append((names, log.append_many(payloads) if payloads[1:] else log.append(payloads[0])))
            if self.rng.random() < 0.3:
                time.sleep(self.rng.uniform(0, 0.002))
        for names, token in in_flight:
            with self.reporting_errors(names, began_s):
                self._report(names, token.wait())

    def _append_in_event_loop(self, writer):
        names, payloads = self._new_batch(writer)
        with self.reporting_errors(names):
            self._report(names, asyncio.run(self.shared.aappend_many(payloads)))

    def _report(self, names, token):
        self.events.add("acknowledged", names, list(range(token.first.index, token.last.index + 1)))
        self._acknowledged_index = token.last.index

    def consume(self, name):
        """Take a turn if it comes soon, and mostly leave some entries uncommitted."""
        reader = f"{self.name} {next(self._numbers)}"
        with self.shared.consumer(name, timeout=0.15) as consumer:
            try:
                for entry in itertools.islice(consumer, self.rng.randint(20, 150)):
                    self.events.add("consumed", name, reader, entry.index, name_in(entry))
                    if self.rng.random() < 0.1 or not self.writes:
                        self.events.add("committing", name, entry.index)
                        consumer.commit()
                        self.events.add("committed", name, entry.index)
            finally:
                self.events.add("leaving", reader)

    def hold_anchor(self):
        """Log GC must keep the anchored entry."""
        log = self.shared
        self.events.add("asking", self.name)
        self.events.add("saw_last", self.name, log.last.index)
        if not (index := self._acknowledged_index):
            log.gc()
            return
        try:
            anchor = log.anchor(index, self.name)
        except Collected:
            return
        with anchor:
            for _ in range(self.rng.choice([1, 3, 6])):
                self.rest()
                log.gc()
                self.events.add("read", index, name_in(log.get(index)))


class TabletUser(User):
    """A write that is applied twice fails with RowExists. Some repeat one row, and only that one must be rejected."""

    _acknowledged_name = _acknowledged_value = _counted = _climber = None

    @staticmethod
    def open(path, durability):
        builder = kudu.schema_builder()
        builder.add_column("name").type(kudu.string).nullable(False).primary_key()
        builder.add_column("level", kudu.int64)
        builder.add_column("filler", kudu.string)
        builder.add_column("count", kudu.int64)
        return Tablet.open(path, create=builder.build(), shared=True, durability=durability, evolve=True)

    def tasks(self):
        tablet_service._PART_BYTES = log_service._PART_BYTES = self.rng.choice([1, 1 << 20])
        others = self.rng.sample([self.scan_slowly, self.follow_changes, self.read_log, self.add_column], 2)
        return [*((self.insert, writer) for writer in WRITERS),
                *((task,) for task in (self.scan, self.overwrite, self.hold, self.count, self.climb, *others))]

    def insert(self, writer):
        if not self.writes:
            return
        session = self.shared.new_session()
        names = self.new_names(writer, self.rng.choice([1, 1, 3]))
        repeated = [self._acknowledged_name] if self._acknowledged_name and self.rng.random() < 0.3 else []
        try:
            for name in names + repeated:
                session.apply(self.shared.new_insert({"name": name, "filler": "." * self.rng.choice([0, 700])}))
            with contextlib.suppress(RowErrors):
                session.flush()
            assert len(session.get_pending_errors()[0]) == len(repeated)
            self._acknowledged_name = names[0]
            self.events.add("acknowledged", names, None)
        finally:
            if session.discard() == len(names + repeated):      # It has kept those that are certainly not in the log.
                self.events.add("refused", names)

    def overwrite(self):
        """Give up some writes of a row, and wait for another. No earlier one may replace that."""
        tablet, key = self.shared, f"{self.name} overwritten"
        if (value := self._acknowledged_value) is not None:
            assert int(tablet.get(key)["filler"]) >= value, "a write that was given up has replaced a later one"
        for timeout in [*self.rng.choices([0, 0.001, 0.02], k=self.rng.randint(0, 3)), None] * self.writes:
            session, value = tablet.new_session(), next(self._numbers)
            try:
                session.apply(tablet.new_upsert({"name": key, "filler": str(value)}))
                with contextlib.suppress(WaitTimeout):
                    session.flush(timeout)
                    self._acknowledged_value = value
            finally:
                session.end()

    def hold(self):
        """Make other writers wait. A transaction that was given up must not."""
        if self.writes and self.rng.random() < 0.3:
            with contextlib.suppress(WaitTimeout, TransactionAborted), \
                    self.shared.transaction(timeout=self.rng.choice([0, 0.02, 1])):
                time.sleep(self.rng.choice([0.002, 0.05]))

    def scan(self):
        if self.rng.random() < 0.2:
            self.shared.flush()
        elif self.rng.random() < 0.3:
            self.events.add("asking", self.name)
            self.events.add("scanned", self.name, names_in(self.shared))

    def count(self):
        """Raise a row of its own in every conditional way. After an error, it begins with another row."""
        if not self.writes:
            return
        tablet, counted, self._counted = self.shared, self._counted, None
        key, count = counted or (f"{self.name} count {next(self._numbers)}", 0)
        row = {"name": key, "count": count + 1}
        match self.rng.randrange(5) if counted else None:
            case None:
                tablet.insert(row)
            case 0:
                assert tablet.increment(key, {"count": 1})["count"] == count + 1
            case 1:
                tablet.update(row, expect={"count": count})
            case 2:
                with pytest.raises(ConditionFailed) as raised:
                    tablet.update(row, expect={"count": -1})
                assert raised.value.current == {"count": count}
                row["count"] = count
            case 3:
                with pytest.raises(RowExists), tablet.atomic_batch() as batch:
                    batch.update(row)
                    batch.insert(row)
                row["count"] = count
            case 4:
                try:
                    with tablet.transaction() as transaction:
                        transaction.increment(key, {"count": 1})
                        assert transaction.get(key)["count"] == count + 1
                except TransactionAborted:
                    row["count"] = count
        assert tablet.get(key)["count"] == row["count"], "a conditional write is lost or applied twice"
        self._counted = key, row["count"]

    def climb(self):
        """Run statements on rows that all processes share."""
        if self.writes:
            report = functools.partial(self.events.add, "climbing")
            self._climber = self._climber or Climber(self.shared, self.rng, report)
            self._climber.step()

    def scan_slowly(self):
        """A scan keeps its snapshot, its order and its limit across takeovers."""
        limit, descending = self.rng.randint(5, 30), self.rng.random() < 0.5
        scanner = self.shared.scan(columns=["name"]).set_batch_rows(4).ordered(descending=descending).set_limit(limit)
        before, found = names_in(self.shared), []
        for name, in scanner:
            if not found:
                after = names_in(self.shared)
            found.append(name)
            time.sleep(0.02)
        assert found == sorted({*before, *found}, reverse=descending)[:limit], "a scan skips or repeats rows"
        assert not found or set(found) <= set(after), "a scan leaves its snapshot"

    def follow_changes(self):
        mirror = Mirror()
        for _ in range(3):
            before = names_in(self.shared)
            with self.shared.changes(mirror.checkpoint, follow=False) as stream:
                for event in stream:
                    mirror.apply(event)
                    self.rest()
            assert set(before) <= {row[0] for row in mirror.rows()}, "a change stream misses rows"

    def read_log(self):
        """An anchor and a reader of the tablet's log outlast takeovers."""
        log = self.shared.log
        last = log.durable.index
        if (first := max(log.first_index, last - 3)) <= last:
            try:
                anchor = log.anchor(first, self.name)
            except Collected:
                return
            with anchor:
                for index, entry in zip(range(first, last + 1), log.read(first), strict=False):
                    assert entry.index == index, "a reader of the log skips or repeats entries"
                    self.rest()

    def add_column(self):
        if self.writes and self.rng.random() < 0.1:
            name, alterer = f"{self.name}_{next(self._numbers)}", self.shared.new_table_alterer()
            alterer.add_column(name, kudu.int64)
            with contextlib.suppress(OutcomeUnknown):       # The owner has died meanwhile.
                self.shared.alter(alterer)
                assert name in self.shared.schema.names or self.is_closing.is_set()


def names_in(tablet):
    return [name for name, in tablet.scanner().set_projected_column_names(["name"]).read_all_tuples()]
