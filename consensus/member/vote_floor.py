"""Lets a group go on if no voter has the operations that one of its members has lost. Runs on the event loop.

A member whose log was shortened, by a power loss or by `wal repair`, votes by its former end until a leader has
refilled it (R17). If all logs are shorter than that, no leader could be elected. So the floor is lowered.

- The new floor is the end of the longest log, so the election loses nothing that a voter still has.
- With synced logs, every voter must report its log. Without fsync a power loss is expected to lose writes, and must
  need no operator: a majority is then enough, once the others have been silent for as long as a leader would wait.
"""
import asyncio
from collections.abc import Awaitable, Callable

from consensus.member.member import Member
from kudu_storage.common.majority import is_majority
from kudu_storage.common.opid import OpId


async def reachable_floor(member: Member, log_end_of: Callable[[str], Awaitable[OpId | None]], *,
                          is_synced: bool) -> OpId | None:
    """Wait until the member's floor must be lowered, and return the new one. Returns None if there is no need."""
    raft, now = member.raft, asyncio.get_running_loop().time
    asked_at, stuck_s = now(), 0.0
    while raft.state.lacks_acknowledged and not member.has_ended:
        voters = raft.state.configs.active.voters
        responses = await asyncio.gather(*(log_end_of(name) for name in voters if name != member.name))
        ends = [raft.state.terms.last, *(end for end in responses if end is not None)]
        before, asked_at = asked_at, now()
        if max(ends) >= raft.state.vote_floor or member.has_ended:
            stuck_s = 0.0
        elif is_majority(len(ends), len(voters)):       # A peer that restarts only pauses the count.
            stuck_s += asked_at - before
            if None not in responses or (not is_synced and stuck_s * 1e6 > raft.state.timing.follower_failed_us):
                return max(ends)
        await asyncio.sleep(2 * raft.state.timing.heartbeat_us / 1e6)
    return None
