"""The pace of a peer that is far behind, in virtual time."""
import asyncio

import pytest
from support.tablet.fake_ports import FakeLog
from support.virtual_time import run

from consensus.member.catch_up import BUSY_S, BYTES_PER_S, REQUEST_BYTES_MIN, CatchUp
from consensus.member.ports import Slice
from consensus.raft import Run, UpdateRequest
from consensus.raft.effects import Replicate
from consensus.transport import LogBatches
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected

BEHIND_BYTES = 96 * MIB
CACHE_BYTES = 32 * MIB
READ_S = 0.0005


class Leader(FakeLog):
    """A log of operations of 1 KiB that grows by `load` bytes a second, and the requests for a peer that has none."""

    def __init__(self, load: float, *, commits_s: float = 1e9, link_s: float = 0.0, collected_at: int = -1) -> None:
        super().__init__([])
        self.load, self.commits_s, self.link_s, self.collected_at = load, commits_s, link_s, collected_at
        self.sizes: list[int] = []

    def read(self, first: int, last: int, max_bytes: int) -> Slice | None:
        return self.part(first, last, max_bytes) if (last - first) * KIB < CACHE_BYTES else None

    def fetch(self, first: int, last: int, max_bytes: int) -> asyncio.Future[Slice]:
        async def from_disk() -> Slice:
            await asyncio.sleep(READ_S)
            if len(self.sizes) == self.collected_at:
                raise Collected("gone")
            return self.part(first, last, max_bytes)
        return asyncio.ensure_future(from_disk())

    def part(self, first: int, last: int, max_bytes: int) -> Slice:
        count = min(last - first + 1, max_bytes // KIB)
        return Slice((Run(1, first, first + count - 1),), LogBatches([]), count * KIB)

    async def seconds_until_caught_up(self) -> float:
        loop = asyncio.get_running_loop()
        catch_up, began_s, sent = CatchUp(loop, self, MIB), loop.time(), 0
        while (seconds := loop.time() - began_s) < 10:
            self.appended_bytes = int(BEHIND_BYTES + self.load * seconds)
            last = self.appended_bytes // KIB
            committed = int(BEHIND_BYTES + self.load * min(seconds, self.commits_s)) // KIB
            coming = catch_up.operations(Replicate("b", UpdateRequest("a", 1, OpId(1, sent), committed), last))
            found = coming if isinstance(coming, Slice) else await coming
            self.sizes.append(found.size_bytes)
            sent = found.runs[-1].last
            if sent == last:
                assert found is coming, "a peer that is level waits for nothing"
                return seconds
            await asyncio.sleep(self.link_s)
        raise AssertionError("the peer stays behind")


def test_under_light_load_a_lagging_peer_gets_small_paced_requests() -> None:
    leader = Leader(100 * KIB)
    assert run(leader.seconds_until_caught_up()) == pytest.approx(BEHIND_BYTES / BYTES_PER_S, rel=0.25)
    assert set(leader.sizes[25:-1]) == {REQUEST_BYTES_MIN}


@pytest.mark.parametrize("load", [0, 10 * MIB])
def test_catch_up_is_not_paced_while_the_group_commits_nothing(load: int) -> None:
    leader = Leader(load, commits_s=0)
    assert run(leader.seconds_until_caught_up()) < len(leader.sizes) * READ_S
    assert set(leader.sizes[:-1]) == {MIB}


def test_pacing_ends_when_the_majority_needs_the_peer() -> None:
    assert 0.5 < run(Leader(10 * MIB, commits_s=0.5).seconds_until_caught_up()) < 0.5 + 2 * BUSY_S


@pytest.mark.parametrize("load", [BYTES_PER_S // 2, BYTES_PER_S, 4 * BYTES_PER_S, 20 * BYTES_PER_S])
def test_a_lagging_peer_catches_up_under_any_load(load: int) -> None:
    assert run(Leader(load).seconds_until_caught_up()) < BEHIND_BYTES / BYTES_PER_S


def test_requests_over_a_slow_link_keep_their_size() -> None:
    leader = Leader(100 * KIB, link_s=0.05)
    run(leader.seconds_until_caught_up())
    assert set(leader.sizes[:-1]) == {MIB}


def test_a_failed_paced_read_is_reported() -> None:
    leader = Leader(10 * MIB, collected_at=20)
    with pytest.raises(Collected):
        run(leader.seconds_until_caught_up())
    assert leader.sizes[-1] == REQUEST_BYTES_MIN
