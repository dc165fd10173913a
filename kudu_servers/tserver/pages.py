"""A tablet server's web pages and metrics: those of every server, its masters and its scanners."""
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from starlette.applications import Starlette

from kudu_servers.base.server import ServerBase
from kudu_servers.pages.app import make_app
from kudu_servers.pages.kudu_metrics.entities import KuduEntity
from kudu_servers.pages.kudu_metrics.formats import TABLET_SERVER
from kudu_servers.pages.metrics import Entity
from kudu_servers.pages.process import ProcessPages
from kudu_servers.pages.replica_metrics import ReplicaMetrics
from kudu_servers.pages.replicas import ReplicaPages
from kudu_servers.pages.scrape import wants_kudus
from kudu_servers.pages.server_entity import replica_counts, server_entity
from kudu_servers.pages.site import Page, Query, Row, Sections, Site
from kudu_servers.pages.tablet_entities import TabletEntities
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tserver.heartbeats import Heartbeater
from kudu_servers.tserver.scans import ScanService
from kudu_servers.tserver.scans.scanners import FINISHED_SCANS_MAX, ServerScanner


class TabletServerPages:
    def __init__(self, base: ServerBase, manager: TabletManager, scans: ScanService,
                 heartbeaters: Sequence[Heartbeater]) -> None:
        self._manager, self._scans, self._heartbeaters = manager, scans, heartbeaters
        self._site = Site("Tablet server", base)
        self._process = ProcessPages(self._site)
        self._replicas = ReplicaPages(self._site, manager, scanner_bytes=lambda: scans.memory_bytes)
        self._metrics = ReplicaMetrics(manager.host.shared.cache)
        self._tablet_entities = TabletEntities()

    def app(self, why_not_ready: Callable[[], str | None]) -> Starlette:
        scans = Page("scans", "Scans", self._scanners, {
            "finished_scans": f"The latest {FINISHED_SCANS_MAX}, newest first. Lookups of a single key in memory are "
                              "not listed."})
        return make_app(self._site, [Page("", "Overview", self._overview), *self._replicas.pages("Tablets"), scans,
                                     *self._process.pages()], self._measure, why_not_ready)

    def _overview(self, _: Query) -> Sections:
        return {"server": {**self._process.identity(), "quiescing": self._manager.host.quiescing},
                "masters": self._site.ask_each(lambda: self._heartbeaters, Heartbeater.standing),
                **self._replicas.overview(self._process.certificate_warnings())}

    def _scanners(self, _: Query) -> Sections:
        clock = self._site.base.loop.time

        def row(scanner: ServerScanner) -> Row:
            """Describe a scanner.

            Its id is omitted: with the id and the user name, any caller could continue the scan.
            """
            idle_s = None if scanner.idle_since is None else clock() - scanner.idle_since
            return {"tablet_id": scanner.tablet.tablet_id, "user": scanner.user, "checksum": scanner.is_checksum,
                    "calls": scanner.call_seq_id, "memory_bytes": scanner.charged_bytes, "idle_seconds": idle_s,
                    "rows": scanner.row_count, "time_seconds": clock() - scanner.began_at}

        finished, epoch = self._site.ask(lambda: (self._scans.finished_scans(), time.time() - clock()))
        return {"open_scanners": self._site.ask_each(self._scans.open_scanners, row),
                "finished_scans": [
                    {"tablet_id": scan.tablet_id, "user": scan.user[:256], "checksum": scan.is_checksum,
                     "outcome": scan.outcome.name, "rows": scan.row_count, "started_at": epoch + scan.began_at,
                     "time_seconds": scan.ended_at - scan.began_at} for scan in finished]}

    def _measure(self, query: Query) -> Iterator[Entity | KuduEntity]:
        yield from self._process.entities()
        yield Entity("scanners", {}, {"open": self._scans.active_count, "memory_bytes": self._scans.memory_bytes})
        found, site, scans = self._replicas.all(), self._site, self._scans
        for master in site.ask_each(lambda: self._heartbeaters, Heartbeater.standing):
            yield Entity("heartbeat", {"master": master["address"]},
                         {"registered": master["registered"], "leader": master["leads"]})
        yield from self._metrics.entities(found, query)
        if wants_kudus(query):
            scanned = site.ask_each(scans.open_scanners, lambda scanner: scanner.tablet.tablet_id)
            yield server_entity(site, TABLET_SERVER, self._manager.host.shared.cache, {
                **replica_counts(found, site.base.uuid), "active_scanners": len(scanned),
                "scanners_expired": scans.expired_count, "scanner_duration": site.ask(scans.scanner_durations)})
            yield from self._tablet_entities.of(found, Counter(scanned))
