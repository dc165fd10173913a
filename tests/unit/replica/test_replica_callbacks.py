"""State machines whose methods are asynchronous, slow, missing, or hit by their machine's errors lose no operation."""
import asyncio
import errno
import functools
import os
import sqlite3
import time

import pytest
from support.replicas.replica_group import Group, Register
from support.waiting import in_loop, until

from consensus import StateMachine
from consensus.replica.apply_errors import is_deterministic
from kudu_storage.errors import Unsupported, WrongType

pytestmark = pytest.mark.simulated


def decorated(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)
    return wrapper


class Asynchronous(Register):
    @decorated
    async def apply(self, op):
        await asyncio.sleep(0.002 * (op.index % 3))
        return super().apply(op)

    async def snapshot(self):
        return super().snapshot()

    @decorated
    async def restore(self, data):
        await asyncio.sleep(0.01)
        super().restore(data)


class SometimesAsynchronous(Register):
    def apply(self, op):
        result = functools.partial(super().apply, op)
        return asyncio.to_thread(result) if op.index % 3 == 0 else result()


class Slow(Register):
    def apply(self, op):
        time.sleep(0.001)
        return super().apply(op)


@pytest.mark.parametrize("machine", [Asynchronous, SometimesAsynchronous, Slow])
@in_loop
async def test_each_operation_is_applied_once_in_order_also_after_a_restart(tmp_path, machine):
    texts = [str(number) for number in range(40)]
    async with Group(tmp_path, "a", sm=machine()) as group:
        leader = await group.leader()
        assert await leader.propose_many([text.encode() for text in texts[:20]]) == list(range(1, 21))
        await leader.snapshot()
        results = await asyncio.gather(leader.propose(b"!no"), *(leader.propose(text.encode()) for text in texts[20:]),
                                       return_exceptions=True)
        assert isinstance(results[0], ValueError) and results[1:] == list(range(21, 41))
    async with Group(tmp_path, "a", sm=machine()) as group:
        await group.leader()
        assert group.values("a") == texts


@in_loop
async def test_a_leaders_snapshot_is_restored_by_a_coroutine(tmp_path):
    async with Group(tmp_path, segment_size="32KiB", cache_size="32KiB") as group:
        leader = await group.leader()
        await group.stop(late := next(name for name in "abc" if name != leader.name))
        for _ in range(4):
            for _ in range(3):
                await leader.propose_many([os.urandom(2000).hex().encode() for _ in range(10)])
            await leader.snapshot()
        await group.start(late, sm=Asynchronous())
        await group.level()
        assert group.replicas[late].status().snapshot_index and group.values(late) == group.values(leader.name)


@in_loop
async def test_a_long_batch_yields_to_the_loop_and_a_close_finds_the_state_at_its_applied_index(tmp_path):
    async with Group(tmp_path, "a", sm=Slow()) as group:
        leader = await group.leader()
        batch, counts = asyncio.ensure_future(leader.propose_many([b"x"] * 500)), [0]
        while counts[-1] < 100:
            await asyncio.sleep(1e-6)
            counts.append(len(leader.machine.values))
            assert counts[-1] - counts[-2] <= 30
        await leader.close()
        await asyncio.wait([batch])
        assert batch.exception().maybe_applied and leader.machine.applied[-1] == leader.status().applied_index < 500


@in_loop
async def test_a_future_is_a_result_and_is_not_awaited(tmp_path):
    class Deferring(StateMachine):
        def apply(self, op):
            return never

    never = asyncio.get_running_loop().create_future()
    async with Group(tmp_path, "a", sm=Deferring()) as group:
        assert await (await group.leader()).propose_many([b"1", b"2"]) == [never, never]


@pytest.mark.parametrize("base", [Register, Asynchronous])
@in_loop
async def test_a_member_whose_apply_meets_a_full_disk_stops_and_repeats_the_operation(tmp_path, base):
    class Full(base):
        values = property(lambda self: raise_(OSError(errno.ENOSPC, "No space left on device")), lambda *_: None)

    async with Group(tmp_path) as group:
        leader = await group.leader()
        await group.stop(name := next(name for name in "abc" if name != leader.name))
        await leader.propose(b"rent")
        full = await group.start(name, sm=Full())
        await until(lambda: full.status().state == "failed", "the member to stop")
        assert "No space left" in full.status().failure
        await group.stop(name)
        await group.start(name)
        await group.level()
        assert group.values(name) == ["rent"]


def raise_(error):
    raise error


@in_loop
async def test_errors_that_an_operation_can_cause_stay_results(tmp_path, caplog):
    class Files(StateMachine):
        def apply(self, op):
            raise OSError(int(op.payload), "refused")

        def is_deterministic_error(self, error):
            return error.errno == errno.EDQUOT or super().is_deterministic_error(error)

    async with Group(tmp_path, "a", sm=Files()) as group:
        leader = await group.leader()
        for number in (errno.ENOENT, errno.ENOENT, errno.EDQUOT):
            with pytest.raises(OSError, match="refused"):
                await leader.propose(b"%d" % number)
        assert leader.status().state == "running" and caplog.text.count("raised FileNotFoundError") == 1


def test_errors_are_classified_by_their_numbers_and_causes():
    def error_of(statement):
        with pytest.raises(sqlite3.Error) as raised:
            database.execute(statement)
        return raised.value

    database = sqlite3.connect(":memory:")
    database.executescript("create table t (k primary key); insert into t values (1); pragma max_page_count = 3")
    wrapped = ValueError()
    wrapped.__cause__ = OSError(errno.EIO, "")
    local = [MemoryError(), ConnectionRefusedError(errno.ECONNREFUSED, ""), wrapped,
             error_of("insert into t values (zeroblob(100000))")]
    results = [KeyError(), PermissionError("not the owner"), TimeoutError(), OSError("a", "b"),
               error_of("insert into t values (1)"), error_of("select nothing")]
    database.close()
    assert not any(map(is_deterministic, local)) and all(map(is_deterministic, results))


@in_loop
async def test_a_state_that_could_not_be_restored_or_applied_is_refused(tmp_path):
    class WithoutRestore(Register):
        restore = StateMachine.restore

    class Generating(StateMachine):
        def apply(self, op):
            yield op

    async with Group(tmp_path, "a", sm=WithoutRestore()) as group:
        with pytest.raises(Unsupported, match=r"no restore\(\)"):
            await (await group.leader()).snapshot()
        with pytest.raises(WrongType, match=r"apply\(\) is a generator"):
            group.make("a", sm=Generating())


@in_loop
async def test_the_log_of_earlier_runs_counts_towards_the_next_snapshot(tmp_path):
    indexes = []
    for _ in range(6):
        async with Group(tmp_path, "a", snapshot_every="25KiB", sm=Last()) as group:
            leader = await group.leader()
            await leader.propose(os.urandom(10_000))
            await leader._snapshots.quiet()
            indexes.append(leader.status().snapshot_index)
    assert indexes == [0, 0, 6, 6, 6, 12]


class Last(StateMachine):
    value = b""

    def apply(self, op):
        self.value = op.payload

    def snapshot(self):
        return self.value

    def restore(self, data):
        self.value = data
