"""One write request with a fixed request id, which a test sends to the servers of its choice."""
import contextlib
import uuid
from typing import Any, NamedTuple

from sim.cluster.workloads import raw_rpcs
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.table.conditions import values_of
from kudu_storage.table.wire_conditions import cells_of


class Verdicts(NamedTuple):
    timestamp: int
    errors: list[tuple[int, int]]       # rows and their status codes
    values: dict[int, dict[str, Any]]


class RawWrite:
    """Of operations on a table that has one tablet."""

    def __init__(self, table: kudu.Table, *operations: kudu.WriteOperation) -> None:
        async def tablets() -> Any:
            return await table.client.cluster.locations.map_of(table.info, Deadline(60))

        self._table, (self._tablet,) = table, table.client.run(tablets()).tablets
        self.request = raw_rpcs.write_request(table, self._tablet, operations)
        self._id = pb.RequestIdPB(client_id=uuid.uuid4().hex, seq_no=0, first_incomplete_seq_no=0, attempt_no=0)

    def send(self, address: str) -> Verdicts:
        """Raises raw_rpcs.Unserved."""
        server, = (one for one in self._tablet.replicas if str(one.address) == address)
        response = raw_rpcs.call(self._table, server, "Write", self.request, self._id.SerializeToString()).message
        return Verdicts(response.timestamp, [(one.row_index, one.error.code) for one in response.per_row_errors], {
            row.row_index: values_of(self._table.schema, cells_of(row))
            for row in pb.WriteVerdictsPB.FromString(response.SerializeToString()).values})

    def repeat(self, address: str) -> Verdicts:
        """Send it until the server responds. A first attempt may use a connection from before a restart."""
        def attempt() -> Verdicts | None:
            with contextlib.suppress(raw_rpcs.Unserved):
                return self.send(address)
            return None

        return wait_until(attempt, "a response to the write")
