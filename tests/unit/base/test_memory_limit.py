"""How a server divides its memory limit, and admits writes and scans. Its process is a stand-in; time is virtual."""
import asyncio
import contextlib
from types import SimpleNamespace

import pytest
from support.tablet.maintained import FakeTablet, ManualClock, rows_in_memory, tablet
from support.virtual_time import run

from kudu_servers.base import memory
from kudu_servers.base.common_flags import COMMON_FLAGS
from kudu_servers.base.flags import Flags
from kudu_servers.base.process_memory import Usage
from kudu_servers.tablet_replica.memory_gate import HOLD_S
from kudu_storage import Log
from kudu_storage._native.stores import BlockCache
from kudu_storage.common.limits import MIB
from kudu_storage.common.process import control_groups
from kudu_storage.tablet.maintenance.policies import Policy
from kudu_storage.tablet.maintenance.work_sizes import WorkSizes
from kudu_storage.tablet.scheduler import Scheduler

LIMIT = 1000 * MIB
TARGET = 930 * MIB
CACHE = 100 * MIB
RUN = memory.MemoryLimit._run


class Server:
    """Its process consists of its rows and `other_bytes`. Nothing flushes."""

    def __init__(self, limit=LIMIT, *, owns_process=True):
        self.other_bytes = 50 * MIB
        self.scheduler = Scheduler(clock=ManualClock())
        self.scheduler._start_threads = lambda: None
        self.tablet = FakeTablet(tablet(rows_in_memory()))
        self.scheduler.register(self.tablet)
        self.rows_bytes = 0
        self.flags = Flags(COMMON_FLAGS, (), {"memory_limit_hard_bytes": limit, "block_cache_capacity_mb": 100})
        self.limit = memory.MemoryLimit(self.flags, self.scheduler)
        self.limit.process = self if owns_process else None
        self.gate = self.limit.gate

    def resident_bytes(self):
        return self.rows_bytes + self.other_bytes

    def usage(self):
        return Usage(self.resident_bytes(), 0, 0, 0, 0, self.resident_bytes())

    def has(self, rows_bytes):
        self.rows_bytes = rows_bytes
        self.scheduler.report_usage(self.tablet, rows_bytes, 0)


@pytest.fixture(autouse=True)
def untouched_allocators(monkeypatch):
    for name in "spare_chunk_bytes", "drop_spare_chunks", "recycle_chunks", "limit_kept_buffers":
        monkeypatch.setattr(memory, name, int)
    monkeypatch.setattr(memory.MemoryLimit, "_run", lambda *_: asyncio.sleep(0))


@contextlib.asynccontextmanager
async def started(*arguments, **options):
    server = Server(*arguments, **options)
    server.limit.start()
    await asyncio.sleep(0)
    yield server
    server.limit.close()


def write(size_bytes, timeout_s=None):
    now = asyncio.get_running_loop().time()
    return SimpleNamespace(size_bytes=size_bytes, received=now, answered=False,
                           deadline=None if timeout_s is None else now + timeout_s)


async def is_admitted(gate, request):
    """As a tablet's leader treats a write."""
    settled = asyncio.get_running_loop().create_future()
    return gate.admit_write(request) or (gate.hold_write(request, settled.set_result) and await settled)


def test_rows_get_what_the_rest_of_the_process_leaves_and_never_nothing():
    async def main():
        async with started() as server:
            server.has(300 * MIB)
            assert server.scheduler.memory_budget_bytes == TARGET - CACHE - 50 * MIB
            server.other_bytes = 600 * MIB
            assert not server.gate.admit_write(write(MIB))
            server.other_bytes = 2 * LIMIT
            server.has(MIB)
            assert server.scheduler.memory_budget_bytes == LIMIT // 16 and server.gate.admit_write(write(MIB))

    run(main())


@pytest.mark.parametrize(("limit", "owns_process", "budget"), [
    (LIMIT, False, LIMIT - CACHE), (16 * MIB, True, 12 * MIB), (-1, True, 1 << 62)])
def test_a_limit_that_cannot_cover_the_process_is_for_rows_and_the_cache(limit, owns_process, budget):
    async def main():
        async with started(limit, owns_process=owns_process) as server:
            server.other_bytes = 2 * LIMIT
            server.has(MIB)
            assert (server.limit.limit_bytes, server.scheduler.memory_budget_bytes) == (0, budget)
            assert await server.gate.admit_scan(LIMIT, 0) and await server.gate.admit_scan(LIMIT, 0)

    run(main())


@pytest.mark.parametrize(("line", "file"), [("0::/a/b", "a/memory.max"),
                                            ("4:memory:/a/b", "memory/a/memory.limit_in_bytes")])
def test_without_the_flag_the_limit_follows_the_control_group(tmp_path, monkeypatch, line, file):
    (tmp_path / "cgroup").write_text(f"{line}\n")
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).write_text(f"{400 * MIB}\n")
    monkeypatch.setattr(control_groups, "_OWN_GROUPS", tmp_path / "cgroup")
    monkeypatch.setattr(control_groups, "_GROUPS_ROOT", tmp_path)

    async def main():
        async with started(0) as server:
            assert (server.limit.limit_bytes, server.limit.cache_bytes) == (320 * MIB, 80 * MIB)

    run(main())


def test_a_write_is_held_until_a_flush_and_rejected_if_none_comes():
    async def main():
        loop = asyncio.get_running_loop()
        async with started() as server:
            server.has(LIMIT)
            for timeout_s, held_s in (None, HOLD_S), (0.2, 0.1):
                request = write(100, timeout_s)
                assert not await is_admitted(server.gate, request)
                assert loop.time() - request.received == pytest.approx(held_s, abs=0.02)
            loop.call_later(0.3, server.has, 0)
            held = [is_admitted(server.gate, write(16 * MIB)) for _ in range(3)]
            assert await asyncio.gather(*held) == [True, True, False]       # a thirty-second of the limit is held

    run(main())


def test_a_held_write_expires_behind_another_and_is_not_overtaken():
    async def main():
        async with started() as server:
            server.has(LIMIT)
            first = asyncio.ensure_future(is_admitted(server.gate, write(MIB)))
            await asyncio.sleep(0)
            assert not await is_admitted(server.gate, write(100, 0.2)) and not first.done()
            server.has(0)
            assert not server.gate.admit_write(write(MIB)) and await first

    run(main())


def test_writes_that_arrive_together_are_not_promised_the_same_memory():
    async def main():
        async with started() as server:
            server.has(server.scheduler.memory_budget_bytes - 30 * MIB)
            first, stuck, last = (write(10 * MIB) for _ in range(3))
            assert [server.gate.admit_write(one) for one in (first, stuck, last)] == [True, True, False]
            first.answered = True
            assert server.gate.admit_write(last) and not server.gate.admit_write(write(MIB))
            await asyncio.sleep(3)
            assert server.gate.admit_write(write(MIB))

    run(main())


def test_a_scan_takes_memory_from_the_rows_and_waits_for_their_flush():
    async def main():
        async with started() as server:
            server.has(400 * MIB)
            first = await server.gate.admit_scan(300 * MIB, 0)
            waiting = asyncio.ensure_future(server.gate.admit_scan(150 * MIB, 1))
            await asyncio.sleep(0.5)
            assert not waiting.done() and server.scheduler.is_full
            server.has(0)
            second = await waiting
            assert await server.gate.admit_scan(101 * MIB, 1) is None       # scanners get half of the limit
            server.gate.scan_ended(first)
            server.gate.scan_ended(second)
            assert server.gate.scan_bytes == 0

    run(main())


def test_memory_that_no_flush_frees_does_not_lock_scans_out():
    async def main():
        async with started() as server:
            server.other_bytes = 2 * LIMIT
            for rows_bytes in 0, LIMIT:
                server.has(rows_bytes)
                grants = [await server.gate.admit_scan(size, 1) for size in (LIMIT // 32, LIMIT, LIMIT // 32)]
                assert [await server.gate.admit_scan(size, 1) for size in (MIB, LIMIT)] == [None, None]
                grants.append(await server.gate.admit_scan(LIMIT, 1, at_last=True))
                for grant in grants:
                    server.gate.scan_ended(grant)

    run(main())


def test_a_scan_with_a_huge_estimate_leaves_free_memory_to_others():
    async def main():
        async with started() as server:
            server.gate.scan_started(await server.gate.admit_scan(2 * LIMIT, 1))
            second = asyncio.ensure_future(server.gate.admit_scan(2 * LIMIT, 1))
            await asyncio.sleep(0.5)
            assert server.gate.scan_bytes == 0 and await second is None
            assert await server.gate.admit_scan(200 * MIB, 0) is not None

    run(main())


def test_a_scan_counts_with_what_it_is_measured_to_hold():
    async def main():
        async with started() as server:
            grants = [await server.gate.admit_scan(240 * MIB, 0) for _ in range(3)]
            assert grants.pop() is None
            for grant in grants:
                server.gate.scan_measured(grant, 10 * MIB)
            grants.append(await server.gate.admit_scan(240 * MIB, 0))
            server.gate.scan_measured(grants[0], 240 * MIB)
            assert all(grants) and await server.gate.admit_scan(100 * MIB, 0) is None

    run(main())


def test_paused_scans_that_found_free_memory_leave_small_scans_their_minimum():
    async def main():
        async with started() as server:
            for _ in range(20):
                server.gate.scan_measured(await server.gate.admit_scan(10 * MIB, 0), 10 * MIB)
            server.other_bytes = 2 * LIMIT
            assert await server.gate.admit_scan(LIMIT // 16, 1) and not await server.gate.admit_scan(MIB, 1)

    run(main())


def test_loans_wait_only_for_each_other():
    async def main():
        async with started() as server:
            gate, server.other_bytes = server.gate, 2 * LIMIT
            for size_bytes in LIMIT // 16, LIMIT:
                gate.scan_started(await gate.admit_scan(size_bytes, 1))
            loans = gate.long_loans
            assert not await loans.borrow(LIMIT // 4 + 1, 1)
            assert [await loans.borrow(20 * MIB, 1) for _ in range(3)] == [True, True, False]
            waiting = asyncio.ensure_future(loans.borrow(LIMIT // 4, 1))
            await asyncio.sleep(0.5)
            loans.repay(20 * MIB)
            assert await waiting and gate.scan_bytes == 20 * MIB + LIMIT // 4
            assert await gate.brief_loans.borrow(MIB, 0)

    run(main())


def test_rows_leave_room_for_a_flush_that_needs_more_than_the_margin():
    async def main():
        async with started() as server:
            budgets = []
            for writer_bytes in 0, 30 * MIB, 135 * MIB:
                server.tablet = FakeTablet(tablet(rows_in_memory())._replace(work=WorkSizes(writer_bytes=writer_bytes)))
                server.scheduler.policy = Policy(enabled=False)
                server.scheduler.register(server.tablet)
                server.scheduler.run_one()
                server.scheduler.run_one()
                budgets.append((server.scheduler.memory_budget_bytes - server.scheduler.used_bytes) // MIB)
            assert [budgets[0] - budget for budget in budgets] == [0, 0, 100]

    run(main())


def test_a_scan_gets_what_the_block_cache_has_not_filled_and_the_cache_then_stays_smaller():
    async def main():
        async with started() as server:
            cache = BlockCache(CACHE)
            server.limit.govern_tablets(SimpleNamespace(cache=cache, log_caches=SimpleNamespace(),
                                                        options=SimpleNamespace(log_cache_bytes=0)))
            server.other_bytes = TARGET - CACHE
            for _ in range(2):      # the minimum has room for one
                server.gate.scan_started(await server.gate.admit_scan(35 * MIB, 1))
                server.other_bytes += 35 * MIB
            assert await server.gate.admit_scan(35 * MIB, 1) is None
            for other_bytes, capacity_bytes in (server.other_bytes, CACHE // 4), (50 * MIB, CACHE):
                server.other_bytes = other_bytes
                server.limit._limit_block_cache(True)
                assert cache.stats()["capacity_bytes"] == capacity_bytes

    run(main())


def test_an_idle_server_returns_its_pooled_buffers_to_the_kernel(tmp_path, monkeypatch):
    async def in_thread(function, *arguments):
        return function(*arguments)

    async def main():
        async with started():
            await asyncio.sleep(30)
            assert memory.pooled_bytes() >= 2 * MIB and not trims
            await asyncio.sleep(300)
            assert memory.pooled_bytes() == 0 and len(trims) == 1

    trims = []
    monkeypatch.setattr(memory.MemoryLimit, "_run", RUN)
    monkeypatch.setattr(memory, "in_thread", in_thread)
    monkeypatch.setattr(memory, "trim_malloc", lambda: trims.append(None))
    with Log.open(tmp_path, create=True) as log:
        log.append(bytes(2 * MIB)).wait()
    del log
    run(main())
