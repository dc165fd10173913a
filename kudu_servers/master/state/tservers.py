"""The tablet servers that have registered with this master. Each master keeps its own list, in memory only.

- A UUID has one process. Another is rejected while the registered one responds at its address or, if the addresses
  differ, while it may only be stalled. A server that cannot follow addresses (Kudu's) keeps its own.
- An address has one live server: when another UUID registers there, the previous one is presumed dead at once.
- An instance's sequence number is the server's clock at its start, and that clock may have been wrong. So a lower
  number is rejected only while the instance with the higher one is still sending heartbeats.
May not touch: files. Runs on the event loop.
"""
import asyncio
import logging
import re
import time
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Final

from consensus.transport.addresses import check_callable, join_address
from consensus.transport.codes import AppStatus
from consensus.transport.names import is_uuid
from consensus.transport.service import SERVICE
from kudu_servers.base.heartbeat_extras import Vitals
from kudu_servers.base.server import ServerBase
from kudu_servers.master.rules.entries import copy_of
from kudu_servers.master.rules.placement import Candidate
from kudu_servers.master.rules.refusals import MasterRefusal, quoted
from kudu_storage.client.admin.rebalancing.machines import Machines, machine_of
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.process.child_output import CommandFailed, output_of
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import Proxy
from kudu_storage.rpc.services import CallRefused, Peer

SERVERS_MAX: Final = 10_000
REGISTRATION_BYTES_MAX: Final = 16 << 10
_DOUBTFUL_AFTER_S: Final = 5.0
_JUST_LOST_S: Final = 1.0       # elections that take longer lack a majority, or wait for a timeout
_INTERVAL_HALF_LIFE_S: Final = 600.0
UNRESPONSIVE_AFTER_S: Final = 10.0
_MAPPING_TIMEOUT_S: Final = 10.0
_MAPPING_BYTES_MAX: Final = 4096
_PROBE_S: Final = 2.0       # less than a connection's own timeout, whose error would look like a refusal
_REPORT_NUMBERS: Final = 1 << 31        # Sequence numbers wrap around.
_LOCATION: Final = re.compile(r"/[A-Za-z0-9_./-]{0,255}")
_log = logging.getLogger(__name__)


class Occupant(Enum):
    """What a server's former address turns out to have."""

    RIVAL = "another process with the same UUID"
    NONE = "no process, or one that is no rival"
    UNKNOWN = "no response in time"


class TServer:
    """One instance of a tablet server. `reported_term` is the masters' term in which it last sent a full report."""

    def __init__(self, instance: pb.NodeInstancePB, registration: pb.ServerRegistrationPB, location: str) -> None:
        self.uuid: bytes = instance.permanent_uuid
        self.instance, self.registration, self.location = copy_of(instance), copy_of(registration), location
        self.machine = machine_of(registration)
        extras = pb.RegistrationExtrasPB.FromString(registration.SerializePartialToString())
        self.enforces_versions = extras.enforces_versions
        self.addresses = [(address.host, address.port) for address in registration.rpc_addresses]
        self.info = pb.TSInfoPB(
            permanent_uuid=self.uuid, rpc_addresses=registration.rpc_addresses, location=location or None)
        self.reported_term = 0
        self.report_number: int | None = None       # the sequence number of its newest tablet report
        self.follows_addresses = False
        self.confirmed_term = self.confirmed_number = 0     # leader/addresses.py
        self.is_displaced = False       # Another UUID has registered at its address.
        self.lacks_space = False        # by its last heartbeat
        self.enforces_access: bool | None = None        # likewise; None if it does not say
        self.vitals: Vitals | None = None       # likewise; Kudu's tablet servers send none
        self.certificate: pb.CertificatePB | None = None        # likewise; the one that expires first
        self._heard_at = time.monotonic()
        self._last_gap_s = self._interval_s = 0.0
        self._connection: Peer | None = None
        self._lost_at = float("-inf")

    def __str__(self) -> str:
        return f"tablet server {self.uuid.decode()} ({join_address(*self.addresses[0])})"

    @property
    def silent_s(self) -> float:
        return time.monotonic() - self._heard_at

    @property
    def is_connected(self) -> bool:
        return self._connection is not None

    @property
    def was_just_lost(self) -> bool:
        """Whether its connection has just ended. If it was killed, its followers are electing new leaders now."""
        return self._connection is None and time.monotonic() - self._lost_at < _JUST_LOST_S

    @property
    def is_doubtful(self) -> bool:
        """Whether it has missed heartbeats or lost its connection, as a killed server does at once."""
        return self._connection is None or self.silent_s > max(_DOUBTFUL_AFTER_S, 2 * self._interval_s)

    @property
    def is_last_resort(self) -> bool:
        """Whether it gets a new replica only if no other server can take it."""
        return self.is_doubtful or self.lacks_space

    def heard(self, connection: Peer) -> None:
        # A server does not tell its --heartbeat_interval_ms. One long gap may be a stall, but two in a row show it.
        # The estimate decays, or two stalls in a row would delay the detection of failures for ever.
        gap_s = self.silent_s
        decayed_s = self._interval_s * 0.5 ** (gap_s / _INTERVAL_HALF_LIFE_S)
        self._interval_s, self._last_gap_s = max(decayed_s, min(gap_s, self._last_gap_s)), gap_s
        self._heard_at, self.is_displaced = time.monotonic(), False
        if connection is not self._connection:
            self._connection = connection
            connection.end_callbacks.append(lambda _: self._lost(connection))

    def note_report(self, number: int) -> bool:
        """Return whether the tablet report with this sequence number is the newest that has arrived."""
        if self.report_number is None or (number - self.report_number) % _REPORT_NUMBERS < _REPORT_NUMBERS // 2:
            self.report_number = number
        return self.report_number == number

    def _lost(self, connection: Peer) -> None:
        if connection is self._connection:
            self._connection, self._lost_at = None, time.monotonic()


class TServers:
    """The counterpart of Kudu's TSManager.

    Attributes:
        admits: The master's owner may replace it, to keep replicas off servers.
        expected: The addresses that the owner knows, by UUID. Until such a server registers, clients are sent there.
    """

    def __init__(self, base: ServerBase) -> None:
        self.by_uuid: dict[bytes, TServer] = {}
        self.admits: Callable[[TServer], bool] = lambda _: True
        self.expected: dict[bytes, pb.HostPortPB] = {}
        self._base, self._flags = base, base.flags
        self._locations: dict[str, str] = {}
        self._started_at = time.monotonic()

    @property
    def may_lack_live_servers(self) -> bool:
        """Whether this master has started so recently that a silent server would not be presumed dead yet."""
        return bool((time.monotonic() - self._started_at) * 1000 < self._flags["tserver_unresponsive_timeout_ms"])

    def find(self, instance: pb.NodeInstancePB) -> TServer | None:
        """Return the server, or None if this instance of it has not registered."""
        server = self.by_uuid.get(instance.permanent_uuid)
        return server if server is not None and server.instance.instance_seqno == instance.instance_seqno else None

    def is_dead(self, server: TServer) -> bool:
        return server.is_displaced or bool(server.silent_s * 1000 >= self._flags["tserver_unresponsive_timeout_ms"])

    def is_responsive(self, server: TServer) -> bool:
        """Whether a server appears to work. This is for the pages, which report a failure long before the master acts
        on it: a killed server closes its connection at once, and a frozen one misses heartbeats."""
        interval_s = 0.0 if server.vitals is None else server.vitals.heartbeat_interval_ms / 1000
        return server.is_connected and server.silent_s < max(UNRESPONSIVE_AFTER_S, 3 * interval_s) and \
            not self.is_dead(server)

    def candidates(self) -> list[Candidate]:
        """Return the servers that are admitted, and not presumed dead."""
        return [Candidate(server.uuid, server.location, server.is_last_resort, server.machine)
                for server in self.by_uuid.values() if not self.is_dead(server) and self.admits(server)]

    def machines(self, uuids: Iterable[bytes]) -> Machines[bytes]:
        """Return the machines of these servers, as far as they have registered."""
        return Machines({uuid: self.by_uuid[uuid].machine for uuid in uuids if uuid in self.by_uuid})

    async def register(self, instance: pb.NodeInstancePB, registration: pb.ServerRegistrationPB, *,
                       follows_addresses: bool, led_term: int | None) -> TServer:
        """Register a server, or a new instance of a known one. `led_term` is the term that this master leads.

        Raises CallRefused, or MasterRefusal for a duplicate.
        """
        _check_registration(instance.permanent_uuid, registration)
        key = instance.permanent_uuid.decode() if self._flags["location_mapping_by_uuid"] else \
            registration.rpc_addresses[0].host
        server = TServer(instance, registration, await self.location_of(key))
        server.follows_addresses = follows_addresses
        before = self.by_uuid.get(server.uuid)
        if before is not None:
            await self._check_successor(before, server, led_term)
            if (before.instance, before.addresses) == (server.instance, server.addresses):
                server.confirmed_term, server.confirmed_number = before.confirmed_term, before.confirmed_number
                # A late heartbeat does not set these again.
                server.report_number, server.lacks_space = before.report_number, before.lacks_space
                server.vitals, server.certificate = before.vitals, before.certificate
                server.enforces_access = before.enforces_access
        elif len(self.by_uuid) >= SERVERS_MAX:
            raise CallRefused(f"Service unavailable: at most {SERVERS_MAX} tablet servers can register with a master")
        for other in self.by_uuid.values():
            other.is_displaced |= other.addresses == server.addresses
        self.by_uuid[server.uuid] = server
        _log.info("%s has registered%s", server, "" if before is None else " again" if
                  before.addresses == server.addresses else f"; it has moved from {join_address(*before.addresses[0])}")
        return server

    async def _check_successor(self, before: TServer, server: TServer, led_term: int | None) -> None:
        has_moved = set(before.addresses) != set(server.addresses)
        if has_moved and not server.follows_addresses:      # A Kudu server keeps its address.
            raise CallRefused(f"Invalid argument: {before} is attempting to re-register with a different host/port: "
                              f"{quoted(server.registration)}")
        if before.instance != server.instance and (has_moved or not before.is_doubtful):
            occupant = await self.occupant_of(before.addresses[0], server)
            # The verdict is final, so only the leader gives it, and only in favor of a server that it has confirmed.
            if occupant is Occupant.RIVAL and before.confirmed_term == led_term:
                raise duplicate_of(server, before.addresses[0])
            may_be_stalled = occupant is Occupant.UNKNOWN and before.is_connected and not self.is_dead(before)
            if occupant is Occupant.RIVAL or (has_moved and (may_be_stalled or not before.is_doubtful)) or \
                    self.by_uuid.get(server.uuid) is not before:
                raise CallRefused(f"Service unavailable: {before} has the same UUID, and may still be running")
        # A lower number may come from a wrong clock, so it is rejected only while the other instance is alive.
        if server.instance.instance_seqno < before.instance.instance_seqno and not before.is_doubtful:
            raise CallRefused(f"Already present: a newer instance of {before} has already registered")

    async def occupant_of(self, address: tuple[str, int], server: TServer) -> Occupant:
        """Find out whether another process with the server's UUID is at this address."""
        channel = Channel(*address, self._base.endpoint.peers.options)
        try:
            async with asyncio.timeout(_PROBE_S):
                found = (await Proxy(channel, SERVICE).call("GetNodeInstance")).message.node_instance
        except TimeoutError:
            return Occupant.UNKNOWN
        except KuduStorageError:
            return Occupant.NONE
        finally:
            await channel.close()
        is_rival = found.permanent_uuid == server.uuid and found.instance_seqno != server.instance.instance_seqno
        return Occupant.RIVAL if is_rival else Occupant.NONE

    async def location_of(self, host: str) -> str:
        """Return the location from --location_mapping_cmd, or "" without that flag. Raises CallRefused."""
        command = self._flags["location_mapping_cmd"].split()
        if command and host not in self._locations:
            self._locations[host] = await in_thread(_mapped, command, host)
        return self._locations.get(host, "")


def _check_registration(uuid: bytes, registration: pb.ServerRegistrationPB) -> None:
    try:
        if not is_uuid(uuid.decode("latin-1")):
            raise InvalidArgument(f"{uuid[:80]!r} is not a valid UUID")
        if registration.ByteSize() > REGISTRATION_BYTES_MAX:
            raise InvalidArgument(f"it is larger than {REGISTRATION_BYTES_MAX} bytes")
        if not registration.rpc_addresses:
            raise InvalidArgument("must have at least one RPC address")
        for address in registration.rpc_addresses:
            if isinstance(address.host, bytes) or address.host.startswith("-"):     # it becomes a program's argument
                raise InvalidArgument(f"{address.host!r:.80} is not a valid host name")
            check_callable(join_address(address.host, address.port), "a tablet server")
    except InvalidArgument as error:
        raise CallRefused(f"Invalid argument: invalid registration: {error.detail}") from None


def duplicate_of(server: TServer, address: tuple[str, int]) -> MasterRefusal:
    """Log and return the error at which a tablet server of ours exits."""
    text = f"a tablet server with the UUID {server.uuid.decode()} is running at {join_address(*address)}"
    _log.warning("rejecting %s: %s", server, text)
    return MasterRefusal(text, AppStatus.ALREADY_PRESENT)


def _mapped(command: list[str], host: str) -> str:
    try:
        output = output_of([*command, host], bytes_max=_MAPPING_BYTES_MAX, timeout_s=_MAPPING_TIMEOUT_S)
    except CommandFailed as failure:
        raise CallRefused(f"Runtime error: failed to run location mapping command: it {failure}") from None
    location = output.decode("latin-1").strip()
    if not _LOCATION.fullmatch(location):
        raise CallRefused(f"Runtime error: location mapping command returned invalid location: {location!r:.80}")
    return location
