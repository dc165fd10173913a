"""Heartbeats to one master, which show that this server is alive and report changes of its replicas.

- A change is sent at once. Changes that happen meanwhile are sent together in the next heartbeat.
- A full report is sent after any failure, when the master asks for one, when that master has become the leader, and
  every half hour. So no change is lost, and the master gets the tombstones of dropped tables deleted.
- Each master has its own task, so one that hangs delays no other.
- Our masters name all masters in each response. Kudu's are asked now and then.
May not touch: files. Runs on the event loop.
"""
import asyncio
import logging
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from consensus.transport.addresses import join_address
from consensus.transport.codes import AppStatus
from kudu_servers.base.generic import printable
from kudu_servers.base.heartbeat_extras import (
    MasterList,
    enforces_access,
    mark_lacking_space,
    master_list_of,
    put_certificate,
    put_cursor,
    put_enforces_access,
    put_master_list,
    put_vitals,
)
from kudu_servers.base.server import ServerBase
from kudu_servers.tserver.authorization import ENFORCES
from kudu_servers.tserver.clock_check import ClockCheck
from kudu_servers.tserver.relocation import Relocation
from kudu_servers.tserver.reports import Reports
from kudu_servers.tserver.vitals import VitalsMonitor
from kudu_storage.client.admin.rebalancing.machines import put_machine
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.limits import START_PATIENCE_S
from kudu_storage.common.protos import pb
from kudu_storage.errors import ConnectionLost, KuduStorageError, RpcError
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy

_SERVICE: Final = "kudu.master.MasterService"
_REPLICA_MANAGEMENT: Final = 4      # of MasterFeatures
_FULL_EVERY_S: Final = 1800.0
_LIST_EVERY_S: Final = 30.0         # for a master that names no others by itself; it signs a token for each response
_PAUSE_S: Final = 0.02              # minimum between heartbeats; doubles with each failure, up to the interval
_log = logging.getLogger(__name__)


class Heartbeater:
    """Sends heartbeats to one master. It sets `joined` once that master is the leader and has accepted a full report.

    Args:
        sequence: Numbers the reports to all masters, since two addresses may lead to the same one.
        all_masters: The addresses of all masters that get heartbeats. They tell an empty one that its cluster exists.
        on_attempt: Is called after each heartbeat, whether or not it has succeeded.

    Attributes:
        uuid, masters: What the master has last said of itself and of its cluster. They are empty until then.
        has_policy: Whether the master has a policy of privileges, or None until it has responded.
        trouble: Why the last heartbeat has failed, or None.
        needs_new_connection: The master's name is resolved again before the next heartbeat.
    """

    def __init__(self, master: tuple[str, int], base: ServerBase, reports: Reports, joined: asyncio.Event,
                 clock_check: ClockCheck, vitals: VitalsMonitor, relocation: Relocation, sequence: Iterator[int],
                 all_masters: Sequence[tuple[str, int]], on_attempt: Callable[[], None]) -> None:
        self.address, self._base, self._reports, self._joined = join_address(*master), base, reports, joined
        self._clock_check, self._vitals, self._relocation = clock_check, vitals, relocation
        self._new_channel = partial(Channel, *master, base.endpoint.peers.options)
        self._channel, self.needs_new_connection = self._new_channel(), False
        self._loop = asyncio.get_running_loop()
        self._changed: set[str] = set()
        self._due = asyncio.Event()
        self._sequence, self._all_masters, self._on_attempt = sequence, all_masters, on_attempt
        self.uuid, self.masters = b"", MasterList()
        self.has_policy: bool | None = None
        self.trouble: str | None = None
        self._is_registered = self._leads = False
        self._full_at = 0.0         # when the next full report is due
        self._list_at = 0.0         # when the master is next asked for the other masters
        self._task = start_task(self._run())

    def changed(self, tablet_id: str) -> None:
        self._changed.add(tablet_id)
        self._due.set()

    def wake(self) -> None:
        """Send the next heartbeat now."""
        self._due.set()

    @property
    def responds(self) -> bool:
        return bool(self.uuid) and self.trouble is None

    @property
    def leads(self) -> bool:
        return self.responds and self._leads

    def standing(self) -> dict[str, Any]:
        """Return this master's row for the overview page."""
        return {"address": self.address, "registered": self._is_registered,
                "leads": self._is_registered and self._leads, "error": self.trouble}

    async def locate(self, tablet_id: str) -> dict[str, str]:
        """Return the addresses of a tablet's voters by UUID, or none if this master does not tell them."""
        request = pb.GetTabletLocationsRequestPB(tablet_ids=[tablet_id.encode()], intern_ts_infos_in_response=True)
        options = CallOptions(timeout_s=self._base.flags["heartbeat_rpc_timeout_ms"] / 1000)
        try:
            reply = await Proxy(self._channel, _SERVICE).call("GetTabletLocations", request, options)
        except KuduStorageError:
            return {}
        return {printable(server.permanent_uuid): join_address(address.host, address.port)
                for server in reply.message.ts_infos for address in server.rpc_addresses[:1]}

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])
        await self._channel.close()

    async def _run(self) -> None:
        pause_s, said, patient_until = _PAUSE_S, None, self._loop.time() + START_PATIENCE_S
        while not self._relocation.is_duplicate:
            self._due.clear()
            may_be_starting = False
            try:
                trouble = await self._beat()
            except Exception as error:      # even a bug: without heartbeats the server would be presumed dead
                trouble = re.sub(rf"^{re.escape(_SERVICE)}\.\w+: ", "", str(error))      # One cause is logged once.
                may_be_starting = isinstance(error, ConnectionLost) and self._loop.time() < patient_until
                if not isinstance(error, KuduStorageError) and trouble != said:
                    _log.exception("failed to build a heartbeat to the master")
            interval_s = self._base.flags["heartbeat_interval_ms"] / 1000
            pause_s = _PAUSE_S if trouble is None else doubled_s(pause_s, interval_s)
            if trouble is not None:
                self._is_registered, self._full_at = False, 0.0
                if trouble != (self.trouble if may_be_starting else said):
                    _log.log(logging.INFO if may_be_starting else logging.WARNING,
                             "failed to heartbeat to master %s: %s%s", self.address, trouble, _hint(trouble))
            said, self.trouble = None if may_be_starting else trouble, trouble
            self._on_attempt()
            earliest_s = self._loop.time() + pause_s
            if self._is_registered and self._full_at:
                timer = self._loop.call_later(interval_s, self._due.set)
                try:
                    await self._due.wait()
                finally:
                    timer.cancel()
            if (left_s := earliest_s - self._loop.time()) > 0:
                await asyncio.sleep(left_s)
            if self.needs_new_connection:
                await self._channel.close()
                self._channel, self.needs_new_connection, self.uuid = self._new_channel(), False, b""

    async def _beat(self) -> str | None:
        """Send one heartbeat. Returns the master's error message if it rejects the heartbeat, otherwise None."""
        self._base.keyring.drop_expired_certificate()
        proxy = Proxy(self._channel, _SERVICE)
        if not self._is_registered:
            await proxy.call("Ping")        # no full report is made for a master that is down
            await self._clock_check.compare_before_registering()
        is_full = self._full_at <= self._loop.time()
        options = CallOptions(timeout_s=self._base.flags["heartbeat_rpc_timeout_ms"] / 1000,
                              required_flags=() if self._is_registered else (_REPLICA_MANAGEMENT,))
        cursor = self._relocation.cursor
        reply = await proxy.call("TSHeartbeat", self._request(is_full), options)
        response: pb.TSHeartbeatResponsePB = reply.message
        if response.HasField("error"):
            if response.error.status.code == AppStatus.ALREADY_PRESENT:
                await self._relocation.rejected_as_duplicate(str(response.error.status.message))
            return str(response.error.status.message)
        self._base.keyring.take_heartbeat(response)
        self.has_policy = bool(enforces_access(response))
        if response.leader_master and not response.needs_reregister:
            await self._relocation.accepted(cursor, response)
        if not self._is_registered and not response.needs_reregister:
            _log.info("registered with master %s", self.address)
        self._is_registered = not response.needs_reregister
        if response.needs_full_tablet_report or (response.leader_master and not self._leads and not is_full):
            self._full_at = 0.0
        elif is_full:
            self._full_at = self._loop.time() + _FULL_EVERY_S
            if response.leader_master:
                self._joined.set()
        masters = master_list_of(response)
        if masters is None and (self._list_at <= self._loop.time() or response.leader_master != self._leads):
            masters = await self._ask_for_masters(proxy, options.timeout_s)
        self.uuid, self._leads = response.master_instance.permanent_uuid, response.leader_master
        if masters is not None:
            self.masters = masters
        return None

    async def _ask_for_masters(self, proxy: Proxy, timeout_s: float | None) -> MasterList | None:
        self._list_at = self._loop.time() + _LIST_EVERY_S
        try:
            reply = await proxy.call("ConnectToMaster", pb.ConnectToMasterRequestPB(), CallOptions(timeout_s=timeout_s))
        except RpcError:
            return None
        response: pb.ConnectToMasterResponsePB = reply.message
        return MasterList(response.cluster_id, tuple(join_address(one.host, one.port) for one in response.master_addrs))

    def _request(self, is_full: bool) -> pb.TSHeartbeatRequestPB:
        request = pb.TSHeartbeatRequestPB()
        self._base.keyring.fill_heartbeat(request)
        request.common.ts_instance.CopyFrom(self._base.status().node_instance)
        if not self._is_registered:
            request.registration.CopyFrom(self._base.registration())
            put_machine(request.registration, self._base.flags["machine_name"])
            request.registration.MergeFromString(pb.RegistrationExtrasPB(enforces_versions=True).SerializeToString())
            put_master_list(request, MasterList(addresses=tuple(join_address(*one) for one in self._all_masters)))
            management = request.replica_management_info
            management.replacement_scheme = management.PREPARE_REPLACEMENT_BEFORE_EVICTION
        put_cursor(request, self._relocation.cursor)
        will_follow = self.has_policy is None and ENFORCES not in self._base.flags.given
        put_enforces_access(request, will_follow or self._base.flags[ENFORCES])
        if self._base.space.shortage is not None:
            mark_lacking_space(request)
        put_vitals(request, self._vitals.latest)
        put_certificate(request, self._base.keyring.expiries.first)
        changed, self._changed = self._changed, set()
        self._reports.fill_heartbeat(request, None if is_full else changed)
        request.tablet_report.sequence_number = next(self._sequence) % (1 << 31)
        return request


def _hint(trouble: str) -> str:
    """Return advice for the operator, or "". It matches the text, because these two errors have no code."""
    if "unauthorized access" in trouble:
        return "; try: run this server as the user that the master runs as"
    if "different host/port" in trouble:
        return "; try: the address that this server had before, since that master cannot follow it to another"
    return ""
