"""Groups whose machines' clocks are wrong, or are set right: they go on writing, and all apply."""
import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from support.replicas.replica_group import Group
from support.waiting import until

from consensus import RaftReplica
from consensus.member._native import LoopClock
from kudu_storage._native.base import HybridClock

pytestmark = pytest.mark.simulated

HOUR_S = 3600


class Clocks(Group):
    """Each replica's machine is ahead by `ahead[name]` seconds."""

    def __init__(self, directory: Path, ahead_s: float = 0) -> None:
        super().__init__(directory)
        self.ahead = dict.fromkeys("abcd", ahead_s)
        self.skipped_s = 0.0        # time that passes for all clocks, and not for the test

    def make(self, name: str, **options: Any) -> RaftReplica:
        clock = HybridClock(lambda: int((time.time() + self.skipped_s + self.ahead[name]) * 1e6),
                            elapsed_us=lambda: int((time.monotonic() + self.skipped_s) * 1e6))
        return super().make(name, clock=LoopClock(asyncio.get_running_loop(), clock), **options)

    async def write(self, count: int) -> None:
        """One after the other, with the leader of now; nobody else may be needed to take over."""
        for _ in range(count):
            await (await self.leader()).propose(b"x")


def in_a_group(ahead_s: float = 0) -> Callable[[Callable[[Clocks], Awaitable[None]]], Callable[..., None]]:
    def decorate(test: Callable[[Clocks], Awaitable[None]]) -> Callable[..., None]:
        def sync(tmp_path: Path) -> None:
            async def main() -> None:
                async with Clocks(tmp_path, ahead_s) as group:
                    await test(group)
            asyncio.run(main())
        sync.__name__, sync.__doc__ = test.__name__, test.__doc__
        return sync
    return decorate


def set_right(group: Clocks) -> None:
    group.ahead = dict.fromkeys("abcd", 0.0)


@in_a_group(ahead_s=HOUR_S)
async def test_a_group_continues_after_fast_clocks_are_corrected(group: Clocks) -> None:
    await group.write(3)
    term = (await group.leader()).status().term
    set_right(group)
    await group.write(20)
    await group.level()
    assert (await group.leader()).status().term == term


@in_a_group(ahead_s=HOUR_S)
async def test_members_restart_and_join_after_fast_clocks_are_corrected(group: Clocks) -> None:
    """They know nothing of the hour but what their logs have, and those end a minute earlier."""
    await group.write(3)
    await group.level()
    before = max(replica._member.raft.state.times.safe for replica in group.replicas.values())
    group.skipped_s += 60
    await until(lambda: all(replica._member.raft.state.times.safe - before > 59_000_000 << 12
                            for replica in group.replicas.values()), "a heartbeat told all what time it is")
    set_right(group)
    follower = next(name for name in "abc" if not group.replicas[name].is_leader)
    await group.stop(follower)
    await group.write(2)
    await group.start(follower)
    peers = {**group.peers, "d": "127.0.0.1:7003"}
    await group.start("d", join=True, peers=peers)
    await (await group.leader()).change_config(add={"d": "127.0.0.1:7003"})
    await group.level()
    await group.stop((await group.leader()).name)
    await group.write(2)
    await group.level()


@in_a_group()
async def test_a_leader_keeps_its_term_when_only_its_clock_jumps_ahead(group: Clocks) -> None:
    await group.write(3)
    leader = await group.leader()
    term = leader.status().term
    group.ahead[leader.name] = HOUR_S
    for _ in range(20):
        await group.write(1)
        group.skipped_s += 1
    await group.level()
    assert leader.is_leader and leader.status().term == term


@in_a_group()
async def test_a_member_that_starts_with_a_clock_ahead_follows_and_does_not_lead(group: Clocks) -> None:
    await group.write(3)
    wrong, other = (name for name in "abc" if not group.replicas[name].is_leader)
    await group.stop(wrong)
    group.ahead[wrong] = HOUR_S
    await group.start(wrong)
    await group.write(3)
    await group.level()
    await group.stop((await group.leader()).name)
    await group.write(3)
    assert (await group.leader()).name == other
    group.ahead[wrong] = 0
    await (await group.leader()).transfer_leadership(wrong)
    await until(lambda: group.replicas[wrong].is_leader)
    await group.write(3)
    await group.level()
