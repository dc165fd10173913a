"""Keeps a tablet server whose clock is ahead from assigning timestamps in the future.

Such timestamps cannot be taken back. The peers of a replicated tablet reject them, but a tablet with one replica has no
peers: its log would keep them after the clock is corrected, and clients would propagate them to servers that reject
them. So the server compares its clock with the masters' before it opens a replica, and repeatedly while its hybrid
clock is held back. If no master responds in time, the server goes on from its last timestamp until one does, or until a
peer's clock agrees with its own. Meanwhile it assigns no timestamp to a write or a snapshot, since that could lie in
the past. It does so even without such a tablet, because one snapshot scan would leave its hybrid clock in the future.
It waits in the same way after its machine's clock has jumped ahead.

A Kudu master tells the time only to the users of its access lists, which need not include the servers' own. If it
refuses, and no peer tells the time either, the server trusts its machine's clock, as Kudu's servers do.

May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Collection, Sequence
from itertools import pairwise
from typing import Final

from consensus.transport.identity import GENERIC
from kudu_servers.base.generic import CLOCK_SERVICE
from kudu_storage._native.base import LEAP_US_MAX, HybridClock, system_us
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.hybrid_time import from_micros, to_micros
from kudu_storage.common.protos import pb
from kudu_storage.errors import NoSuchMethod, RemoteError, RpcError, ServerTooBusy, ServerUnavailable
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.options import ConnectionOptions

_TIMEOUT_S: Final = 2.0
_INTERVAL_S: Final = 1.0
_MASTERS_START_S: Final = 5.0       # when a whole cluster starts, a master may listen this much later
_RETRY_S: Final = 0.1
_PEERS_MAX: Final = 8       # that are asked at a time
_log = logging.getLogger(__name__)


class ClockCheck:
    def __init__(self, clock: HybridClock, masters: Sequence[tuple[str, int]], options: ConnectionOptions,
                 peers: Callable[[], Collection[tuple[str, int]]]) -> None:
        self._clock, self._masters, self._options, self._peers = clock, masters, options, peers
        self._has_compared = False
        self._refusal: RemoteError | None = None        # of a master, at the last comparison
        clock.expects_references = bool(masters)

    async def compare_at_start(self, *, has_sole_voter: bool) -> None:
        """Wait for a master if there is a tablet with one replica, and time seems to have passed since the last run."""
        loop = asyncio.get_running_loop()
        is_doubtful = self._masters and self._clock.is_ahead_of(to_micros(self._clock.latest))
        deadline = loop.time() + (_MASTERS_START_S if is_doubtful and has_sole_voter else 0)
        while not await self._compare() and self._refusal is None and loop.time() < deadline:
            await asyncio.sleep(_RETRY_S)
        if not is_doubtful or self._has_compared:
            return
        if self._clock.latest:
            self._clock.hold_at_latest()
            _log.warning("no master has %s, so writes and new snapshots wait until a master or a peer confirms this "
                         "machine's clock", "responded" if self._refusal is None else "told the time")
        elif has_sole_voter:        # the previous server was not one of ours, or has assigned no timestamp
            _log.warning("no master has responded, so this server trusts its own clock; if it is ahead, writes to "
                         "single-replica tablets will be stored with future timestamps")

    async def compare_before_registering(self) -> None:
        """Make up for a comparison that failed at the start, before a master places tablets on this server."""
        if not self._has_compared:
            await self._compare()

    async def _compare(self) -> bool:
        """Hold the clock back if it is ahead of that of every master that responds. Returns whether any did."""
        loop = asyncio.get_running_loop()
        began, self._refusal = loop.time(), None
        asking = [start_task(self._time_us(master)) for master in self._masters]
        latest_us = 0
        try:
            for response in asyncio.as_completed(asking):
                latest_us = max(latest_us, await response)
                if latest_us and not self._clock.is_ahead_of(latest_us):
                    break       # one master that agrees is enough
        finally:
            for task in asking:
                task.cancel()
            await asyncio.gather(*asking, return_exceptions=True)
        if latest_us:
            self._has_compared = True
            # The time that the responses took counts in favor of this server's clock.
            self._clock.hold_back(latest_us + int((loop.time() - began) * 1e6))
        return bool(latest_us)

    async def run(self) -> None:
        """Compare the clocks again while this one is held back, until cancelled."""
        asks_peers = False      # They do not overrule a master.
        while True:
            await asyncio.sleep(_INTERVAL_S)
            asks_peers = self._clock.is_held_back() and not await self._compare() \
                and (asks_peers or self._clock.is_unconfirmed)
            if asks_peers and not await self._compare_with_peers() and self._refusal is not None:
                _log.warning("no master or peer tells the time, so this server trusts its own clock: %s; try: add this "
                             "server's user to the masters' --user_acl", self._refusal.detail)
                self._clock.hold_back(system_us())

    async def _compare_with_peers(self) -> bool:
        """Follow the machine's clock if a peer's agrees with it, and return whether any peer has told its time.

        Otherwise follow a time that two clocks confirm, of which the held-back one may be one.
        """
        peers = sorted(self._peers())
        responses = await asyncio.gather(*map(self._ask_peer, random.sample(peers, min(len(peers), _PEERS_MAX))))
        leads_us = sorted([0, *(lead_us for lead_us in responses if lead_us is not None)])
        agreed_us = [later for earlier, later in pairwise(leads_us) if later - earlier < LEAP_US_MAX]
        if agreed_us and self._clock.is_held_back():
            self._clock.hold_back(self._clock.time_us() + agreed_us[-1])
        return len(leads_us) > 1

    async def _ask_peer(self, peer: tuple[str, int]) -> int | None:
        """Return how far a peer's clock is ahead of the held-back one, or None if it does not respond."""
        peer_us = await self._time_us(peer)
        if abs(peer_us - system_us()) < LEAP_US_MAX:
            self._clock.observe(from_micros(system_us()))
        return peer_us - self._clock.time_us() if peer_us else None

    async def _time_us(self, server: tuple[str, int]) -> int:
        """Return a server's time in microseconds since 1970, or 0 if the request fails."""
        channel = Channel(*server, self._options)
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                with contextlib.suppress(RemoteError):      # Kudu's servers have only the other service.
                    return await _ask(channel, CLOCK_SERVICE)
                return await _ask(channel, GENERIC)
        except RemoteError as error:
            if server in self._masters and not isinstance(error, (ServerTooBusy, ServerUnavailable, NoSuchMethod)):
                self._refusal = error
        except (RpcError, TimeoutError):
            pass
        finally:
            await channel.close()
        return 0


async def _ask(channel: Channel, service: str) -> int:
    reply = await channel.call(Method(service, "ServerClock"), b"", timeout_s=_TIMEOUT_S)
    return to_micros(pb.ServerClockResponsePB.FromString(reply.message).timestamp)
