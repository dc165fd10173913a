"""A master's first page: the cluster's health, its servers, replica lag, and the samples behind the graphs.

It is made from heartbeats and asks no tablet server, so it does not wait for one that hangs.
"""
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from operator import itemgetter
from typing import Final

from consensus.transport.addresses import join_address
from kudu_servers.base.generic import printable
from kudu_servers.base.heartbeat_extras import Lag
from kudu_servers.master.leader.catalog import Catalog, Table
from kudu_servers.master.state.load_history import INTERVAL_S, SPAN_S, History
from kudu_servers.master.state.tservers import UNRESPONSIVE_AFTER_S
from kudu_servers.master.views import trouble
from kudu_servers.master.views.ports import MasterState
from kudu_servers.master.views.servers import SeenServer, ServerViews, master_row
from kudu_servers.master.views.tables import WORST_FIRST, SeenTablet, consensus_url, see_tables, table_row
from kudu_servers.pages.process import ProcessPages
from kudu_servers.pages.replica_view import ReplicaView, address_of
from kudu_servers.pages.replicas import ReplicaPages
from kudu_servers.pages.site import Query, Row, Sections, Site, paced
from kudu_storage.common.report_text import counted

_LAG_WARNING_S: Final = 30.0
_CREATION_WARNING_S: Final = 30.0


class Overview:
    def __init__(self, site: Site, manager: MasterState, history: History, servers: ServerViews,
                 process: ProcessPages, replicas: ReplicaPages) -> None:
        self._site, self._manager, self._history = site, manager, history
        self._servers, self._process, self._replicas = servers, process, replicas

    def page(self, _: Query) -> Sections:
        site, manager = self._site, self._manager
        masters = [master_row(*pair) for pair in self._servers.masters_at_a_glance().items()]
        leader, replica = site.ask(lambda: manager.leader), next(iter(self._replicas.all()), None)
        catalog = None if leader is None else leader.catalog
        servers, now = self._servers.tablet_servers(catalog), time.time()
        tables = {} if catalog is None else see_tables(site, manager.tservers, catalog)
        rows = {table: table_row(table, tablets) for table, tablets in paced(tables.items())}
        lags = self._lags(servers, catalog)
        findings = [*_master_findings(masters, replica, now), *trouble.of_tablet_servers(servers, now),
                    *_catalog_findings(tables, rows, servers, now), *_lag_findings(lags, servers, now),
                    *trouble.of_certificates("master", join_address(*site.base.advertised[0]),
                                             site.base.keyring.expiries.by_source.values(), now, "masters")]
        if replica is not None and replica.state == "FAILED":
            findings.insert(0, {**trouble.finding("catalog replica", replica.names["table_name"], "UNAVAILABLE",
                                                  replica.text, None, "tablets"), **replica.names})
        findings += [trouble.finding("policy", "privileges", trouble.WARNING, warning, None, "varz?q=auth")
                     for warning in site.ask(lambda: list(manager.authorizer.warnings()))]
        findings.sort(key=lambda row: row["health"] == trouble.WARNING)
        leader_address = None if replica is None or replica.status is None else \
            address_of(replica.status, replica.leader)
        health = trouble.verdict(findings, leads=catalog is not None,
                                 has_leader=catalog is not None or leader_address is not None,
                                 unavailable_count=sum(row["unavailable"] for row in rows.values()))
        leader_url = next((row["url"] for row in masters if row["address"] == leader_address), None)
        return {
            "health": {**health, "leader_address": leader_address, "leader_url": leader_url, "checked_at": now},
            "trouble": findings,
            "cluster": {"cluster_id": manager.cluster_id,
                        **cluster_counts(servers, self._servers.unregistered_count(catalog),
                                         None if catalog is None else list(rows.values())),
                        **_totals(servers, list(rows.values()), lags)},
            "tablet_servers": [seen.row for seen in servers], "lag": lags, "masters": masters,
            "server": self._process.identity()}

    def samples(self, _: Query) -> Sections:
        """The graphs' data. Samples have monotonic times, so they keep their order when the system clock is set."""
        samples, now = self._site.ask(lambda: list(self._history.samples)), time.time()
        epoch = now - time.monotonic()
        return {"history": {"interval_seconds": INTERVAL_S, "span_seconds": SPAN_S, "checked_at": now},
                "samples": [{**sample._asdict(), "taken_at": round(epoch + sample.taken_at, 1)}
                            for sample in paced(samples) if epoch + sample.taken_at > now - SPAN_S]}

    def _lags(self, servers: Sequence[SeenServer], catalog: Catalog | None) -> list[Row]:
        """Return a row for each server whose replicas lag, with what all leaders report of it."""
        by_follower: defaultdict[bytes, list[tuple[Lag, Row]]] = defaultdict(list)
        for server, row, error in paced(servers):
            for lag in server.vitals.lags if server.vitals and error is None else ():
                by_follower[lag.follower].append((lag, row))
        addresses, rows = {seen.server.uuid: seen.row["address"] for seen in servers}, []
        for follower, reports in paced(by_follower.items()):
            worst, leader = max(reports, key=lambda report: report[0].age_ms)
            tablet = None if catalog is None else catalog.tablets.get(worst.tablet_id)
            rows.append({
                "address": addresses.get(follower), "uuid": printable(follower),
                "replicas": sum(lag.replica_count for lag, _ in reports), "lag_ops": sum(lag.ops for lag, _ in reports),
                "lag_bytes": sum(lag.size_bytes for lag, _ in reports), "lag_seconds": worst.age_ms / 1000,
                "tablet": printable(worst.tablet_id), "table_name": tablet and tablet.table.name,
                "leader_address": leader["address"],
                "leader_url": leader["url"] and consensus_url(leader["url"], worst.tablet_id)})
        return sorted(rows, key=itemgetter("lag_seconds"), reverse=True)


def cluster_counts(servers: Sequence[SeenServer], unregistered_count: int, tables: Sequence[Row] | None) -> Row:
    """Return the counts that the first page and the metrics share. `tables` is None on a follower.

    A master forgets dead servers when it restarts, so those that have replicas and are not registered count as dead.
    """
    dead_count = sum(seen.row["state"] == "DEAD" for seen in servers)
    counts = {"leads": tables is not None, "live_tablet_servers": len(servers) - dead_count,
              "dead_tablet_servers": dead_count + unregistered_count}
    if tables is None:
        return counts
    return {**counts, "tables": len(tables),
            **{name: sum(row[name] for row in tables) for name in ("tablets", "under_replicated", "unavailable")}}


def _totals(servers: Sequence[SeenServer], tables: Sequence[Row], lags: Sequence[Row]) -> Row:
    up = [seen.row for seen in servers if seen.error is None]
    measured = [row for row in up if row["memory_bytes"] is not None]
    unknown: Row = defaultdict(lambda: None)
    fullest = min((row for row in up if row["disk_capacity_bytes"]), default=unknown,
                  key=lambda row: row["disk_free_bytes"] / row["disk_capacity_bytes"])
    return {"responsive_tablet_servers": len(up), "unmeasured_tablet_servers": len(up) - len(measured),
            "rows": sum(row["rows"] or 0 for row in tables) if tables else None,
            "on_disk_bytes": sum(row["on_disk_bytes"] for row in tables) if tables else None,
            "lagging_replicas": sum(row["replicas"] for row in lags) if measured else None,
            "lag_seconds": max((row["lag_seconds"] for row in lags), default=0.0) if measured else None,
            "fullest_address": fullest["address"], "fullest_free_bytes": fullest["disk_free_bytes"],
            "fullest_capacity_bytes": fullest["disk_capacity_bytes"]}


def _master_findings(masters: Sequence[Row], replica: ReplicaView | None, now: float) -> Iterator[Row]:
    """A master that has failed an RPC is unavailable. The leader knows from Raft which ones hang, and since when."""
    peers = {peer["address"]: peer for peer in (replica.peers if replica else ())}
    for row in masters:
        silent_s = peers[row["address"]]["silent_seconds"] if row["address"] in peers else None
        if row["error"] is None and (silent_s or 0) >= UNRESPONSIVE_AFTER_S:
            row["error"] = "It does not respond to the leader master."
        if row["error"] is not None:
            yield trouble.finding("master", row["address"], "UNAVAILABLE", row["error"], silent_s and now - silent_s,
                                  "masters")


def _catalog_findings(tables: Mapping[Table, list[SeenTablet]], rows: Mapping[Table, Row],
                      servers: Sequence[SeenServer], now: float) -> Iterator[Row]:
    registered = {seen.server.uuid: seen.row["address"] for seen in servers}
    unregistered = trouble.unregistered_servers(paced(chain.from_iterable(tables.values())), registered.keys())
    addresses = registered | unregistered
    down_since = {seen.server.uuid: now - seen.row["silent_seconds"] for seen in servers if seen.error is not None}
    yield from trouble.of_unregistered(unregistered)
    for table in paced(sorted(tables, key=lambda table: WORST_FIRST.index(rows[table]["health"] or "HEALTHY"))):
        row, stalled_s = rows[table], time.monotonic() - table.progress_at
        yield from trouble.of_table(row, tables[table], addresses, down_since)
        if row["health"] == "CREATING" and stalled_s >= _CREATION_WARNING_S:
            yield trouble.finding("table", table.name, trouble.WARNING, "Its creation makes no progress.",
                                  now - stalled_s, trouble.table_link(row))


def _lag_findings(lags: Sequence[Row], servers: Sequence[SeenServer], now: float) -> Iterator[Row]:
    up = {seen.row["uuid"] for seen in servers if seen.error is None}
    for row in lags:
        if row["uuid"] in up and row["lag_seconds"] >= _LAG_WARNING_S:
            yield trouble.finding("tablet server", row["address"], trouble.WARNING,
                                  f"It lags behind the leaders of {counted(row['replicas'], 'tablet')}.",
                                  now - row["lag_seconds"], "#lag")
