"""Automatic rebalancing of replicas and leaders on the leader master, with the planner of `cluster rebalance`.

- Nothing moves while the cluster is unhealthy. A round begins only if every tablet is fully replicated, and no server
  is doubtful or in maintenance mode. It ends as soon as that changes, other than by its own moves.
- A move is one configuration change, which re-replication finishes. So it does not depend on this master's term.
- Both kinds of rounds run in one task, so leaders are not moved while replicas are.
May not touch: files. Runs on the event loop; planning runs in a thread.
"""
import asyncio
import logging
import time
from collections.abc import Iterable
from typing import Final

from consensus.transport.service import SERVICE as CONSENSUS
from kudu_servers.master.leader.catalog import Tablet
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.rules.entries import is_soft_deleted
from kudu_servers.master.rules.replication import is_fully_replicated, staying
from kudu_servers.master.rules.reports import Known
from kudu_storage.client.admin.rebalancing.layout import TabletLayout
from kudu_storage.client.admin.rebalancing.leaders import plan_transfers
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.client.admin.rebalancing.replicas import Goals, Move, plan_moves
from kudu_storage.client.admin.rebalancing.schedule import Schedule
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import KuduStorageError

_BATCH_SIZE: Final = 1000       # tablets; the event loop runs between two batches
_HEALTH_CHECK_S: Final = 1.0
_log = logging.getLogger(__name__)


class _Obstacle(Exception):
    """The reason why a round does not begin, or ends early."""


class AutoRebalancer:
    """The rounds of one term."""

    def __init__(self, leader: Leader) -> None:
        self._leader, self._flags, self._tasks = leader, leader.flags, leader.retrying
        self._rounds = {"auto_rebalancing": self._move_replicas, "auto_leader_rebalancing": self._move_leaders}
        self._ended_at = dict.fromkeys(self._rounds, time.monotonic())
        self._last_obstacle = ""

    def start_if_due(self) -> None:
        if any(map(self._is_due, self._rounds)):
            self._tasks.start("automatic rebalancing", self._run)

    def _is_due(self, kind: str) -> bool:
        return bool(self._flags[f"{kind}_enabled"]
                    and time.monotonic() - self._ended_at[kind] >= self._flags[f"{kind}_interval_seconds"])

    async def _run(self) -> None:
        for kind in filter(self._is_due, self._rounds):
            try:
                await self._rounds[kind]()
                self._last_obstacle = ""
            except (_Obstacle, KuduStorageError) as obstacle:
                if str(obstacle) != self._last_obstacle:
                    _log.info("rebalancing is paused: %s", obstacle)
                self._last_obstacle = str(obstacle)
            finally:
                self._ended_at[kind] = time.monotonic()

    # -- the state of the cluster --------------------------------------------------------------------------------------
    def _locations(self) -> dict[str, str]:
        """Return the location of each live server. Raises _Obstacle unless they all can take replicas."""
        leader = self._leader
        live = [server for server in leader.tservers.by_uuid.values() if not leader.tservers.is_dead(server)]
        for server in live:
            if server.uuid in leader.catalog.in_maintenance:
                raise _Obstacle(f"{server} is in maintenance mode")
            if server.lacks_space:
                raise _Obstacle(f"{server} is out of disk space")
            if server.is_doubtful or server.reported_term != leader.term:
                raise _Obstacle(f"{server} has stopped sending heartbeats, or has not reported its replicas yet")
        return {server.uuid.decode(): server.location for server in live}

    def _machines(self) -> Machines[str]:
        return Machines({_text(uuid): server.machine for uuid, server in self._leader.tservers.by_uuid.items()})

    def _is_healthy(self, tablet: Tablet, servers: Iterable[str]) -> bool:
        """A replica that is to be replaced, as the source of a failed move is, is harmless if it has nowhere to go."""
        factor, members = tablet.table.entry.num_replicas, tablet.known.members
        if not tablet.failed.isdisjoint(members) or len(members) != factor:
            return False
        if tablet.last_healthy_report is not None:
            return True
        machines = self._leader.tservers.machines(self._leader.tservers.by_uuid)
        return is_fully_replicated([replica._replace(replace=False) for replica in tablet.replicas], factor) and \
            not machines.spares(map(_bytes, servers), members, staying(tablet.replicas))

    async def _layouts(self, locations: dict[str, str], *, with_soft_deleted: bool = True) -> list[TabletLayout]:
        """Return all tablets. Raises _Obstacle unless they all are healthy."""
        layouts = []
        for number, tablet in enumerate(list(self._leader.catalog.tablets.values()), 1):
            if number % _BATCH_SIZE == 0:
                await asyncio.sleep(0)
            if tablet.is_gone:
                continue
            servers = tuple(map(_text, tablet.known.members))
            if not self._is_healthy(tablet, locations) or not all(server in locations for server in servers):
                raise _Obstacle(f"{tablet} is not fully replicated")
            if with_soft_deleted or not is_soft_deleted(tablet.table.entry):
                layouts.append(TabletLayout(_text(tablet.id), (_text(tablet.table.id),), servers,
                                            _text(tablet.known.leader)))
        return layouts

    def _tablet(self, tablet_id: str) -> Tablet:
        tablet = self._leader.catalog.tablets.get(_bytes(tablet_id))
        if tablet is None or tablet.is_gone:
            raise _Obstacle(f"tablet {tablet_id} was deleted")
        return tablet

    # -- replicas ------------------------------------------------------------------------------------------------------
    async def _move_replicas(self) -> None:
        flags, locations, machines = self._flags, self._locations(), self._machines()
        moves = await in_thread(plan_moves, await self._layouts(locations), locations, Goals(
            load_imbalance_threshold=flags["auto_rebalancing_load_imbalance_threshold"]), machines)
        if not moves:
            return
        _log.info("rebalancing: moving %d replicas", len(moves))
        schedule = Schedule(moves, flags["auto_rebalancing_max_moves_per_server"])
        running: dict[Tablet, tuple[Move, Known]] = {}

        def finished() -> list[Tablet]:
            return [tablet for tablet, (_, before) in running.items() if _has_moved(tablet, before)]

        while running or schedule.waiting_count:
            if not flags["auto_rebalancing_enabled"]:
                raise _Obstacle("--auto_rebalancing_enabled was turned off")
            if (self._locations(), self._machines().names) != (locations, machines.names):
                raise _Obstacle("a tablet server has joined or left the cluster")
            # An election leaves a tablet's health unknown for a moment, so this does not end the round.
            if all(self._is_healthy(one, locations) for one in self._leader.tasks.misreplicated() - running.keys()):
                for move in schedule.start_more():
                    tablet = self._tablet(move.tablet_id)
                    running[tablet] = move, tablet.known
                    await self._begin(tablet, move)
            await self._leader.changed.until(finished, _HEALTH_CHECK_S)
            for tablet in finished():
                schedule.finish(running.pop(tablet)[0])
        _log.info("rebalancing: moved %d replicas", len(moves))

    async def _begin(self, tablet: Tablet, move: Move) -> None:
        """Begin a move with one configuration change. Raises _Obstacle or KuduStorageError."""
        known, source, target = tablet.known, _bytes(move.source), _bytes(move.target)
        server = self._leader.tservers.by_uuid.get(target)
        if server is None or source not in known.members or target in known.members or \
                len(known.members) != tablet.table.entry.num_replicas:
            raise _Obstacle(f"the replicas of {tablet} have changed since the moves were planned")
        await self._tasks.call(
            known.leader, CONSENSUS, "BulkChangeConfig", tablet_id=tablet.id, cas_config_opid_index=known.config_index,
            config_changes=[{"type": "MODIFY_PEER", "peer": {"permanent_uuid": source, "attrs": {"replace": True}}},
                            {"type": "ADD_PEER", "peer": {
                                "permanent_uuid": target, "member_type": "NON_VOTER", "attrs": {"promote": True},
                                "last_known_addr": server.registration.rpc_addresses[0]}}])
        _log.info("%s: rebalancing moves the replica on tablet server %s to %s", tablet, move.source, server)

    # -- leaders -------------------------------------------------------------------------------------------------------
    async def _move_leaders(self) -> None:
        layouts = await self._layouts(
            self._locations(), with_soft_deleted=not self._flags["leader_rebalancing_ignore_soft_deleted_tables"])
        for transfer in await in_thread(plan_transfers, layouts,
                                        self._flags["leader_rebalancing_max_moves_per_round"]):
            locations, tablet = self._locations(), self._tablet(transfer.tablet_id)
            if tablet.known.leader == _bytes(transfer.leader) and self._is_healthy(tablet, locations):
                await self._tasks.call(tablet.known.leader, CONSENSUS, "LeaderStepDown", tablet_id=tablet.id,
                                       mode="GRACEFUL", new_leader_uuid=_bytes(transfer.successor))
                _log.info("%s: leader rebalancing: transferring leadership from tablet server %s to %s", tablet,
                          transfer.leader, transfer.successor)


def _has_moved(tablet: Tablet, before: Known) -> bool:
    """Return whether a tablet is back to its number of replicas. If the copy failed, another server may have got it."""
    return tablet.is_gone or (tablet.known.config_index > before.config_index and
                              len(tablet.known.members) <= max(len(before.members), tablet.table.entry.num_replicas))


def _text(identifier: bytes) -> str:
    return identifier.decode("latin-1")


def _bytes(identifier: str) -> bytes:
    return identifier.encode("latin-1")
