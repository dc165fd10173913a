"""Quiesces a server's replicas, a few leaders at a time.

A tablet takes no writes while its leadership is transferred, and each transfer costs an election with synced votes. If
hundreds began at once, each would last about as long as all of them together. Runs on one loop's thread.
"""
import asyncio
from collections.abc import Callable
from typing import Final

from consensus.raft.inputs import Quiesce
from kudu_servers.tablet_replica.replicated import ReplicatedTablet

TRANSFERS_MAX: Final = 4
_PATIENCE_S: Final = 0.25       # for one transfer; a leader whose followers lag keeps trying by itself
_POLL_S: Final = 0.005


async def quiesce_replicas(tablets: list[ReplicatedTablet], is_running: Callable[[ReplicatedTablet], bool]) -> None:
    """Return once all of them are quiescing. Some may still be leaders then."""
    leaders = []
    for tablet in filter(is_running, tablets):
        if _can_transfer(tablet):
            leaders.append(tablet)
        else:
            tablet.member.driver.feed(Quiesce(True))
    remaining, now = filter(is_running, leaders), asyncio.get_running_loop().time

    async def transfer_each() -> None:
        for tablet in remaining:
            tablet.member.driver.feed(Quiesce(True))
            patient_until = now() + _PATIENCE_S
            while tablet.is_leader and now() < patient_until:
                await asyncio.sleep(_POLL_S)

    await asyncio.gather(*(transfer_each() for _ in range(TRANSFERS_MAX)))


def _can_transfer(tablet: ReplicatedTablet) -> bool:
    return tablet.is_leader and len(tablet.member.raft.state.configs.active.voters) > 1
