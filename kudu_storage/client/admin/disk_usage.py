"""How large a surveyed cluster's tablets are, and how much space its tablet servers have for them. Pure."""
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from statistics import fmean

from kudu_storage.client.admin.health import Report, SurveyedServer, TabletReport
from kudu_storage.client.admin.rebalancing.sizes import Usage


def size_of(tablet: TabletReport) -> int:
    """Return the bytes of the largest replica. Any of them may be the one that a move copies."""
    return max((one.status.estimated_on_disk_size for one in tablet.replicas if one.status is not None), default=0)


def usages_of(report: Report, servers: Sequence[SurveyedServer], free_percent_min: float = 0) -> dict[str, Usage]:
    """Return the usage of these servers by UUID. Those that share a disk each get an equal part of it."""
    sizes, surveyed = Counter[str](), {tablet.id for tablet in report.tablets}
    for tablet in report.tablets:
        sizes.update(dict.fromkeys(tablet.master_members.voters, size_of(tablet)))
    sharer_counts = Counter(disk for server in servers for disk in _disks_of(server))
    stored = defaultdict(list)      # the bytes of each server that has just these disks
    for server in servers:
        sizes[server.uuid] += _stored_bytes(server, server.replicas.keys() - surveyed)
        stored[frozenset(_disks_of(server))].append(_stored_bytes(server, server.replicas))

    def usage_of(server: SurveyedServer) -> Usage:
        if not server.disks:
            return Usage(sizes[server.uuid])
        free, room = [], []
        for name, disk in zip(_disks_of(server), server.disks, strict=True):
            kept_bytes = max(disk.reserved_bytes, disk.capacity_bytes * free_percent_min / 100)
            free.append((disk.free_bytes - disk.reserved_bytes) / sharer_counts[name])
            room.append((disk.free_bytes - kept_bytes) / sharer_counts[name])
        capacity_bytes = max(fmean(stored[frozenset(_disks_of(server))]) + _total(free), 1)
        return Usage(sizes[server.uuid], capacity_bytes, _total(free), -1 if server.lacks_space else _total(room))

    return {server.uuid: usage_of(server) for server in servers}


def _total(spaces: Sequence[float]) -> float:
    """New blocks avoid a full disk, so its deficit counts only if no other disk has space."""
    return sum(space for space in spaces if space > 0) or max(spaces)


def _disks_of(server: SurveyedServer) -> list[tuple[str, int]]:
    return [(server.machine or server.address.rpartition(":")[0], disk.device) for disk in server.disks]


def _stored_bytes(server: SurveyedServer, tablet_ids: Iterable[str]) -> int:
    return sum(server.replicas[tablet_id].estimated_on_disk_size for tablet_id in tablet_ids)
