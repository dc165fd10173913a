"""What the masters record about a tablet server: its maintenance mode and its registration."""

from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.servers import MASTER
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.cluster import Cluster


async def set_maintenance_mode(cluster: Cluster, uuid: str, is_on: bool, timeout_s: float, *,
                               allow_missing: bool = False) -> None:
    """Enter or leave maintenance mode. Raises ClusterError, also for an unknown server unless `allow_missing`."""
    request = pb.ChangeTServerStateRequestPB(
        change={"uuid": uuid, "change": "ENTER_MAINTENANCE_MODE" if is_on else "EXIT_MAINTENANCE_MODE"},
        handle_missing_tserver="ALLOW_MISSING_TSERVER" if allow_missing else None)
    await cluster.masters.call("ChangeTServerState", request, Deadline(timeout_s))


async def registrations(cluster: Cluster, uuid: str, timeout_s: float) -> list[pb.ListTabletServersResponsePB.Entry]:
    """Return each master's entry for a server, if it has one. Raises ClusterError unless all masters respond."""
    found = []
    for master in await all_masters(cluster, timeout_s):
        listed: pb.ListTabletServersResponsePB = await SingleServer(cluster.servers, master, timeout_s).call(
            MASTER, "ListTabletServers")
        found += [entry for entry in listed.servers if entry.instance_id.permanent_uuid == uuid.encode()]
    return found


async def unregister(cluster: Cluster, uuid: str, timeout_s: float, *, force: bool = False,
                     remove_state: bool = True) -> None:
    """Make all masters forget a server that they presume dead, or with `force` any server. Raises ClusterError.

    The maintenance mode is removed last, so that a server that may not be unregistered gets no new replicas.
    """
    request, errors = pb.UnregisterTServerRequestPB(uuid=uuid, force_unregister_live_tserver=force), []
    for master in await all_masters(cluster, timeout_s):
        try:
            await SingleServer(cluster.servers, master, timeout_s).call(MASTER, "UnregisterTServer", request)
        except ClusterError as error:
            errors.append(f" Unable to unregister the tserver from master {master}, status: "
                          f"{statuses.status_text(error.code, error.detail.removeprefix(f'{error.status}: '))}")
    if errors:
        raise statuses.cluster_error(statuses.REMOTE_ERROR, "".join(errors))
    if remove_state:
        await set_maintenance_mode(cluster, uuid, False, timeout_s)


async def all_masters(cluster: Cluster, timeout_s: float) -> list[Address]:
    """Return the given addresses, for a change that each master must make. Raises ClusterError if one is left out."""
    listed: pb.ListMastersResponsePB = await cluster.masters.call(
        "ListMasters", pb.ListMastersRequestPB(), Deadline(timeout_s))
    if len(listed.masters) > len(cluster.masters.addresses):
        raise statuses.cluster_error(
            statuses.INVALID_ARGUMENT, f"the cluster has {len(listed.masters)} masters, but only "
            f"{len(cluster.masters.addresses)} were given", advice="the addresses that `master list` prints")
    return list(cluster.masters.addresses)
