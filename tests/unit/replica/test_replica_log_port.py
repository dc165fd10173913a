"""The log port on a real log whose writes wait for the test: what is read, reported and thrown away when."""
import asyncio
import errno
import itertools
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, cast

import pytest
from support.tablet.fake_ports import Bench

from consensus.member._native import SLOW_DISK_S, SLOW_WRITE_S, LogMarks, Proposed
from consensus.member.log_port import Events, ReplicaLog
from consensus.member.ports import Slice
from consensus.raft import Config, Kind, Run, voters
from consensus.raft.messages import UpdateRequest
from consensus.transport import LogBatches
from consensus.transport.configs import config_record, record_config
from consensus.transport.names import Names
from kudu_storage import Log
from kudu_storage._native import wal as native_wal
from kudu_storage._native.base import compress
from kudu_storage._native.testing import RecordingDisk
from kudu_storage._native.wal import look, operations
from kudu_storage.common.opid import OpId
from kudu_storage.errors import InternalError

NAMES = Names("ab")


DEADLINE_S = 60


class TimedLoop:
    """The running loop, with a clock that goes on by `step_s` whenever it is read."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.now_s = 100.0
        self.step_s = 0.0

    def time(self) -> float:
        self.now_s += self.step_s
        return self.now_s

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)


class Port:
    def __init__(self, path: Path, by_hand: bool = True, **options: Any) -> None:
        self.disk = RecordingDisk()
        self.log = Log.open(path, create=True, disk=self.disk, **options)
        if by_hand:
            self.log.writer.write_by_hand()
        self.loop = TimedLoop()
        self.notified: list[Any] = []
        events = Events(lambda batch: self.notified.append(batch),
                        lambda: self.notified.append(f"cut {self.port.cut_dropped()}"),
                        lambda error: self.notified.append(type(error).__name__))
        self.port = ReplicaLog(self.log, cast(asyncio.AbstractEventLoop, self.loop), LogMarks(), self._encode,
                            lambda record, index: record_config(record, index, NAMES))
        self.port.events = events
        self.batch = 0

    @staticmethod
    def _encode(config: Config) -> bytes:
        return config_record("t", voters("a"), config, NAMES)

    def append(self, *runs: Run, payload: Any = None) -> None:
        self.batch += 1
        assert self.port.append(self.batch, runs, payload, 77) is None

    def propose(self, term: int, first: int, *payloads: bytes) -> None:
        self.append(Run(term, first, first + len(payloads) - 1), payload=Proposed(list(payloads), 99))

    async def write(self) -> None:
        """The disk is at work, and the loop is told."""
        self.log.writer.pump()
        await asyncio.sleep(0.01)

    async def until_notified(self) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while not self.notified or self.notified[-1] != self.batch:
            assert time.monotonic() < deadline, self.notified
            await asyncio.sleep(0)

    async def is_written_here(self, size_bytes: int = 10) -> bool:
        """Whether an operation was written when the driver's turn ended. If not, it is soon."""
        self.batch += 1
        first = self.log.writer.next_index
        assert self.port.append(self.batch, [Run(1, first, first)], Proposed([bytes(size_bytes)], 99), 77) is None
        self.port.write_short()
        here = self.notified[-1:] == [self.batch]
        await self.until_notified()
        return here

    async def until_written_here(self) -> None:
        """The log's threads let go of it when nothing comes for a moment."""
        deadline = time.monotonic() + DEADLINE_S
        while not await self.is_written_here():
            assert time.monotonic() < deadline
            await asyncio.sleep(0.002)

    def read(self, first: int, last: int, room: int = 1 << 20) -> list[tuple[int, int, int]] | None:
        found = self.port.read(first, last, room)
        return None if found is None else [(r.term, r.first, r.last) for r in found.runs]


@pytest.fixture
def ported(tmp_path: Path) -> Iterator[Callable[[Callable[[Port], Awaitable[None]]], None]]:
    count = itertools.count()

    def run(test: Callable[[Port], Awaitable[None]], **options: Any) -> None:
        async def main() -> None:
            port = Port(tmp_path / f"log{next(count)}", **options)
            try:
                await test(port)
            finally:
                port.port.close()
                port.log.close()
        asyncio.run(main())
    yield run


def test_a_batch_that_fits_only_into_an_empty_queue_waits_for_queued_commits(ported: Any) -> None:
    async def test(port: Port) -> None:
        port.propose(1, 1, b"small")
        await port.write()
        port.port.append_commits(port.port.applicable(1, 1).runs)
        room = port.port.append(2, [Run(1, 2, 2)], Proposed([bytes(2000)], 99), 77)
        await port.write()
        await room
        port.propose(1, 2, bytes(2000))
    ported(test, queue_size="1KiB")


def test_one_report_covers_everything_that_one_sync_made_durable(ported: Any) -> None:
    async def test(p: Port) -> None:
        p.append(Run(1, 1, 1, Kind.NO_OP))
        p.propose(1, 2, b"x", b"y")
        p.propose(1, 4, b"z")
        await asyncio.sleep(0)
        assert p.notified == []
        await p.write()
        assert p.notified == [3]
    ported(test)


def test_operations_can_be_sent_before_they_are_written(ported: Any) -> None:
    async def test(p: Port) -> None:
        p.append(Run(1, 1, 1, Kind.NO_OP))
        p.propose(1, 2, b"x", b"y")
        assert p.read(1, 3) == [(1, 1, 1), (1, 2, 3)]
        assert p.read(3, 3) == [(1, 3, 3)]
    ported(test)


def test_a_request_has_at_least_one_operation_and_no_more_than_fit(ported: Any) -> None:
    async def test(p: Port) -> None:
        p.propose(1, 1, *[b"x" * 100] * 5)
        p.propose(1, 6, *[b"x" * 100] * 5)
        assert p.read(1, 10, 1) == [(1, 1, 1)]
        size = p.port.read(1, 1, 1).size_bytes  # type: ignore[union-attr]
        assert p.read(1, 10, 2 * size) == [(1, 1, 2)]
        assert p.read(1, 10, 6 * size) == [(1, 1, 6)]
        assert p.read(4, 10) == [(1, 4, 10)]
    ported(test)


def test_a_truncation_is_reported_and_the_replacement_is_read(ported: Any) -> None:
    async def test(p: Port) -> None:
        p.propose(1, 1, b"a", b"b", b"c")
        await p.write()
        p.batch += 1
        p.port.truncate(p.batch, 1)
        await asyncio.sleep(0.01)
        assert p.notified == [1, 2]
        p.append(Run(3, 2, 2, Kind.NO_OP))
        p.propose(3, 3, b"d")
        assert p.read(2, 3) == [(3, 2, 2), (3, 3, 3)]
        assert [(r.term, r.first, r.last) for r in (await p.port.fetch(1, 3)).runs] == [(1, 1, 1)]
        await p.write()
        assert p.notified == [1, 2, 4]
        assert [(e.term, e.index) for e in p.log.read()] == [(1, 1), (3, 2), (3, 3)]
    ported(test)


def test_a_fetch_stops_before_a_pending_replacement(ported: Any) -> None:
    """The disk still has what the leader's log has no more."""
    async def test(p: Port) -> None:
        for first in range(1, 400, 10):
            p.propose(1, first, *[b"x" * 1000] * 10)
            await p.write()
        assert p.port.read(5, 400) is None, "the cache was to be too small for that"
        p.batch += 1
        p.port.truncate(p.batch, 100)
        p.append(Run(2, 101, 101, Kind.NO_OP))
        found = await p.port.fetch(90, 101, 1 << 20)
        assert [(r.term, r.first, r.last) for r in found.runs] == [(1, 90, 100)]
        assert p.read(101, 101) == [(2, 101, 101)]
    ported(test, cache_size="16KiB")


def test_a_fetch_stops_at_the_last_written_operation(ported: Any) -> None:
    async def test(p: Port) -> None:
        for first in range(1, 400, 10):
            p.propose(1, first, *[b"x" * 1000] * 10)
            await p.write()
        p.propose(1, 401, b"y")
        found = await p.port.fetch(391, 401, 1 << 20)
        assert [(r.term, r.first, r.last) for r in found.runs] == [(1, 391, 400)]
        found = await p.port.fetch(5, 401, 20_000)
        assert found.runs[0].first == 5 and found.size_bytes <= 20_000 and len(found.runs) == 1
    ported(test, cache_size="16KiB")


def test_operations_replaced_in_the_middle_of_a_batch_are_not_fetched(ported: Any) -> None:
    """Across segments and within one: the batch on disk still has it."""
    async def test(p: Port) -> None:
        for first in range(1, 100, 20):
            p.propose(1, first, *[b"%d" % i * 1000 for i in range(20)])
            await p.write()
        for term, first in ((2, 93), (3, 94), (4, 94)):
            p.batch += 1
            p.port.truncate(p.batch, first - 1)
            p.append(Run(term, first, first, Kind.NO_OP))
            await p.write()
        found = await p.port.fetch(1, 94, 1 << 20)
        assert [(r.term, r.first, r.last) for r in found.runs] == [(1, 1, 92), (2, 93, 93), (4, 94, 94)]
        pieces = await p.port.fetch_applicable(80, 94)
        assert [(o.term, o.index) for piece in pieces for o in piece.operations] == [
            *((1, i) for i in range(80, 93)), (2, 93), (4, 94)]
    for size in ("16KiB", "8MiB"):
        ported(test, cache_size="1KiB", segment_size=size, compression="none")


class Entries:
    """A raft.messages.LogEnd that gives what it is to append."""

    def append_entries(self, first: int, entries: bytes) -> bytes:
        return entries


def entries_of(found: Slice) -> bytes:
    return found.payload.write_to(cast(Any, Entries()), found.runs)


@pytest.mark.slow
def test_a_fetch_has_no_holes_wherever_it_must_stop(ported: Any) -> None:
    async def test(p: Port) -> None:
        first, sizes = 1, []
        for count in (1, 3, 2, 7, 1, 1, 5, 4):
            p.propose(1, first, *[b"x" * (31 * (first + i) % 400) for i in range(count)])
            first += count
            await p.write()
        body = b"".join(map(bytes, p.log.read_batches(1, 24, 1 << 30)))
        sizes = [look(body, i, i, 0)[2][0][4] for i in range(1, 25)]
        for start in range(1, 25):
            for room in range(0, 1500, 23):
                found = await p.port.fetch(start, 24, room)
                (run,) = found.runs
                assert run.first == start and found.size_bytes == sum(sizes[start - 1:run.last])
                assert run.last == 24 or run.last == start or found.size_bytes <= room
                # At least one, and all that fits at the end of a batch.
                assert found.size_bytes <= room or run.last == start
                assert [op.index for op in operations(entries_of(found), 1, 99)] == [
                    *range(start, run.last + 1)]
    ported(test, cache_size="1KiB")


def test_a_full_disk_is_reported_as_one_truncation_at_the_first_lost_index(ported: Any) -> None:
    async def test(p: Port) -> None:
        p.propose(1, 1, b"a", b"b")
        await p.write()
        p.disk.fail("write", 1, errno.ENOSPC)
        p.propose(1, 3, b"lost")
        p.propose(1, 4, b"lost")
        p.log.writer.pump()
        p.propose(1, 5, b"appended before the loop knew")
        await asyncio.sleep(0.01)
        assert p.notified == [1, "cut 2"]
        p.append(Run(2, 3, 3, Kind.NO_OP))
        await p.write()
        assert p.notified == [1, "cut 2", p.batch] \
            and [(e.term, e.index) for e in p.log.read()] == [(1, 1), (1, 2), (2, 3)]
    ported(test)


def test_nothing_is_appended_after_a_replacement_that_a_full_disk_has_dropped(ported: Any) -> None:
    async def test(p: Port) -> None:
        p.propose(1, 1, b"a", b"b", b"c")
        await p.write()
        p.disk.fail("write", 1, errno.ENOSPC)
        p.append(Run(2, 2, 2, Kind.NO_OP))
        p.log.writer.pump()
        p.append(Run(2, 3, 3, Kind.NO_OP))      # After a crash, it would vouch for operation 1.2.
        await p.write()
        assert p.notified == [1, "cut 1"]
        assert [(e.term, e.index) for e in p.log.read()] == [(1, 1), (1, 2), (1, 3)]
    ported(test)


@pytest.mark.parametrize("waits_for", ["the queue", "its term"])
def test_a_driver_that_waits_appends_nothing_behind_dropped_operations(ported: Any, waits_for: str) -> None:
    async def test(p: Port) -> None:
        def update(term: int, preceding: OpId, size_bytes: int = 1) -> None:
            index = preceding.index + 1
            source.truncate_after(preceding.index)
            source.term = term
            source.append(bytes(size_bytes)).wait()
            bench.driver.feed(UpdateRequest("b", term, preceding, 0, (Run(term, index, index),),
                                            payload=LogBatches(source.read_batches(index, index, 1 << 20))))

        bench = Bench(log=p.port)
        p.port.events = Events(bench.driver.durable, bench.driver.dropped, bench.driver.fail)
        with Log.open(Path(p.log.path).parent / "source", create=True) as source:
            update(1, OpId(0, 0))
            update(1, OpId(1, 1))
            await p.write()
            update(2, OpId(1, 1))
            await bench.wrote()
            update(3 if waits_for == "its term" else 2, OpId(2, 2), 2000)
            p.disk.fail("write", 1, errno.ENOSPC)
            await p.write()
            if waits_for == "its term":
                await bench.wrote()
            await p.write()
            assert [(e.term, e.index) for e in p.log.read()] == [(1, 1), (1, 2)]
            assert bench.driver.failure is None and bench.raft.state.terms.last_index == 1
            update(source.term, OpId(1, 1))
            await p.write()
            assert [(e.term, e.index) for e in p.log.read()] == [(1, 1), (source.term, 2)]
    ported(test, queue_size="1KiB")


@pytest.mark.parametrize("kind", [Kind.DATA, Kind.NO_OP])
def test_an_append_fails_with_those_that_are_dropped_while_it_is_encoded(
        ported: Any, monkeypatch: pytest.MonkeyPatch, kind: Kind) -> None:
    async def test(p: Port) -> None:
        def write_and_compress(*arguments: Any) -> bytes:
            monkeypatch.undo()
            p.log.writer.pump()
            return compress(*arguments)

        p.propose(1, 1, b"a")
        await p.write()
        p.disk.fail("write", 1, errno.ENOSPC)
        p.propose(1, 2, b"lost")
        monkeypatch.setattr(native_wal, "compress", write_and_compress)
        p.append(Run(1, 3, 3, kind), payload=Proposed([b"c"], 99) if kind is Kind.DATA else None)
        await p.write()
        assert p.notified == [1, "cut 1"] and [e.index for e in p.log.read()] == [1]
    ported(test, compression="zlib")


def test_an_older_term_may_follow_operations_rolled_back_by_a_full_disk(ported: Any) -> None:
    """Of a leader of term 5 nothing stayed; the next leader's log goes on with an operation of term 4."""
    async def test(p: Port) -> None:
        p.propose(3, 1, b"a")
        await p.write()
        p.disk.fail("write", 1, errno.ENOSPC)
        p.propose(5, 2, b"lost")
        p.log.writer.pump()
        await asyncio.sleep(0.01)
        assert p.notified == [1, "cut 1"]
        other = Log.open(Path(p.log.path).parent / "other", create=True)
        other.term = 4
        other.append(b"other").wait()
        other.append(b"kept").wait()
        p.append(Run(4, 2, 2), payload=LogBatches(other.read_batches(2, 2, 1000)))
        other.close()
        await p.write()
        assert [(e.term, e.index) for e in p.log.read()] == [(3, 1), (4, 2)]
    ported(test)


def test_a_failed_sync_is_reported_once_and_nothing_follows_it(ported: Any) -> None:
    reported: list[list[Any]] = []

    async def test(p: Port) -> None:
        p.propose(1, 1, b"a")
        await p.write()
        p.disk.fail("sync", 1, errno.EIO)
        p.propose(1, 2, b"b")
        p.propose(1, 3, b"c")
        await p.write()
        reported.append(list(p.notified))
        await asyncio.sleep(0.01)
        reported.append(p.notified)
    # Closing the log says it again: of an assertion within nothing would be seen.
    with pytest.raises(OSError, match="sync failed"):
        ported(test)
    assert reported == [[1, "LogPoisoned"]] * 2


def test_a_gap_in_appended_indexes_is_an_internal_error(ported: Any) -> None:
    async def test(p: Port) -> None:
        with pytest.raises(InternalError):
            p.propose(1, 5, b"x")
    ported(test)


def test_configurations_are_read_as_they_were_written(ported: Any) -> None:
    async def test(p: Port) -> None:
        config = Config(voters("a", "b").peers, 1)
        p.append(Run(1, 1, 1, Kind.CONFIG, 0, config))
        found = p.port.read(1, 1)
        assert found is not None and found.runs[0].config == config
        await p.write()
        assert (await p.port.fetch(1, 1)).runs[0].config == config
    ported(test)


def test_without_syncs_small_writes_run_on_the_loop_and_all_are_reported(ported: Any) -> None:
    async def test(p: Port) -> None:
        assert not await p.is_written_here()                # a segment must be made
        await p.until_written_here()
        assert not await p.is_written_here(1 << 20)
        await p.until_written_here()
        assert p.notified == list(range(1, p.batch + 1))
    ported(test, by_hand=False, durability="os", compression="none")


def test_writes_to_a_slow_disk_move_from_the_loop_to_the_log_threads(ported: Any) -> None:
    async def test(p: Port) -> None:
        await p.until_written_here()
        p.loop.step_s = 2 * SLOW_WRITE_S
        assert await p.is_written_here()
        p.loop.step_s = 0
        for _ in range(20):
            assert not await p.is_written_here()
            await asyncio.sleep(0.002)
        p.loop.now_s += SLOW_DISK_S
        await p.until_written_here()
    ported(test, by_hand=False, durability="os", compression="none")
