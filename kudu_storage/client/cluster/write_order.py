"""Per-tablet ordering of writes: the batches of one stream are in flight together and still keep their order.

Servers handle the requests of one connection concurrently, and a request that is rejected by a busy server or during a
leader change is retried later. Without ordering, an earlier value of a row could therefore overwrite a later one.

- Batches are routed in the order in which they were submitted.
- A batch's operations are sent to a tablet after those of the previous batch have a response. Those that must be routed
  again keep their slot until they have one. The rows that no range covers have a queue too.
- After operations with an unknown outcome, nothing more is sent to their tablet: they might still be applied later.
- A row keeps its queue only while the tablets stay the same. A batch for other tablets waits for all earlier ones.
Runs on the event loop.
"""
import asyncio

from kudu_storage.client.cluster.tablets import TabletMap
from kudu_storage.common.background.tasks import shielded
from kudu_storage.errors import ClusterError


class WriteSlot:
    """One batch's position in the queue of a tablet."""

    def __init__(self, before: WriteSlot | None) -> None:
        self._before = before
        self._ended: asyncio.Future[ClusterError | None] = asyncio.get_running_loop().create_future()

    async def begin(self) -> ClusterError | None:
        """Wait for the batch before this one. If that one's outcome is unknown, returns the reason."""
        before, self._before = self._before, None       # else the whole stream would be kept
        return None if before is None else await before.ended()

    async def ended(self) -> ClusterError | None:
        return await shielded(self._ended)

    def end(self, lost: ClusterError | None = None) -> None:
        """Let the next batch proceed. Idempotent."""
        if not self._ended.done():
            self._ended.set_result(lost)


class WriteOrder:
    """The queues of one stream, by tablet."""

    def __init__(self) -> None:
        self.routing = asyncio.Lock()           # gives way in the order in which it is asked
        self._last: dict[str | None, WriteSlot] = {}        # by tablet
        self._tablet_ids: list[str] = []

    async def route_with(self, tablets: TabletMap) -> None:
        """Wait until slots may be taken for this map. Raises the ClusterError of an unknown outcome."""
        if (tablet_ids := [tablet.id for tablet in tablets.tablets]) != self._tablet_ids:
            for slot in self._last.values():
                if (lost := await slot.ended()) is not None:
                    raise lost
            self._last, self._tablet_ids = {}, tablet_ids

    def take(self, tablet_id: str | None) -> WriteSlot:
        """Return a slot at the end of a tablet's queue. None stands for the rows that no range covers."""
        self._last[tablet_id] = turn = WriteSlot(self._last.get(tablet_id))
        return turn
