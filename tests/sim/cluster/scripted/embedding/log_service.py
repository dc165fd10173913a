"""A service with a log. A state is the tuple of all its entries' seeds, also of those that log GC has removed."""
import asyncio
import contextlib
import functools
import itertools
import random
import time
from typing import ClassVar

import pytest

from kudu_storage import Log
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import Collected, NotYetWritten
from sim.cluster.scripted.embedding.model import Model
from sim.cluster.scripted.embedding.service import Service

CONSUMERS = "billing", "mail"


@functools.cache
def payload_of(seed):
    rng = random.Random(seed)
    return rng.randbytes(rng.choices([8, 700, 3000, 20_000], [20, 20, 20, 1])[0]) + bytes(rng.choice([0, 200]))


class LogService(Service):
    EMPTY = ()
    WEIGHTS: ClassVar = {**Service.WEIGHTS, "append": 30, "truncate": 3, "read": 8, "read_on": 4, "consume": 8,
                         "reset_consumer": 1, "drop_consumer": 1}
    open_copy = staticmethod(Log.open)

    def open(self, **options):
        self._reader, self._awaits = None, self.rng.random() < 0.4
        return Log.open(self.site.live, create=True, auto_gc=self.rng.random() < 0.3, when_full="wait",
                        zero_ahead=self.rng.random() < 0.5, **options)

    @staticmethod
    def observe(log):
        while True:
            with contextlib.suppress(Collected, NotYetWritten):     # Recovery rewrites an encrypted segment too.
                first, last = log.first_index, log.last.index
                payloads = list(log.payloads(first))
                return lambda state: len(state) == last and list(map(payload_of, state[first - 1:])) == payloads
            log.refresh()

    @staticmethod
    def check_copy(log, site):
        """No consumer skips an entry."""
        passed = Model.load(site).passed
        for name, (position, _) in log.consumers().items():
            if position > log.first_index:
                assert bytes(log.get(position - 1)) in map(payload_of, passed[name]), name

    def now(self):
        time.sleep(0.001)
        at = from_micros(time.time_ns() // 1000)
        time.sleep(0.001)
        return at

    def settle(self):
        super().settle()
        self._reader, found, end = None, self._positions(), len(self.model.content) + 1
        for name in CONSUMERS:
            if possible := self.model.positions.get(name):
                assert found[name] in {position and min(position, end) for position in possible}, name
            self.model.positions[name] = {found[name]} | (possible or set())
        self._known_positions = found

    def _positions(self):
        return dict.fromkeys(CONSUMERS) | {name: lag.position for name, lag in self.log.consumers().items()}

    def check(self):
        super().check()
        assert self.log.last.index == len(self.model.content)
        assert self._positions() == self._known_positions
        assert all(self.log.first_index <= position for position in self._known_positions.values() if position)

    @contextlib.contextmanager
    def _moving(self, name, *positions):
        """The block durably leads to the last of these positions."""
        self.model.positions[name].update(positions)
        self.model.passed.setdefault(name, set()).update(self.model.content[:(positions[-1] or 1) - 1])
        self.save()
        yield
        self.model.positions[name], self._known_positions[name] = {positions[-1]}, positions[-1]

    def _expect(self, entries, first, count):
        expected = list(enumerate(map(payload_of, self.model.content[first - 1:first - 1 + count]), first))
        assert [(entry.index, bytes(entry.payload)) for entry in entries] == expected

    def append(self):
        """A full disk fails only the entries that are queued, so any of the batches may be missing."""
        rng, content = self.rng, self.model.content
        batches = [tuple(rng.getrandbits(30) for _ in range(rng.choice([1, 1, 4]))) for _ in range(rng.randint(1, 2))]
        with self.changing(*(content + batch for batch in batches), sum(batches, content)):
            tokens = [self.log.append(payload_of(*batch)) if len(batch) == 1
                      else self.log.append_many(map(payload_of, batch)) for batch in batches]
            self.log.flush()
            assert tokens[-1].wait().last.index == len(self.model.content)

    def truncate(self):
        model, kept = self.model, self.any_index()
        if kept >= len(model.content):
            return
        self.anchors = [anchor for anchor in self.anchors if anchor.index <= kept or not anchor.release()]
        with contextlib.suppress(Collected), self.log.anchor(kept, "truncation"), contextlib.ExitStack() as moves:
            for name, position in self._known_positions.items():
                if position and position > kept + 1:
                    moves.enter_context(self._moving(name, kept + 1))
            shorter = [model.content[:count] for count in range(len(model.content) - 1, kept - 1, -1)]
            model.truncated = len(model.states) + len(shorter) - 1
            with self.changing(*shorter, is_durable=True):
                self.log.truncate_after(kept)
            if self._reader and self._reader[1] > kept + 1:
                with pytest.raises(NotYetWritten):
                    self._take(self._reader[0], 1)
                self._reader = None

    def read(self):
        log, first, end = self.log, self.any_index(), len(self.model.content) + 1
        try:
            entries = list(log.read(first, limit := self.rng.choice([None, 1, 5000])))
            self._expect(entries, first, end if limit is None else max(len(entries), 1))
            self._expect(map(log.get, range(first, min(first + 3, end))), first, 3)
        except Collected:
            assert first < log.first_index
        with pytest.raises(NotYetWritten):
            log.get(end)
        if log.first_index > 1:
            with pytest.raises(Collected):
                log.get(log.first_index - 1)

    def _take(self, reader, count):
        async def take():
            return [entry for _ in range(count) if (entry := await anext(reader, None)) is not None]

        return self._loop.run_until_complete(take()) if self._awaits else list(itertools.islice(reader, count))

    @functools.cached_property
    def _loop(self):
        return asyncio.new_event_loop()

    def read_on(self):
        """One iterator lasts through other actions."""
        reader, first = self._reader or (None, self.any_index())
        self._reader = None
        try:
            reader, count = reader or self.log.tail(first, timeout=0), self.rng.randint(1, 9)
            self._expect(entries := self._take(reader, count), first, count)
            if len(entries) == count:
                self._reader = reader, first + count
        except Collected:
            assert first < self.log.first_index

    def consume(self):
        name, start, count = self.rng.choice(CONSUMERS), self.any_index(), self.rng.choice([1, 5, 1000])
        if (first := self._known_positions[name]) is None:
            # A consumer whose creation is interrupted begins at the first entry.
            with contextlib.suppress(Collected), self._moving(name, *range(1, len(self.model.content) + 2), start):
                self.log.consumer(name, from_index=start).close()
            return
        with self.log.consumer(name, from_index=start, timeout=0) as consumer:
            self._expect(entries := self._take(consumer, count), first, count)
            if entries and self.rng.random() < 0.8:
                entry = self.rng.choice([entries[-1], self.rng.choice(entries)])
                with self._moving(name, entry.index + 1):
                    consumer.commit(entry)

    def reset_consumer(self):
        if self._known_positions[name := self.rng.choice(CONSUMERS)]:
            with contextlib.suppress(Collected), self._moving(name, index := self.any_index()):
                self.log.reset_consumer(name, index)

    def drop_consumer(self):
        if self._known_positions[name := self.rng.choice(CONSUMERS)]:
            with self._moving(name, None):
                self.log.drop_consumer(name)
