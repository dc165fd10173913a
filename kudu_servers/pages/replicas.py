"""The pages of a server's replicas: all of them, one of them, its consensus state, its log, and their memory."""
import contextlib
from collections import Counter
from collections.abc import Callable, Sequence
from operator import itemgetter

from consensus.raft.configuration import Config
from kudu_servers.pages.anchors import anchor_rows, segment_rows
from kudu_servers.pages.memory import memory_sections
from kudu_servers.pages.metrics import summary
from kudu_servers.pages.replica_view import ReplicaView, address_of, stages_of
from kudu_servers.pages.schemas import column_rows, key_text, partition_text
from kudu_servers.pages.site import Page, Query, Row, Sections, Site, id_in, paced
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_storage.errors import KuduStorageError, NotFound
from kudu_storage.tablet.maintenance.facts import MemoryFacts
from kudu_storage.tablet.maintenance.policies import possible_actions
from kudu_storage.tablet.replica.lifecycle.maintained import MaintainedTablet
from kudu_storage.tablet.replica.replicated.store import ReplicaStore


class ReplicaPages:
    """The pages about a tablet manager's replicas. has_sizes: the server keeps the replicas' sizes up to date."""

    def __init__(self, site: Site, manager: TabletManager, *, has_sizes: bool = True,
                 scanner_bytes: Callable[[], int] = int) -> None:
        self._scanner_bytes = scanner_bytes
        self._has_sizes = has_sizes
        self._site, self._shared, self._manager = site, manager.host.shared, manager

    def pages(self, title: str) -> list[Page]:
        """Return the pages. `title` is that of the list of replicas."""
        held = "Held is the size of the closed WAL segments that the anchor keeps from log GC."
        return [
            Page("tablets", title, self._tablets),
            Page("tablet", "Tablet", self._tablet, is_listed=False, is_of_tablet=True, notes={
                "stages": "Latency of write batches since the replica was opened. Only leaders queue and replicate.",
                "possible_maintenance": "Maintenance operations that could run now, and what each would free."}),
            Page("tablet-consensus-status", "Consensus", self._consensus, is_listed=False, is_of_tablet=True),
            Page("log-anchors", "Log anchors", self._anchors, is_of_tablet=True, notes={
                "anchors": f"The first anchor determines how much of the WAL is retained. {held}",
                "logs": f"The lowest anchor of each tablet's WAL. {held}"}),
            Page("memz", "Memory", self._memory, {"parts": "They add up to the resident size of the process."})]

    def all(self) -> list[ReplicaView]:
        views = self._site.ask_each(lambda: self._manager.replicas, self._view_of)
        return [self._sized(seen) for seen in views if seen is not None]

    def _sized(self, seen: ReplicaView) -> ReplicaView:
        if not self._has_sizes and seen.tablet is not None:
            seen.sizes = seen.tablet.sizes()
        return seen

    def _view_of(self, tablet_id: str) -> ReplicaView | None:
        replica = self._manager.replicas.get(tablet_id)
        if replica is None:
            return None
        return ReplicaView(tablet_id, replica.state.name, replica.text, replica.superblock, replica.sizes,
                           replica.tablet).capture(self._shared)

    def _one(self, query: Query) -> ReplicaView:
        tablet_id = id_in(query)
        seen = self._site.ask(lambda: self._view_of(tablet_id))
        if seen is None:
            raise NotFound(f"this server has no replica of tablet {tablet_id:.80}")
        return self._sized(seen)

    # -- all of them ---------------------------------------------------------------------------------------------------
    def overview(self, warnings: Sequence[str]) -> Sections:
        """`warnings` concern the whole server, and come before the trouble of its replicas."""
        found = self.all()
        states = Counter(seen.state.lower() for seen in found)
        return {"replicas": {"all": len(found), "running": 0, "failed": 0, **states,
                             "leading": sum(seen.leader == self._site.base.uuid for seen in found),
                             "rows": sum(seen.sizes[1] for seen in found),
                             "on_disk_bytes": sum(seen.sizes[0] for seen in found)},
                "trouble": [*({"tablet_id": None, "table_name": None, "error": text} for text in warnings),
                            *({**seen.names, "error": text} for seen in paced(found) for text in _troubles(seen))]}

    def _tablets(self, _: Query) -> Sections:
        return {"replicas": sorted(map(_replica_row, paced(self.all())), key=itemgetter("table_name", "tablet_id"))}

    def _memory(self, _: Query) -> Sections:
        return memory_sections(self._site, self._shared, self.all(), self._scanner_bytes())

    # -- one of them ---------------------------------------------------------------------------------------------------
    def _tablet(self, query: Query) -> Sections:
        seen = self._one(query)
        if seen.tablet is None:
            return {"replica": _replica_row(seen)}
        view = seen.tablet.rows.view
        return {"replica": {**_replica_row(seen), "schema_version": view.schema_version},
                "stages": [{"stage": name, **summary(found)} for name, found in stages_of(seen.tablet).items()],
                "columns": column_rows(self._site, view.schema), **self._stores(seen.tablet.store)}

    def _stores(self, store: ReplicaStore) -> Sections:
        facts, scheduler = MaintainedTablet(store.kept, store.log, store.maintenance).facts(), self._shared.scheduler
        if facts is None:
            return {}
        deltas = {found.rowset_id: found for found in facts.deltas}
        memory = MemoryFacts(scheduler.used_bytes, scheduler.memory_budget_bytes)
        return {
            "in_memory": [{"store": one.name, "size_bytes": one.memory_bytes, "first_index": one.anchor.log_index}
                          for one in facts.stores],
            "rowsets": [{"rowset": one.id, "rows": deltas[one.id].live_row_count, "on_disk_bytes": one.disk_bytes,
                         "redo_files": len(deltas[one.id].redos), "undo_files": len(deltas[one.id].undos),
                         "first_key": key_text(self._site, store.rows.schema, one.min_key),
                         "last_key": key_text(self._site, store.rows.schema, one.max_key)}
                        for one in paced(facts.rowsets)],
            "possible_maintenance": [one.to_json() for one in possible_actions(facts, scheduler.policy, memory=memory)]}

    def _consensus(self, query: Query) -> Sections:
        seen = self._one(query)
        status, tablet = seen.status, seen.tablet
        if status is None or tablet is None:
            return {"replica": _replica_row(seen)}
        failures = {one.name: one.text for one in self._site.ask(tablet.peer_failures.all) if not one.over}
        return {
            "replica": _replica_row(seen),
            "raft": {"term": status.term, "leader_address": address_of(status, seen.leader), "leader": seen.leader,
                     "voted_for_address": address_of(status, status.voted_for), "voted_for": status.voted_for,
                     "failed_elections": status.failed_elections, "quiescing": status.quiescing,
                     "config_index": status.committed_config.opid_index},
            "watermarks": {"last_operation": str(status.last), "durable": status.durable_index,
                           "committed": status.commit_index, "applied": seen.applied_index,
                           "on_all_replicas": status.all_replicated_index or None},
            "followers": list(seen.peers),
            "committed_config": _member_rows(status.committed_config, failures),
            "pending_config": _member_rows(status.pending_config, failures)}

    def _anchors(self, query: Query) -> Sections:
        shared = self._shared
        policy = shared.scheduler.policy
        after_s = policy.maintenance.flush_after_s if policy.enabled else None
        if "id" not in query:
            return {"logs": self._lowest_anchors(after_s)}
        seen = self._one(query)
        if seen.tablet is None:
            return {"replica": _replica_row(seen)}
        return {"replica": _replica_row(seen), "anchors": anchor_rows(seen, seen.tablet.store, after_s),
                "segments": segment_rows(seen.tablet.store.log)}

    def _lowest_anchors(self, flush_after_s: float | None) -> list[Row]:
        rows: list[Row] = []
        for seen in paced(self.all()):
            if seen.tablet is not None:
                with contextlib.suppress(KuduStorageError):     # it has stopped; the list of tablets says why
                    store = seen.tablet.store
                    rows += [{**seen.names, "log_bytes": store.log.bytes_from([0])[0],
                              **{name: lowest[name] for name in ("held_bytes", "owner", "age_seconds", "released_by")}}
                             for lowest in anchor_rows(seen, store, flush_after_s)[:1]]
        return sorted(rows, key=itemgetter("held_bytes", "log_bytes"), reverse=True)


def _replica_row(seen: ReplicaView) -> Row:
    status = seen.status
    return {**seen.names, "partition": partition_text(seen.superblock), "state": seen.state,
            "role": None if status is None else status.role.name,
            "leader_address": None if status is None else address_of(status, seen.leader),
            "rows": seen.sizes[1], "on_disk_bytes": seen.sizes[0],
            "worst_lag_ops": max((peer["lag_ops"] for peer in seen.peers), default=None),
            "status": seen.text if status is None else None}


def _troubles(seen: ReplicaView) -> list[str]:
    if seen.state == "FAILED":
        return [seen.text]
    if seen.status is not None and seen.leader is None:
        return ["the replica knows no leader"]
    return [f"peer {peer['address']} ({peer['peer']}): {peer['last_error']}" for peer in seen.peers if peer["failing"]]


def _member_rows(config: Config | None, failures: dict[str, str]) -> list[Row]:
    return [{"address": peer.address, "peer": peer.peer_id, "type": peer.member_type.name, "promote": peer.promote,
             "replace": peer.replace, "error": failures.get(peer.peer_id)} for peer in (config.peers if config else ())]
