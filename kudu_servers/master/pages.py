"""A master's web pages and metrics: those of every server, its tables, and the cluster's servers (views/)."""
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from starlette.applications import Starlette

from kudu_servers.base.generic import printable
from kudu_servers.master.catalog_manager import CatalogManager
from kudu_servers.master.leader.catalog import Catalog
from kudu_servers.master.rules.column_settings import version_column_of
from kudu_servers.master.state.load_history import History
from kudu_servers.master.views.entities import dump_entities
from kudu_servers.master.views.overview import Overview, cluster_counts
from kudu_servers.master.views.range_policy import policy_sections
from kudu_servers.master.views.servers import ServerViews, master_row
from kudu_servers.master.views.tables import see_tables, see_tablets, table_row, tablet_row
from kudu_servers.pages.app import make_app
from kudu_servers.pages.kudu_metrics.entities import KuduEntity
from kudu_servers.pages.kudu_metrics.formats import MASTER
from kudu_servers.pages.metrics import Entity
from kudu_servers.pages.process import ProcessPages
from kudu_servers.pages.replica_metrics import ReplicaMetrics
from kudu_servers.pages.replicas import ReplicaPages
from kudu_servers.pages.schemas import column_rows
from kudu_servers.pages.scrape import wants_kudus
from kudu_servers.pages.server_entity import server_entity
from kudu_servers.pages.site import Page, Query, Row, Sections, Site, id_in, paced
from kudu_servers.pages.tablet_entities import TabletEntities
from kudu_storage.errors import NotFound, NotLeader
from kudu_storage.rpc.negotiation.certificates import certificates_of
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema

_HEALTH: Final = "Health is based on heartbeats and tablet reports. `kudu-storage cluster ksck` queries the replicas."
_STATE: Final = ("A server is unavailable as soon as it stops sending heartbeats. Its state becomes DEAD after "
                 "--tserver_unresponsive_timeout_ms; the master then places no replicas on it.")


class MasterPages:
    def __init__(self, catalog_manager: CatalogManager, history: History) -> None:
        self._manager, self._site = catalog_manager, Site("Master", catalog_manager.base)
        self._process = ProcessPages(self._site)
        self._replicas = ReplicaPages(self._site, catalog_manager.manager, has_sizes=False)
        self._metrics = ReplicaMetrics(catalog_manager.manager.host.shared.cache)
        self._tablet_entities = TabletEntities()
        self._servers = ServerViews(self._site, catalog_manager, history)
        self._overview = Overview(self._site, catalog_manager, history, self._servers, self._process, self._replicas)

    def app(self, why_not_ready: Callable[[], str | None]) -> Starlette:
        return make_app(self._site, [
            Page("", "Overview", self._overview.page, template="overview.html"),
            Page("history", "History", self._overview.samples, is_listed=False),
            Page("tables", "Tables", lambda _: {"tables": self._tables(self._catalog())}, {"tables": _HEALTH}),
            Page("table", "Table", self._table, {"tablets": _HEALTH}, is_listed=False),
            Page("tablet-servers", "Tablet servers", lambda _: {"tablet_servers": self._tablet_servers()},
                 {"tablet_servers": _STATE}),
            Page("masters", "Masters",
                 lambda _: {"masters": [master_row(*pair) for pair in self._servers.masters().items()]}),
            *self._replicas.pages("Catalog"), *self._process.pages()], self._measure, why_not_ready,
            {"dump-entities": partial(dump_entities, self._site, self._manager, self._servers),
             "ipki-ca-cert": self._authority, "ipki-ca-cert-pem": self._authority,
             "ipki-ca-cert-der": lambda: certificates_of(self._authority())[0]})

    def _authority(self) -> str:
        pem = self._site.wait_for(self._manager.keys.ca_pem)
        if not pem:
            raise NotLeader("this master does not have the cluster's CA certificate yet",
                            advice="the same URL on the leader master")
        return pem

    def _catalog_if_leading(self) -> Catalog | None:
        leader = self._site.ask(lambda: self._manager.leader)
        return None if leader is None else leader.catalog

    def _catalog(self) -> Catalog:
        catalog = self._catalog_if_leading()
        if catalog is None:
            raise NotLeader("only the leader master shows tables", advice="the Masters page, which links to the leader")
        return catalog

    def _counts(self) -> tuple[Row, list[Row]]:
        """Return the summary counts of the cluster, and a row of counts for each table."""
        catalog = self._catalog_if_leading()
        tables = None if catalog is None else self._tables(catalog)
        servers = self._servers
        counts = cluster_counts(servers.tablet_servers(catalog), servers.unregistered_count(catalog), tables)
        return counts, tables or []

    def _measure(self, query: Query) -> Iterator[Entity | KuduEntity]:
        yield from self._process.entities()
        found = self._replicas.all()
        yield from self._metrics.entities(found, query)
        counts, tables = self._counts()
        yield Entity("master", {}, counts)
        yield self._site.ask(self._policy_entity)
        if (catalog := self._catalog_if_leading()) is not None:
            yield from self._servers.registrations(catalog)
        for row in tables:
            yield Entity("table", {name: row[name] for name in ("table_id", "table_name")}, {
                name: row[name] for name in ("tablets", "under_replicated", "unavailable", "rows", "on_disk_bytes")
                if row[name] is not None})
        if wants_kudus(query):
            yield from self._kudu_entities(tables)
            yield from self._tablet_entities.of(found, {})

    def _policy_entity(self) -> Entity:
        authorizer = self._manager.authorizer
        reported = [server.enforces_access for server in authorizer.unenforcing_servers()]
        return Entity("policy", {}, {"checksum": authorizer.checksum, "unenforcing_servers": reported.count(False),
                                     "unverified_servers": reported.count(None)})

    def _kudu_entities(self, tables: list[Row]) -> Iterator[KuduEntity]:
        """Yield the server's entity and, on the leader, those of the tables that `_counts()` has returned."""
        cache, catalog = self._manager.manager.host.shared.cache, self._catalog_if_leading()
        if catalog is None:
            yield server_entity(self._site, MASTER, cache, {})
            return
        loads = [row["replicas"] or 0 for row in self._tablet_servers() if row["state"] == "LIVE"] or [0]
        yield server_entity(self._site, MASTER, cache, {"cluster_replica_skew": max(loads) - min(loads)})
        entries = dict(self._site.ask_each(catalog.tables.values, lambda table: (printable(table.id), table.entry)))
        for row in tables:
            if (entry := entries.get(row["table_id"])) is not None:
                yield KuduEntity("table", row["table_id"], {"table_name": row["table_name"]}, {
                    "column_count": len(entry.schema.columns), "schema_version": entry.version,
                    "on_disk_size": row["on_disk_bytes"],
                    **({} if row["rows"] is None else {"live_row_count": row["rows"]})})

    def _tablet_servers(self) -> list[Row]:
        return [seen.row for seen in self._servers.tablet_servers(self._catalog_if_leading())]

    def _tables(self, catalog: Catalog) -> list[Row]:
        return [table_row(*pair) for pair in paced(see_tables(self._site, self._manager.tservers, catalog).items())]

    def _table(self, query: Query) -> Sections:
        table_id, catalog = id_in(query), self._catalog()
        table = self._site.ask(lambda: catalog.tables.get(table_id.encode()))
        if table is None:
            raise NotFound(f"there is no table with the id {table_id:.80}")
        tablets, entry = see_tablets(self._site, self._manager.tservers, lambda: table.tablets), table.entry
        schema = Schema.from_pb(entry.schema)
        partitioning = PartitionSchema.from_pb(entry.partition_schema, schema)
        urls = {row["uuid"]: row["url"] for row in self._tablet_servers()}
        clock = self._site.ask(lambda: catalog.retention_clocks.by_table_id.get(table.id))
        policy = {} if clock is None else policy_sections(
            table, clock, {seen.tablet.partition.range_bounds for seen in tablets},
            self._manager.base.flags["table_locations_ttl_ms"] / 1000)
        settings = [{"name": field.name, "value": value} for field, value in entry.extra_config.ListFields()]
        if (version := version_column_of(entry)) is not None:
            settings.append({"name": "version_column", "value": version})
        return {
            "table": {**table_row(table, tablets), "owner": entry.owner, "comment": entry.comment,
                      "schema_version": entry.version, "created_at": entry.create_timestamp or None,
                      "altered_at": entry.alter_timestamp or None,
                      "settings": settings},
            **policy,
            "columns": column_rows(self._site, schema),
            "tablets": [tablet_row(seen, partitioning, urls) for seen in paced(tablets)]}
