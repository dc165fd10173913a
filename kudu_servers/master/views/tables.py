"""The health of tablets and tables, by the rule of ksck (client/admin/tablet_health.py), from heartbeats alone.

Catalog entries are replaced and never modified, so the event loop passes them to the web threads without copying.
"""
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple
from urllib.parse import quote

from kudu_servers.base.generic import printable
from kudu_servers.master.leader.catalog import Catalog, Table, Tablet
from kudu_servers.master.rules.entries import CREATING_STATES, is_soft_deleted
from kudu_servers.master.rules.replication import Health
from kudu_servers.master.state.tservers import TServers
from kudu_servers.master.views.servers import address_text
from kudu_servers.pages.site import Row, Site, paced
from kudu_storage.client.admin.tablet_health import tablet_health
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.schema.partition import PartitionSchema

WORST_FIRST: Final = ("UNAVAILABLE", "UNDER_REPLICATED", "RECOVERING", "CREATING", "HEALTHY")
_FAILED: Final = (Health.FAILED, Health.FAILED_UNRECOVERABLE)


class SeenTablet(NamedTuple):
    """A snapshot of a tablet's state. Outside the event loop, only immutable values of `tablet` are used."""

    tablet: Tablet
    entry: "pb.SysTabletsEntryPB"
    disk_bytes: int
    row_count: int | None
    degraded_at: float
    health: str
    lost: tuple[bytes, ...] = ()    # servers that are unavailable, or whose replica has failed or is not running
    is_short: bool = False          # it is available, but lacks a voter; it may be RECOVERING
    is_unavailable: bool = False    # it has no majority or no leader; it may be RECOVERING too


def see_tablets(site: Site, tservers: TServers, tablets: Callable[[], Iterable[Tablet]]) -> list[SeenTablet]:
    """Return those of the tablets that are not deleted."""
    servers = site.ask_each(tservers.by_uuid.values,
                            lambda one: (one.uuid, tservers.is_responsive(one), tservers.is_dead(one)))
    up = {uuid for uuid, is_up, _ in servers if is_up}
    live = {uuid for uuid, _, is_dead in servers if not is_dead}
    return list(filter(None, site.ask_each(tablets, lambda one: None if one.is_gone else SeenTablet(
        one, one.entry, one.disk_bytes, one.row_count, one.degraded_at, *_health(one, up, live)))))


def see_tables(site: Site, tservers: TServers, catalog: Catalog) -> dict[Table, list[SeenTablet]]:
    """Return the tables that are not deleted, by name, with their tablets."""
    tables = site.ask(lambda: list(catalog.tables.values()))
    found: dict[Table, list[SeenTablet]] = {
        table: [] for table in sorted(paced(tables), key=lambda table: table.name) if not table.is_removed}
    for seen in paced(see_tablets(site, tservers, catalog.tablets.values)):
        if seen.tablet.table in found:
            found[seen.tablet.table].append(seen)
    return found


def _health(tablet: Tablet, up: set[bytes], live: set[bytes]) -> tuple[str, tuple[bytes, ...], bool, bool]:
    if tablet.entry.state in CREATING_STATES:
        return "CREATING", (), False, False
    known, factor = tablet.known, tablet.table.entry.num_replicas
    if known.leader and len(known.members) == factor and up.issuperset(known.members) and \
            not (tablet.replicas or tablet.failed or tablet.not_running):       # as most are
        return "HEALTHY", (), False, False
    failed = tablet.failed.union(tablet.not_running, (one.server for one in tablet.replicas if one.health in _FAILED))
    voters = {peer.permanent_uuid for peer in tablet.entry.consensus_state.committed_config.peers
              if peer.member_type == peer.VOTER}
    lost = tuple(one for one in known.members if one not in up or one in failed)
    sound = voters.difference(lost)
    # A majority replaces a lost leader within seconds. If the leader's server is presumed dead by now, it has failed
    # to. Voters without a leader do not count as running: heartbeats cannot show whether they reach each other.
    has_leader = bool(known.leader) and known.leader in live
    running_count = len(sound) if has_leader else 0
    health, _ = tablet_health(
        replication_factor=factor, voter_count=len(voters), running_count=running_count, leader_count=int(has_leader),
        copying_count=sum(one in tablet.copying and one in up for one in known.members), conflict_count=0)
    is_available = is_majority(running_count, len(voters))
    return health.name, lost, is_available and len(sound) < max(factor, len(voters)), not is_available


def table_row(table: Table, tablets: list[SeenTablet]) -> Row:
    entry, healths, rows = table.entry, {seen.health for seen in tablets}, [seen.row_count for seen in tablets]
    state = "SOFT_DELETED" if is_soft_deleted(entry) else enum_name("kudu.master.SysTablesEntryPB.State", entry.state)
    return {"table_id": printable(table.id), "table_name": table.name, "state": state,
            "health": min(healths, key=WORST_FIRST.index, default=None), "replication_factor": entry.num_replicas,
            "tablets": len(tablets), "under_replicated": sum(seen.is_short for seen in tablets),
            "unavailable": sum(seen.is_unavailable for seen in tablets),
            "rows": None if None in rows else sum(filter(None, rows)),
            "on_disk_bytes": sum(seen.disk_bytes for seen in tablets)}


def tablet_row(seen: SeenTablet, partitioning: PartitionSchema, urls: dict[str, str | None]) -> Row:
    state = seen.entry.consensus_state
    url = urls.get(state.leader_uuid)
    return {"tablet": printable(seen.tablet.id), "partition": partitioning.describe(seen.tablet.partition),
            "health": seen.health, "rows": seen.row_count, "on_disk_bytes": seen.disk_bytes, "term": state.current_term,
            "replicas": [{"address": address_text(peer.last_known_addr),
                          "role": "LEADER" if printable(peer.permanent_uuid) == state.leader_uuid
                          else "FOLLOWER" if peer.member_type == peer.VOTER else "LEARNER",
                          "trouble": "LOST" if peer.permanent_uuid in seen.lost else None}
                         for peer in state.committed_config.peers],
            "leader_url": url and consensus_url(url, seen.tablet.id)}


def consensus_url(server_url: str, tablet_id: bytes) -> str:
    return f"{server_url}tablet-consensus-status?id={quote(tablet_id, safe='')}"
