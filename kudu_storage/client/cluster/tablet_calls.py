"""The RPCs that the leaders of this package offer beyond Kudu's (kudu_storage/tablet_service.proto).

Runs on the event loop.
"""
import json
from typing import Any, Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.attempts import call_leader
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.following import refuses_mark, require_not_replaced
from kudu_storage.client.cluster.retry_policy import Next, after_call, after_tablet_error
from kudu_storage.client.cluster.state import ClusterState
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import Tablet
from kudu_storage.common.protos import pb
from kudu_storage.errors import RemoteError, RpcError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Method

_SERVICE: Final = "kudu_storage.TabletService"
_SUMMED: Final = ("rows_expired", "passes")


async def call_tablet(cluster: ClusterState, table: TableInfo, tablet: Tablet, method: str, deadline: Deadline,
                      **fields: int) -> pb.TabletResponsePB:
    """Retry until the tablet's leader responds without an error. Raises ClusterError."""
    what, locations = f"{method} on tablet {tablet.id} of {table.name}", cluster.locations
    request = pb.TabletRequestPB(tablet_id=tablet.id.encode(), mark=table.mark, **fields)    # type: ignore[arg-type]
    while (server := await locations.leader_of(tablet, deadline, what)) is not None:
        if token := cluster.authz_token(table.id):
            request.authz_token.ParseFromString(token)
        try:
            reply = await call_leader(cluster.servers, locations, tablet, server, Method(_SERVICE, method),
                                      request.SerializeToString(), deadline)
        except RpcError as error:
            if isinstance(error, RemoteError) and error.code == RpcCode.ERROR_NO_SUCH_SERVICE:
                raise statuses.cluster_error(statuses.NOT_SUPPORTED, f"{what}: {server.address} does not offer it",
                                             advice="tablet servers of kudu-storage 0.8 or newer") from error
            await cluster.after_failure(after_call(error), error, tablet, server, table, deadline, what)
            continue
        response = pb.TabletResponsePB.FromString(reply.message)
        if not response.HasField("error"):
            return response
        if request.mark and refuses_mark(response.error):
            await require_not_replaced(cluster, table, deadline)
            request.mark = b""
            continue
        next_ = after_tablet_error(response.error.code, response.error.status.code)
        if next_ is Next.LOOK_UP and not await locations.find_again(tablet, deadline):
            break
        await cluster.after_failure(next_, statuses.error_of(response.error.status), tablet, server, table, deadline,
                                    what)
    raise statuses.cluster_error(statuses.NOT_FOUND, f"tablet {tablet.id} of {table.name} is gone")


async def _call_all(cluster: ClusterState, table: TableInfo, method: str,
                    timeout_s: float) -> list[pb.TabletResponsePB]:
    found = await cluster.locations.map_of(table, deadline := Deadline(timeout_s), newer_than=deadline.began_at)
    return [await call_tablet(cluster, table, tablet, method, Deadline(timeout_s)) for tablet in found.tablets]


async def expire_rows(cluster: ClusterState, table: TableInfo, timeout_s: float) -> int:
    return sum(response.row_count for response in await _call_all(cluster, table, "ExpireRows", timeout_s))


async def statistics(cluster: ClusterState, table: TableInfo, timeout_s: float) -> dict[str, Any]:
    """Return those of the tablets' leaders, and their sums under the names that an embedded tablet has."""
    tablets = [json.loads(one.statistics) for one in await _call_all(cluster, table, "GetStatistics", timeout_s)]
    found = {"table": table.name, "tablets": tablets, "rowsets": sum(one["rowsets"] for one in tablets),
             "rows": {name: sum(one["rows"].get(name, 0) for one in tablets) for first in tablets[:1]
                      for name in first["rows"]}}
    if expiring := [one["ttl"] for one in tablets if "ttl" in one]:
        worst = max(expiring, key=lambda ttl: (ttl["error"] is not None, ttl["clock_ahead_seconds"]))
        found["ttl"] = worst | {name: sum(ttl[name] for ttl in expiring) for name in _SUMMED}
    return found
