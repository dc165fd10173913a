"""Which timestamp a client sends to a tablet server, so that a request is ordered after what the client has seen.

That is normally the latest timestamp that any server returned. But a server refuses a timestamp that is far ahead of
its clock, so one server with a wrong clock would lock its clients out of all others. A server that has refused is sent
only the timestamp of this client's last write to the tablet, which still lets the client read its own writes.
"""
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from kudu_storage.client.cluster import statuses
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, to_micros
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, RpcError
lazy from kudu_storage.client.cluster.tablets import Tablet, TabletServer

_REMEMBERED_S: Final = 60.0     # then the latest timestamp is tried again
_log = logging.getLogger(__name__)


class Propagation:
    def __init__(self, time: Callable[[], float], clock_of: Callable[[TabletServer], Awaitable[int]]) -> None:
        self._time, self._clock_of = time, clock_of
        self.last_writes: dict[str, int] = {}           # timestamps by tablet id; the clients of a node share them
        self._behind_until: dict[str, float] = {}       # times of the loop by server uuid
        self.holders: dict[str, tuple[str, int]] = {}   # by tablet id: a server, and a write that it is known to have

    def wrote(self, tablet: Tablet, server: TabletServer, timestamp: int) -> None:
        self.last_writes[tablet.id] = max(timestamp, self.last_writes.get(tablet.id, 0))
        self.holders[tablet.id] = server.uuid, timestamp

    def awaited_write(self, tablet: Tablet, server: TabletServer) -> int:
        """Return the timestamp of the last write to the tablet if the server may lack it, and otherwise 0."""
        written = self.last_writes.get(tablet.id, 0)
        return 0 if self.holders.get(tablet.id) == (server.uuid, written) else written

    def timestamp_for(self, tablet: Tablet, server: TabletServer, latest: int) -> int:
        """Return the propagated timestamp of the next request, or 0. `latest` is the latest one observed."""
        if self._behind_until and self._is_behind(server):
            return self.last_writes.get(tablet.id, 0)
        return latest

    async def was_too_far_ahead(self, timestamp: int, status: pb.AppStatusPB, tablet: Tablet,
                                server: TabletServer) -> bool:
        """Whether a request failed for its propagated timestamp, and the next attempt will send an earlier one.

        status: the AppStatusPB of the failure. Kudu has no error code for this, so the server is asked for its time.
        """
        if status.code != statuses.INVALID_ARGUMENT or timestamp <= self.last_writes.get(tablet.id, 0):
            return False
        try:
            ahead_us = to_micros(timestamp) - to_micros(await self._clock_of(server))
        except (RpcError, ClusterError):
            return False
        if ahead_us <= AHEAD_US_MAX // 2:       # half: the server's clock has run on since it refused
            return False
        if not self._is_behind(server):
            _log.warning("the clock of tablet server %s is %.0f s behind a timestamp from another server; requests to "
                         "it are not ordered after those to other tablets; check the clocks with `cluster ksck`",
                         server.address, ahead_us / 1e6)
        self._behind_until[server.uuid] = self._time() + _REMEMBERED_S
        return True

    def _is_behind(self, server: TabletServer) -> bool:
        return self._time() < self._behind_until.get(server.uuid, 0.0)
