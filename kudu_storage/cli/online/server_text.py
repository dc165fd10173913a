"""The columns of a server's `list` and `dump_memtrackers`. Pure, except that it uses the local time zone."""
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from kudu_storage.client.admin.rebalancing.machines import machine_of
from kudu_storage.client.cluster import statuses
from kudu_storage.common.protos import enum_name, pb


def responding(servers: Iterable[Any], warn: Callable[[str], None]) -> list[Any]:
    """Return the listed servers that have no error, and warn of each other one. Only masters are listed with errors."""
    found = []
    for server in servers:
        if "error" in server.DESCRIPTOR.fields_by_name and server.HasField("error"):
            warn(f"a master does not respond: {statuses.error_of(server.error)}")
        else:
            found.append(server)
    return found


def _addresses(addresses: Iterable[Any]) -> str:
    return ",".join(f"{one.host}:{one.port}" for one in addresses)


def _start_time(server: Any) -> str:
    if not server.registration.HasField("start_time"):
        return "<unknown>"
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(server.registration.start_time))


# A kudu.ServerEntryPB or a kudu.master.ListTabletServersResponsePB.Entry as text.
_OF_BOTH: Final[dict[str, Callable[[Any], str]]] = {
    "uuid": lambda server: server.instance_id.permanent_uuid.decode(),
    "seqno": lambda server: str(server.instance_id.instance_seqno),
    "rpc-addresses": lambda server: _addresses(server.registration.rpc_addresses),
    "http-addresses": lambda server: _addresses(server.registration.http_addresses),
    "version": lambda server: server.registration.software_version,
    "start-time": _start_time,
}
TABLET_SERVER_COLUMNS: Final = _OF_BOTH | {
    "heartbeat": lambda server: f"{server.millis_since_heartbeat}ms",
    "location": lambda server: server.location or "<none>",
    "machine": lambda server: machine_of(server.registration) or "<none>",
    "state": lambda server: enum_name("kudu.master.TServerStatePB", server.state),
}
MASTER_COLUMNS: Final = _OF_BOTH | {
    "cluster-id": lambda server: server.cluster_id,
    "role": lambda server: enum_name("kudu.consensus.RaftPeerPB.Role", server.role),
    "member-type": lambda server: enum_name("kudu.consensus.RaftPeerPB.MemberType", server.member_type),
}
MEM_TRACKER_COLUMNS: Final = ("id", "parent_id", "limit", "current consumption", "peak_consumption")


def mem_tracker_rows(tracker: pb.MemTrackerPB) -> Iterator[tuple[str, ...]]:
    """Yield a row for a tracker and for each one below it, in the order of Kudu's tool."""
    yield (tracker.id, tracker.parent_id if tracker.HasField("parent_id") else "<none>", str(tracker.limit),
           str(tracker.current_consumption), str(tracker.peak_consumption))
    for child in reversed(tracker.child_trackers):
        yield from mem_tracker_rows(child)
