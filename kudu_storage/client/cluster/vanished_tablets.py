"""Finds out why tablets have left a table: their range was dropped, they were replaced, or the catalog has lost them.

- A master remembers deleted tablets, unless it cleans up their metadata. So an unknown tablet is lost only if the
  master cannot have forgotten it since it was last seen. Our masters say what they have forgotten. Any other is asked
  for its reserve time, and if it does not tell, an unknown tablet counts as dropped.
- A deposed master does not know the tablets that its successor has created, so a loss is confirmed first.
- Kudu has no codes for the reasons. Its masters and ours use the same words.
Runs on the event loop.
"""
import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Leader
from kudu_storage.client.cluster.retry_policy import Next, after_call
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.errors import RpcError
from kudu_storage.rpc.proxy import CallOptions
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.table.changes.checkpoints import Bounds

_TABLETS_PER_RPC: Final = 10_000    # our masters' limit
_RESERVE_FLAG: Final = "metadata_for_deleted_table_and_tablet_reserved_secs"
# How far a deletion's recorded time may be before a hybrid time at which the tablet was still listed. Clocks differ,
# and the master reads its own before it writes the deletion.
_SLACK_S: Final = 30
# A deposed master that can reach a majority learns of its successor within this time.
_DEPOSED_S: Final = 1.0


class Vanished(NamedTuple):
    """The IDs of the tablets whose rows are gone although their range was not dropped."""

    replaced: list[str]
    lost: list[str]


async def vanished_tablets(cluster: Cluster, table: TableInfo, earlier: Sequence[Mapping[str, Bounds]], seen_at: int,
                           now: Mapping[str, Bounds], timeout_s: float) -> Vanished:
    """Compare a table's tablets with earlier sets of them, each of which it had at the hybrid time `seen_at` or later.

    Sends no RPC if no tablet is gone. Raises ClusterError.
    """
    gone = sorted({one for tablets in earlier for one in tablets if one not in now})
    if not gone:
        return Vanished([], [])
    deadline = Deadline(timeout_s)
    found = await _ask(cluster, table, gone, seen_at, deadline)
    while found.lost:       # A deposed master does not know its successor's tablets.
        leader = await _confirmed_leader(cluster, deadline)
        found = await _ask(cluster, table, gone, seen_at, deadline)
        if cluster.masters.known_leader is leader:
            break
    # A range is dropped with all its tablets, which shows a replacement that the master has forgotten.
    replaced, present = set(found.replaced), set(now.values())
    for tablets in earlier:
        kept = {bounds for one, bounds in tablets.items() if one in now}
        replaced.update(one for one, bounds in tablets.items() if one not in now
                        and (bounds in kept or not table.partition_schema.range_columns))
    ranges = {one: bounds for tablets in earlier for one, bounds in tablets.items()}
    return Vanished(sorted(one for one in replaced if ranges[one] in present), found.lost)


async def _ask(cluster: Cluster, table: TableInfo, tablet_ids: list[str], seen_at: int, deadline: Deadline) -> Vanished:
    found, seen_s = Vanished([], []), to_micros(seen_at) / 1e6 - _SLACK_S
    for first in range(0, len(tablet_ids), _TABLETS_PER_RPC):
        request = pb.GetTabletLocationsRequestPB(
            tablet_ids=[one.encode() for one in tablet_ids[first:first + _TABLETS_PER_RPC]])
        request.MergeFromString(pb.ForgottenTabletsPB(table_id=table.id.encode()).SerializeToString())
        response = await cluster.masters.call("GetTabletLocations", request, deadline)
        # Kudu has no codes for the reasons, only words.
        reasons = {error.tablet_id.decode(): error.status.message.lower() for error in response.errors}
        found.replaced.extend(one for one, reason in reasons.items() if "replaced by" in reason)
        if unknown := [one for one, reason in reasons.items() if reason.startswith("unknown tablet")]:
            forgotten = pb.ForgottenTabletsPB.FromString(response.SerializeToString())
            if (forgotten.deleted_before < seen_s if forgotten.HasField("deleted_before")
                    else await _is_within_reserve(cluster, seen_s, deadline)):
                # The master cannot have forgotten them, so they are lost.
                found.lost.extend(unknown)
    return found


async def _is_within_reserve(cluster: Cluster, time_s: float, deadline: Deadline) -> bool:
    """Return whether the master is known to remember all deletions since then. Only superusers see its flags.

    Whether the cleanup is enabled proves nothing, because it may have been enabled meanwhile.
    """
    while True:
        leader = await cluster.masters.leader(deadline)
        proxy = cluster.servers.proxy(leader.address, "kudu.server.GenericService")
        options = CallOptions(min(cluster.masters.rpc_timeout_s, deadline.left_s))
        try:
            flags = (await proxy.call("GetFlags", pb.GetFlagsRequestPB(flags=[_RESERVE_FLAG]), options)).message.flags
            clock = (await proxy.call("ServerClock", None, options)).message.timestamp
        except RpcError as error:
            if after_call(error) is Next.FAIL:
                return False
            cluster.masters.forget(leader)
            await deadline.pause(error, "reading the master's flags")
            continue
        return any(flag.name == _RESERVE_FLAG and to_micros(clock) / 1e6 - int(flag.value) < time_s for flag in flags)


async def _confirmed_leader(cluster: Cluster, deadline: Deadline) -> Leader:
    """Return a leader master that reaches a majority of the masters, and no other leader among them."""
    masters = cluster.masters
    while True:
        leader = await masters.leader(deadline)
        listed = (await masters.call("ListMasters", pb.ListMastersRequestPB(), deadline)).masters
        roles = [one.role for one in listed if not one.HasField("error")]
        if is_majority(len(roles), len(listed)) and roles.count(pb.RaftPeerPB.LEADER) == 1:
            await asyncio.sleep(_DEPOSED_S if len(listed) > 1 else 0)
            return leader
        masters.forget(leader)
        await deadline.pause(f"master {leader.address} may have been deposed", "confirming that a tablet is lost")
