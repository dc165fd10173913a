"""Applies a range policy once, with ordinary alterations: `table apply_range_policy`.

It stores nothing between runs, so it has no retention clock. Instead, a range must have expired by the clocks of both
this machine and the tablet servers, and the later ranges must reach the present without a gap.
"""
import time
from collections.abc import Callable

from kudu_storage.client.admin.ranges.planner import Bounds, Planner
from kudu_storage.client.admin.ranges.policy import UNIT, RangePolicy
from kudu_storage.client.admin.table_copy import key_range
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import ADD_DROP_RANGE_PARTITIONS
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.protos import pb
from kudu_storage.common.times import utc_text
from kudu_storage.errors import InvalidArgument
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo


async def apply_policy(cluster: Cluster, name: str, policy: RangePolicy, report: Callable[[bool, str], None],
                       timeout_s: float, *, dry_run: bool, allow_gaps: bool) -> None:
    """Add and drop a table's ranges. Raises InvalidArgument or ClusterError.

    `report` is called after each change, with whether the range was added, and with its description.
    """
    table = await cluster.open_table(name, Deadline(timeout_s))
    if UNIT in table.extra_configs:
        raise InvalidArgument(f"table {name!r} has a range policy of its own, which its masters apply",
                              advice="`table get_extra_configs` and `table set_extra_config`")
    planner = Planner(policy, table.partition_schema, await _cache_s(cluster, table, Deadline(timeout_s)))
    tablets = (await cluster.locations.map_of(table, Deadline(timeout_s))).tablets
    ranges = {tablet.partition.range_bounds for tablet in tablets}
    planner.require_bounded(ranges)

    async def change(changed: list[Bounds], *, adds: bool) -> None:
        for bounds in changed:
            if not dry_run:
                await _alter(cluster, table, bounds, Deadline(timeout_s), adds=adds)
            (ranges.add if adds else ranges.remove)(bounds)
            report(adds, planner.rules.describe_range(*bounds))

    clocks_s = [time.time()]
    await change(planner.missing(ranges, clocks_s), adds=True)      # first, because a tablet may be unavailable
    clocks_s.append(to_micros(await cluster.leaders_now(tablets, Deadline(timeout_s))) / 1e6)
    await change(planner.missing(ranges, clocks_s), adds=True)
    expired = planner.expired(ranges, clocks_s)
    if expired and not allow_gaps and (gaps := planner.gaps_before(ranges, min(clocks_s), (policy.keep or 0) + 1)):
        raise statuses.cluster_error(
            statuses.ABORTED, "no range is dropped, because the clocks may have jumped ahead: they show "
            f"{utc_text(min(clocks_s))}, and the table has no range for {planner.rules.describe_range(*gaps[-1])}",
            advice="--allow_gaps, if that time is right")
    await change(expired, adds=False)


async def _cache_s(cluster: Cluster, table: TableInfo, deadline: Deadline) -> float:
    request = pb.GetTableLocationsRequestPB(table={"table_id": table.id.encode()}, max_returned_locations=1)
    response: pb.GetTableLocationsResponsePB = await cluster.masters.call("GetTableLocations", request, deadline)
    return response.ttl_millis / 1000


async def _alter(cluster: Cluster, table: TableInfo, bounds: Bounds, deadline: Deadline, *, adds: bool) -> None:
    def fill(request: pb.AlterTableRequestPB) -> list[int]:
        table.client_schema.to_pb(request.schema)
        step = request.alter_schema_steps.add(type="ADD_RANGE_PARTITION" if adds else "DROP_RANGE_PARTITION")
        message = step.add_range_partition.range_bounds if adds else step.drop_range_partition.range_bounds
        key_range(table, *bounds).put(table.client_schema, message)
        return [ADD_DROP_RANGE_PARTITIONS]

    await cluster.catalog.alter(table, fill, deadline)
