"""Takes a tablet server out of service step by step, and records how to undo each step.

A state that the server was in already belongs to an operator or to another command, so it is reported and not undone.
"""
import asyncio
from functools import partial
from typing import Final

from kudu_storage.client.admin.advice import Command, Step
from kudu_storage.client.admin.server_states import registrations, set_maintenance_mode
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
lazy from kudu_storage.client.admin.undo import UndoLog
lazy from kudu_storage.client.cluster.cluster import Cluster

# Kinds of changes in the undo log.
MAINTENANCE: Final = "maintenance"
QUIESCING: Final = "quiescing"
_INTERVAL: Final = "heartbeat_interval_ms"
_INTERVAL_MS_MAX: Final = 2**31 - 1
_INTERVAL_MS_DEFAULT: Final = 1000
_RESUME_S: Final = 5.0


class Withdrawal:
    """The steps for one server, whose UUID is their subject in the undo log. They raise ClusterError."""

    def __init__(self, cluster: Cluster, undo_log: UndoLog, uuid: str, address: str, timeout_s: float) -> None:
        self._cluster, self._undo_log, self._uuid, self._timeout_s = cluster, undo_log, uuid, timeout_s
        self._address, self._name = address, f"Tablet server {uuid} ({address})"
        self.server = SingleServer(cluster.servers, parse_addresses(address)[0], timeout_s)

    async def enter_maintenance(self, *, is_in_it: bool) -> None:
        change = partial(set_maintenance_mode, self._cluster, self._uuid, timeout_s=self._timeout_s, allow_missing=True)
        end = [Command("tserver state exit_maintenance", [self._undo_log.masters, self._uuid])]
        record = partial(self._undo_log.record, self._uuid, MAINTENANCE)
        if is_in_it:
            record(Step(f"{self._name} was in maintenance mode before, and stays in it. To end that:", end))
        else:
            record(Step(f"{self._name} may still be in maintenance mode. To end that:", end), partial(change, False),
                   f"{self._name} is no longer in maintenance mode.")
            await change(True)

    async def quiesce(self) -> pb.QuiesceTabletServerResponsePB:
        end = [Command("tserver quiesce stop", [self._address])]
        record = partial(self._undo_log.record, self._uuid, QUIESCING)
        if (await self.server.quiescing()).is_quiescing:
            record(Step(f"{self._name} was quiescing before, and still is unless it has stopped. To end that:", end))
        else:
            record(Step(f"{self._name} may still be quiescing, unless it has stopped. To end that:", end),
                   partial(self.server.quiescing, change_to=False), f"{self._name} is no longer quiescing.")
        return await self.server.quiescing(change_to=True)

    async def stop_heartbeats(self) -> None:
        """Kudu has no RPC that stops a server, and a running one would register again with its next heartbeat."""
        interval_ms = min((int(flag.value) for flag in await self.server.flags(names=[_INTERVAL])
                           if int(flag.value) != _INTERVAL_MS_MAX), default=_INTERVAL_MS_DEFAULT)
        left = Step(f"{self._name} may send no heartbeats until it is restarted. To keep it, restart it.")
        self._undo_log.record(self._uuid, "heartbeats", left, partial(self._resume_heartbeats, interval_ms),
                              f"{self._name} sends heartbeats again.")
        await self._set_interval(_INTERVAL_MS_MAX)
        deadline = Deadline(self._timeout_s + interval_ms / 250)
        while any(entry.millis_since_heartbeat < 2 * interval_ms
                  for entry in await registrations(self._cluster, self._uuid, self._timeout_s)):
            await deadline.pause(None, f"waiting for the last heartbeat of {self._uuid}")

    async def _resume_heartbeats(self, interval_ms: int) -> None:
        """Kudu's servers first wait out an interval that has begun."""
        await self._set_interval(interval_ms)
        deadline, now = Deadline(_RESUME_S + interval_ms / 500), asyncio.get_running_loop().time
        while True:
            elapsed_ms = 1000 * (now() - deadline.began_at)
            listed: pb.ListTabletServersResponsePB = await self._cluster.masters.call(
                "ListTabletServers", pb.ListTabletServersRequestPB(), Deadline(self._timeout_s))
            if any(entry.instance_id.permanent_uuid == self._uuid.encode() and entry.millis_since_heartbeat < elapsed_ms
                   for entry in listed.servers):
                return
            await deadline.pause(None, f"waiting for a heartbeat of {self._uuid}")

    async def _set_interval(self, interval_ms: int) -> None:
        # Kudu's consistency check would reject an interval above --update_tablet_stats_interval_ms.
        await self.server.set_flag(_INTERVAL, str(interval_ms), force=True, check_consistency=False)
