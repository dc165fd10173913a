"""The leader master's tasks on tablet servers: creating, altering and deleting replicas, re-replication and eviction.

A configuration change carries the index of the configuration on which it was decided. So a master that is deposed or
out of date changes nothing. May not touch: files. Runs on the event loop.
"""
import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final

from consensus.transport.codes import TabletError
from consensus.transport.service import SERVICE as CONSENSUS
from kudu_servers.base.attempts import FailedAttempts
from kudu_servers.base.flags import Flags
from kudu_servers.base.generic import printable
from kudu_servers.master.leader.catalog import Catalog, Tablet
from kudu_servers.master.leader.retrying_tasks import RetryingTasks
from kudu_servers.master.rules import replication, reports
from kudu_servers.master.rules.column_settings import version_column_of
from kudu_servers.master.rules.entries import TabletState
from kudu_servers.master.rules.placement import Candidate, Placer, shares_of
from kudu_servers.master.rules.replication import ReportedReplica
from kudu_servers.master.state.tservers import TServers
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.services import CallRefused
from kudu_storage.tablet.replica.copy.rules import DELETED, TOMBSTONED

_ADMIN: Final = "kudu.tserver.TabletServerAdminService"
# From about this age on, new replicas start elections by themselves. Requesting one later could depose their leader.
_FIRST_ELECTION_S: Final = 0.08
_RETRY_PAUSE_S_MIN, _RETRY_PAUSE_S_MAX = 0.1, 10.0
_RETRY_FORGOTTEN_S: Final = 60.0
_log = logging.getLogger(__name__)


class ReplicaTasks:
    """The tasks of one term. `on_altered` is called when a tablet has accepted a new schema version."""

    def __init__(self, flags: Flags, tservers: TServers, catalog: Catalog, tasks: RetryingTasks,
                 on_altered: Callable[[], None], attempts: FailedAttempts) -> None:
        self._flags, self._tservers, self._catalog, self._on_altered = flags, tservers, catalog, on_altered
        self._tasks, self._attempts = tasks, attempts
        self._random = Random()
        self._misreplicated: set[Tablet] = set()

    def candidates(self) -> list[Candidate]:
        """The servers that can take replicas."""
        return [one for one in self._tservers.candidates() if one.server not in self._catalog.in_maintenance]

    def placer(self, table: pb.SysTablesEntryPB) -> Placer:
        """Return a placer for the table's replicas. It passes over servers that would ignore its version column."""
        candidates = self.candidates()
        if version_column_of(table) is not None:
            candidates = [one for one in candidates if self._tservers.by_uuid[one.server].enforces_versions]
        return Placer(candidates, self._catalog.load, self._random)

    # -- creating ------------------------------------------------------------------------------------------------------
    def create(self, tablet: Tablet) -> None:
        made_at: dict[bytes, float] = {}
        for server in tablet.known.members:
            self._tasks.start(f"creating {tablet} on {printable(server)}",
                                partial(self._create, tablet, server, made_at))

    async def _create(self, tablet: Tablet, server: bytes, made_at: dict[bytes, float]) -> None:
        """Send CreateTablet. Once the tablet has a leader, a server without its replica gets a tablet copy instead."""
        entry, table, members = tablet.entry, tablet.table.entry, tablet.known.members
        if entry.state != TabletState.CREATING:
            return
        schema, partition_schema = tablet.table.layout
        tablet.shunned |= {server}
        await self._tasks.call(
            server, _ADMIN, "CreateTablet", TabletError.TABLET_ALREADY_EXISTS, table_id=tablet.table.id,
            tablet_id=tablet.id, table_name=tablet.table.name, schema=schema, partition=entry.partition,
            partition_schema=partition_schema, config=entry.consensus_state.committed_config,
            extra_config=table.extra_config, dimension_label=entry.dimension_label, table_type=table.table_type)
        tablet.shunned -= {server}
        made_at[server] = time.monotonic()
        if len(made_at) == len(members) > 1:
            self._tasks.start(f"starting the first leader election of {tablet}",
                                partial(self._elect, tablet, min(made_at.values())))

    async def _elect(self, tablet: Tablet, made_at: float) -> None:
        if tablet.entry.state == TabletState.CREATING and time.monotonic() - made_at < _FIRST_ELECTION_S:
            await self._tasks.call(tablet.known.members[0], CONSENSUS, "RunLeaderElection", tablet_id=tablet.id)

    # -- altering ------------------------------------------------------------------------------------------------------
    def alter(self, tablet: Tablet) -> None:
        """Send AlterSchema to the tablet's leader, if the tablet is behind its table's schema version."""
        if tablet.version < tablet.table.entry.version:
            # A new leader gets a task of its own, since the RPC to a stalled one lasts until its timeout.
            self._tasks.start(f"altering {tablet} on {printable(tablet.known.leader)}", partial(self._alter, tablet))

    async def _alter(self, tablet: Tablet) -> None:
        table, leader = tablet.table.entry, tablet.known.leader
        if not tablet.is_gone and tablet.version < table.version and self._tasks.can_reach(leader):
            await self._tasks.call(leader, _ADMIN, "AlterSchema", TabletError.TABLET_HAS_A_NEWER_SCHEMA,
                                     tablet_id=tablet.id, schema=table.schema, schema_version=table.version,
                                     new_table_name=tablet.table.name, new_extra_config=table.extra_config)
            tablet.version = max(tablet.version, table.version)
            self._on_altered()

    # -- deleting ------------------------------------------------------------------------------------------------------
    def delete(self, tablet: Tablet, server: bytes, config_index: int | None = None) -> None:
        """Delete a replica of a deleted tablet, or tombstone an evicted one unless its configuration is newer."""
        self._tasks.start(f"deleting {tablet} on {printable(server)}",
                            partial(self._delete, tablet, server, config_index))

    async def _delete(self, tablet: Tablet, server: bytes, config_index: int | None) -> None:
        how: dict[str, Any]
        if tablet.is_gone:
            how = {"delete_type": DELETED, "reason": printable(tablet.entry.state_msg)}
        elif server not in tablet.known.members and self._flags["master_tombstone_evicted_tablet_replicas"]:
            how = {"delete_type": TOMBSTONED, "cas_config_opid_index_less_or_equal": config_index,
                   "reason": f"evicted: not in the Raft configuration with opid_index {tablet.known.config_index}"}
        else:
            return
        if self._tasks.can_reach(server):
            await self._tasks.call(server, _ADMIN, "DeleteTablet", TabletError.TABLET_NOT_FOUND,
                                     TabletError.CAS_FAILED, TabletError.WRONG_SERVER_UUID, tablet_id=tablet.id, **how)

    def delete_unless_added(self, tablet: Tablet, server: bytes, term: int) -> None:
        """Tombstone a replica that was copied for a pending configuration, should a new leader abort that change."""
        self._tasks.start(f"checking that {printable(server)} was added to {tablet}",
                          partial(self._delete_unless_added, tablet, server, term))

    def delete_stray(self, tablet: Tablet, server: bytes, term: int) -> None:
        """Tombstone a replica that is in no configuration, unless it is added soon."""
        due_at = time.monotonic() + self._flags["follower_unavailable_considered_failed_sec"]

        async def attempt() -> None:
            await asyncio.sleep(due_at - time.monotonic())
            await self._delete_unless_added(tablet, server, term)

        self._tasks.start(f"deleting the stray replica of {tablet} on {printable(server)}", attempt)

    async def _delete_unless_added(self, tablet: Tablet, server: bytes, term: int) -> None:
        known = tablet.known
        if server in known.members or not self._tasks.can_reach(server):
            return
        if not tablet.is_gone:
            # The leader's last report may be older than the change, so only a response to a new request will do.
            response = await self._tasks.call(known.leader, CONSENSUS, "GetConsensusState", tablet_ids=[tablet.id])
            if not any(reports.has_no_pending_change(known, one.cstate, term) for one in response.tablets):
                raise CallRefused("the configuration change is neither committed nor aborted yet")
        self.delete(tablet, server, known.config_index)

    # -- re-replication ------------------------------------------------------------------------------------------------
    def rereplicate(self, tablet: Tablet) -> None:
        """Add or evict a replica if the health report in `tablet.replicas` requires it."""
        if tablet.replicas:
            self._misreplicated.add(tablet)
            self._tasks.start(f"re-replicating {tablet}", partial(self._rereplicate, tablet))

    def rereplicate_all(self) -> None:
        """Retry all tablets that are waiting for re-replication, after servers have come or gone."""
        tablets, self._misreplicated = self._misreplicated, set()
        for tablet in tablets:
            self.rereplicate(tablet)

    def misreplicated(self) -> set[Tablet]:
        """Return the tablets whose leaders have last reported unhealthy, missing or excess replicas."""
        self._misreplicated = {tablet for tablet in self._misreplicated if tablet.replicas}
        return self._misreplicated

    async def _rereplicate(self, tablet: Tablet) -> None:
        try:
            await self._change_config(tablet)
        except KuduStorageError as error:
            self._attempts.failed(printable(tablet.id), "change a tablet's Raft configuration", error)
            raise
        self._attempts.forget(printable(tablet.id))

    async def _change_config(self, tablet: Tablet) -> None:
        known, replicas = tablet.known, tablet.replicas
        self._catalog.expect(tablet, b"")
        if not replicas or not self._tasks.can_reach(known.leader):
            return
        if (change := self._next_change(tablet)) is not None:
            await self._tasks.call(known.leader, CONSENSUS, "ChangeConfig", TabletError.CAS_FAILED,
                                     tablet_id=tablet.id, cas_config_opid_index=known.config_index, **change)
            action = "re-replicating to" if change["type"] == "ADD_PEER" else "evicting the replica on"
            _log.info("%s: %s tablet server %s (%s)", tablet, action, printable(change["server"]["permanent_uuid"]),
                      change["type"])
            if tablet.replicas is replicas:
                tablet.replicas = []
        elif self._flags["catalog_manager_evict_excess_replicas"] and \
                replication.leader_must_step_down(self.with_duplicates(tablet, replicas), known.leader,
                                                  tablet.table.entry.num_replicas):
            await self._tasks.call(known.leader, CONSENSUS, "LeaderStepDown", tablet_id=tablet.id, mode="GRACEFUL")
            # A transfer that fails changes nothing that the leader would report, so look again after the backoff.
            raise CallRefused("its leader is marked for replacement and has not stepped down yet")

    def _next_change(self, tablet: Tablet) -> dict[str, Any] | None:
        """Return the ChangeConfigRequestPB fields for the tablet's next re-replication step, or None.

        Raises CallRefused if that step has to wait.
        """
        servers, factor = self._tservers.by_uuid, tablet.table.entry.num_replicas
        members = [servers[uuid] for uuid in tablet.known.members if uuid in servers]
        facts = replication.Facts(
            False, self._catalog.in_maintenance, {server.uuid for server in members if self._tservers.is_dead(server)},
            tablet.failed.union(uuid for uuid in tablet.known.members if uuid not in servers))
        reported = replication.failing_when_dead(tablet.replicas, facts)
        # A replica that is out of space counts as failed only if that finds it a better server, maybe on its machine.
        without_full = replication.failing_without_space(reported, {one.uuid for one in members if one.lacks_space})
        for assumed in dict.fromkeys((tuple(without_full), tuple(reported))):
            replicas = self.with_duplicates(tablet, assumed)
            spare = self._spare(tablet, replicas)
            if any(not servers[uuid].is_last_resort and uuid not in tablet.shunned for uuid in spare):
                facts = replace(facts, has_spare=True)
                break
        evicted = replication.to_evict(replicas, tablet.known.leader, factor, facts)
        if evicted is not None and self._flags["catalog_manager_evict_excess_replicas"]:
            tablet.shunned |= {evicted}
            return {"type": "REMOVE_PEER", "server": {"permanent_uuid": evicted}}
        if not spare or not replication.needs_another(replicas, factor, facts):
            return None
        if spare[0] in tablet.shunned:
            _back_off(tablet, spare[0])
        self._catalog.expect(tablet, spare[0])
        return {"type": "ADD_PEER", "server": {
            "permanent_uuid": spare[0], "member_type": "NON_VOTER", "attrs": {"promote": True},
            "last_known_addr": servers[spare[0]].registration.rpc_addresses[0]}}

    def _spare(self, tablet: Tablet, replicas: Sequence[ReportedReplica]) -> list[bytes]:
        """Return the server that would get the tablet's next replica, or none."""
        if not self._flags["master_add_server_when_underreplicated"]:
            return []
        servers, staying = self._tservers.by_uuid, replication.staying(replicas, self._catalog.in_maintenance)
        healthy = [servers[one.server] for one in replicas
                   if one.health == replication.Health.HEALTHY and not one.is_leaving and one.server in servers]
        spare = self.placer(tablet.table.entry).place(
            shares_of(tablet.entry.dimension_label, tablet.table.id, tablet.partition), 1, members=tablet.known.members,
            locations=[server.location for server in healthy], machines=self._tservers.machines(staying).names.values(),
            shunned=tablet.shunned)
        # A member that has yet to register with this master may turn out to be on the spare's machine.
        may_collide = self._tservers.may_lack_live_servers and not all(uuid in servers for uuid in staying)
        return [uuid for uuid in spare if not (may_collide and servers[uuid].machine)]

    def with_duplicates(self, tablet: Tablet, replicas: Sequence[ReportedReplica]) -> list[ReportedReplica]:
        """Return the replicas, with those marked that share a machine by the servers' latest registrations."""
        return replication.with_duplicates(replicas, tablet.known.leader, self._tservers.machines(tablet.known.members))


def _back_off(tablet: Tablet, server: bytes) -> None:
    """Raise CallRefused if it is too early to try a server again that has failed to keep a replica of the tablet.

    Adding and evicting a replica that fails at once both succeed, so the task's own backoff would never begin.
    """
    elapsed_s = time.monotonic() - tablet.retried_at
    if elapsed_s < tablet.retry_pause_s:
        raise CallRefused(f"its replica on tablet server {printable(server)} has failed, and no other server is better")
    last_pause_s = tablet.retry_pause_s if elapsed_s < _RETRY_FORGOTTEN_S else 0.0
    tablet.retried_at = time.monotonic()
    tablet.retry_pause_s = max(doubled_s(last_pause_s, _RETRY_PAUSE_S_MAX), _RETRY_PAUSE_S_MIN)
