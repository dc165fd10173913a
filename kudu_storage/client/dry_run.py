"""Predicts which rows a cluster's table would reject, as far as a client can tell without writing."""
from contextlib import suppress
from typing import Final

from kudu_storage._native.rows import RowBatch
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import TabletMap
from kudu_storage.client.cluster.writer import UNCOVERED, Refused
from kudu_storage.client.refused_rows import refused_rows
from kudu_storage.common.limits import CLIENT_CELL_BYTES_MAX, ENCODED_KEY_BYTES_MAX
from kudu_storage.common.protos import pb
from kudu_storage.errors import RpcError
from kudu_storage.rpc.proxy import CallOptions
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX, RowOp
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.trial import TrialTarget
lazy from kudu_storage.client.cluster.cluster import Cluster

# A dry run needs no tablet server, so it does not wait long for one.
_FLAG_TIMEOUT_S_MAX: Final = 5.0
_CELL_FLAG: Final = "max_cell_size_bytes"
_KEY_FLAG: Final = "max_encoded_key_size_bytes"


async def destination_of(cluster: Cluster, table: TableInfo, op: RowOp, timeout_s: float) -> TrialTarget:
    """Fetch the table's current ranges and its servers' size limits. Raises ClusterError."""
    deadline = Deadline(timeout_s)
    tablets = await cluster.locations.map_of(table, deadline, newer_than=deadline.began_at)

    def check(batch: RowBatch, error_limit: int) -> WriteReport:
        _, uncovered = tablets.router.split(batch)
        refused = [Refused(position, statuses.NOT_FOUND, UNCOVERED) for position in uncovered[:error_limit]]
        return WriteReport(batch.count - len(uncovered), len(uncovered), tuple(refused_rows(table, batch, refused, op)))

    limits = await _limits(cluster, tablets, min(timeout_s, _FLAG_TIMEOUT_S_MAX))
    return TrialTarget(op, min(limits[_CELL_FLAG], CLIENT_CELL_BYTES_MAX), check, limits[_KEY_FLAG],
                       table.version_column)


async def _limits(cluster: Cluster, tablets: TabletMap, timeout_s: float) -> dict[str, int]:
    """The flags of one of the table's servers, or the defaults if it does not respond or tell them to this user."""
    limits = {_CELL_FLAG: CELL_BYTES_DEFAULT_MAX, _KEY_FLAG: ENCODED_KEY_BYTES_MAX}
    server = next(filter(None, (tablet.leader_or_guess() for tablet in tablets.tablets)), None)
    if server is not None:
        with suppress(RpcError):
            proxy = cluster.servers.proxy(server.address, "kudu.server.GenericService")
            response = await proxy.call("GetFlags", pb.GetFlagsRequestPB(flags=list(limits)), CallOptions(timeout_s))
            for flag in response.message.flags:
                if flag.name in limits:     # servers older than 1.14 return all flags
                    limits[flag.name] = int(flag.value)
    return limits
