"""The base of both servers: directories, the hybrid clock, the maintenance manager and the RPC endpoint.

    ServerBase(flags)  ->  open(): the directories are locked  ->  listen()  ->  close()

Runs on one loop's thread; an executor does the file I/O.
"""
import asyncio
import functools
import json
import logging
import socket
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any, Final

from consensus.member._native import elapsed_us
from consensus.transport.addresses import check_callable, is_wildcard, join_address
from consensus.transport.krpc import Endpoint, TransportOptions
from consensus.transport.peers import default_options
from consensus.transport.ports import TabletCopier
from kudu_servers.base.access import Access, Callers
from kudu_servers.base.clock_bound import ClockBound
from kudu_servers.base.common_flags import SELF, addresses_of, key_provider, negotiation_faults
from kudu_servers.base.directories import open_directories
from kudu_servers.base.flags import Flags
from kudu_servers.base.generic import GenericService, clock_service
from kudu_servers.base.health import HealthService
from kudu_servers.base.memory import MemoryLimit
from kudu_servers.base.reloading import Reloader
from kudu_servers.base.replica_flags import scrub_options
from kudu_servers.base.security_flags import mentions_tls, security_options
from kudu_servers.base.space import SpaceMonitor
from kudu_servers.base.traces import Traces
from kudu_servers.base.web import WebPort
from kudu_servers.base.web_login import WebLogin
from kudu_servers.security.keyring import Keyring
from kudu_servers.security.member_certificate import MemberCertificate
from kudu_servers.tablet_replica.shared import Shared, TabletOptions
from kudu_storage._native.base import HybridClock
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.common.version import __version__
from kudu_storage.errors import ConnectionLost, InvalidArgument
from kudu_storage.fs import Disk
from kudu_storage.fs.files.replacement import replace_file
from kudu_storage.fs.roots import server_roots
from kudu_storage.rpc.link import is_loopback
from kudu_storage.rpc.negotiation import trusted_subnets
from kudu_storage.rpc.options import ServerOptions
from kudu_storage.rpc.services import Service
from kudu_storage.tablet.maintenance.compaction_policy import CompactionPolicy
from kudu_storage.tablet.maintenance.op_scores import MaintenancePolicy
from kudu_storage.tablet.maintenance.policies import Policy
from kudu_storage.tablet.scheduler import Scheduler

VERSION: Final = f"kudu-storage {__version__}"
# One connection carries the calls of all tablets that two servers share.
_CALLS_MAX: Final = 50_000
# The queue limit for a tablet server, where the windows of all busy tablets share the connection.
SERVER_QUEUE_BYTES_MAX: Final = 64 * MIB
_UPDATE_TIMEOUT_S: Final = 30.0     # Kudu's --consensus_rpc_timeout_ms
_GRACE_S: Final = 1.0               # for responses in flight when the server stops
_IDLE_S_MIN: Final = 0.1            # Kudu looks for idle connections at this interval
_WEB_PORT_ABOVE: Final = 1000       # Kudu's pages are at 8050 and 8051, its RPC at 7050 and 7051
_log = logging.getLogger(__name__)


class ServerBase:
    """A server's shared components. open() sets `loop`, `uuid`, `tenant` and `endpoint`; listen() sets `advertised`."""

    def __init__(self, flags: Flags, default_port: int, disk: Disk | None = None) -> None:
        """Raises InvalidArgument for invalid flags."""
        self.flags, self.disk = flags, disk
        self.roots = server_roots(flags["fs_wal_dir"], flags.items_of("fs_data_dirs"), flags["fs_metadata_dir"])
        self.scrub_options = scrub_options(flags)
        self._bind = addresses_of(flags, "rpc_bind_addresses", default_port, any_port=True)
        if not self._bind:
            raise InvalidArgument("--rpc_bind_addresses must contain at least one address")
        self.advertised = addresses_of(flags, "rpc_advertised_addresses", default_port)
        for address in self.advertised:
            check_callable(join_address(*address), "this server")
        self.bound: list[tuple[str, int]] = []
        self._is_on_loopback = all(host == "localhost" or is_loopback(host) for host, _ in self._bind)
        subnets = flags["trusted_subnets"] if "trusted_subnets" in flags.given else None
        if subnets == SELF and not self._is_on_loopback:
            raise InvalidArgument(f"--trusted_subnets={SELF} needs --rpc_bind_addresses on the loopback interface")
        self._subnets = None if subnets == SELF else trusted_subnets(subnets)
        self.keyring = Keyring(security_options(flags))
        flags.watch(self._tune_negotiation)
        self.access = self._access_lists()
        self.clock = HybridClock(elapsed_us=elapsed_us)
        self.scheduler = Scheduler(thread_count=flags["maintenance_manager_num_threads"],
                                   interval_s=flags["maintenance_manager_polling_interval_ms"] / 1000)
        self.memory = MemoryLimit(flags, self.scheduler)
        self.space = SpaceMonitor(flags, self.roots.wal_root)
        self.space.watch(self._tune_scheduler)
        flags.watch(self._tune_scheduler)
        self.web = WebPort(flags, default_port + _WEB_PORT_ABOVE if self._bind[0][1] == default_port else 0)
        self.traces = Traces(flags)
        self.reloader = Reloader()
        self.is_closed = False
        self.web_login = WebLogin(flags)
        self._opened = AsyncExitStack()

    def _access_lists(self) -> Access:
        return Access(self.keyring.identity.user, self.flags.items_of("superuser_acl"), self.flags.items_of("user_acl"),
                      is_service_superuser=self.keyring.is_mutual)

    async def _open_keyring(self) -> None:
        keyring, options = self.keyring, self.keyring.options
        paths = options.rpc_certificate_file, options.rpc_private_key_file, options.rpc_ca_certificate_file
        if keyring.is_mutual:
            await self.reloader.watch("rpc_certificate_file", paths, lambda: MemberCertificate(options),
                                      keyring.use_member_certificate)
        elif options.rpc_certificate_file:
            await self.reloader.watch("rpc_certificate_file", paths, keyring.load_certificate, keyring.use_certificate)
        if options.enable_jwt_token_auth and options.jwks_file_path:
            await self.reloader.watch("jwks_file_path", [options.jwks_file_path], keyring.load_jwks, keyring.use_jwks)
        await in_thread(lambda: keyring.open(may_wait=self._is_on_loopback and not mentions_tls(self.flags)))
        self.access = self._access_lists()      # a keytab names another service user
        if options.enable_jwt_token_auth and not keyring.terms.require_authentication:
            _log.warning("--enable_jwt_token_auth can be bypassed: unauthenticated clients can claim any user name; "
                         "try: --rpc_authentication=required")

    def _tune_negotiation(self) -> None:
        self.keyring.terms.logs_traces = self.flags["rpc_trace_negotiation"]
        self.keyring.terms.faults = negotiation_faults(self.flags)

    def _tune_scheduler(self) -> None:
        flags = self.flags
        log_bytes_max = min(flags["log_target_replay_size_mb"] * MIB, self.space.log_bytes_max)
        compaction = CompactionPolicy(min(CompactionPolicy().budget_bytes, self.space.merge_bytes_max))
        self.scheduler.policy = Policy(MaintenancePolicy(
            log_bytes_max=log_bytes_max, flush_after_s=flags["flush_threshold_secs"],
            flush_bytes=max(1, flags["flush_threshold_mb"] * MIB)), compaction,
            merges=flags["enable_rowset_compaction"], enabled=flags["enable_maintenance_manager"])
        self.scheduler.wake()

    async def open(self, copier: TabletCopier) -> None:
        """Load the credentials, lock the directories and create the endpoint. Raises as Keyring.open() and
        open_directories() do."""
        flags = self.flags
        for warning in flags.warnings:
            _log.warning("%s", warning)
        self.loop = asyncio.get_running_loop()
        self.memory.start()
        self._opened.callback(self.memory.close)
        self._tune_scheduler()
        await self._open_keyring()
        self.uuid, self.tenant = await in_thread(lambda: open_directories(
            self.roots, flags["block_manager"], flags["umask"], self.disk,
            key_provider(flags, self.keyring.terms.keytab), flags["encryption_key_length"]))
        self._opened.push_async_callback(in_thread, self.tenant.close)
        clock_bound = await in_thread(ClockBound, self.roots.wal_root, self.clock)
        self._opened.callback(clock_bound.close)
        await clock_bound.wait_after_boot()
        self._opened.push_async_callback(in_thread, self.scheduler.stop)
        await self.space.start(self.tenant.directories, self.tenant.blocks.retry_deletions)
        self._opened.callback(self.space.close)
        await self.web_login.open(self.reloader)
        self.traces.uuid = self.uuid
        self._opened.callback(self.traces.close)
        frame_bytes, keepalive_ms = flags["rpc_max_message_size"], flags["rpc_default_keepalive_time_ms"]
        self.endpoint = Endpoint(
            self.uuid, join_address(*self._bind[0]), copier=copier,
            options=TransportOptions(update_timeout_s=_UPDATE_TIMEOUT_S, vote_timeout_s=_UPDATE_TIMEOUT_S,
                                     generic_service=False),
            connection_options=self.keyring.calling(
                replace(default_options(), queue_bytes_max=SERVER_QUEUE_BYTES_MAX,
                        frame_bytes_max=frame_bytes, calls_max=_CALLS_MAX)),
            server_options=ServerOptions(
                frame_bytes_max=frame_bytes, calls_max=_CALLS_MAX, trusted_subnets=self._subnets,
                negotiation_s=flags["rpc_negotiation_timeout_ms"] / 1000, call_log=self.traces.calls,
                idle_s=0 if keepalive_ms < 0 else max(keepalive_ms / 1000, _IDLE_S_MIN), terms=self.keyring.terms))
        registry = self.endpoint.registry
        for service in filter(None, map(registry.find, registry.names())):      # the endpoint's own: consensus
            self.serve(service, Callers.SERVERS)
        self.serve(GenericService(self.status, flags, self.clock, self.scheduler).service(), Callers.SUPERUSERS,
                   GetStatus=Callers.USERS, ServerClock=Callers.USERS)
        self.serve(clock_service(), Callers.SERVERS)
        self.health = HealthService(self.endpoint.peers, self.space, self.tenant.directories, self.keyring,
                                    self.reloader, self.roots)
        self._opened.callback(self.health.close)
        self.serve(self.health.service(), Callers.SERVERS)

    def share(self, options: TabletOptions) -> Shared:
        """Create what the server's tablets share, within the memory limit. Call it once, after open()."""
        shared = Shared(self.roots, self.endpoint, self.clock, self.scheduler, cache_bytes=self.memory.cache_bytes,
                        options=options, disk=self.disk, memory=self.memory.gate)
        self.memory.govern_tablets(shared)
        self.serve(shared.heartbeats.service(), Callers.SERVERS)
        return shared

    def serve(self, service: Service, callers: Callers, **exceptions: Callers) -> None:
        """Add or replace a service for `callers`. `exceptions` overrides that for single methods."""
        registry, guarded = self.endpoint.registry, self.access.guarded(service, callers, **exceptions)
        if registry.find(service.name) is not None:
            registry.remove(service.name)
        registry.add(guarded)

    async def listen(self) -> None:
        """Start listening. Raises ConnectionLost if an address cannot be bound, or DiskError for
        --server_dump_info_path."""
        try:
            await self.endpoint.start()
            self._opened.push_async_callback(self.endpoint.stop, _GRACE_S)
            server = self.endpoint.server
            assert server is not None
            for address in self._bind[1:]:
                await server.start(*address)
        except OSError as error:
            detail = error.detail if isinstance(error, ConnectionLost) else \
                f"cannot listen on {self.flags['rpc_bind_addresses']}: {error.strerror}"
            raise ConnectionLost(detail,
                                 advice="--rpc_bind_addresses=HOST:PORT with an address of this machine and a free "
                                        "port; port 0 picks a free one") from error
        self.flags.watch(lambda: server.limit_frames(self.flags["rpc_max_message_size"]), ["rpc_max_message_size"])
        self.memory.govern_requests(server.large_frames)
        self.bound = server.addresses
        self.advertised = self.advertised or await in_thread(_callable, self.bound)
        self._opened.push_async_callback(self.web.close)
        await in_thread(self._open_web)
        await self.web.watch_certificate(self.reloader, self.keyring.expiries)
        if self.flags["server_dump_info_path"]:
            await in_thread(functools.partial(replace_file, durable=False), self.flags["server_dump_info_path"],
                            self._info())

    def _open_web(self) -> None:
        self.web.open()
        self.web.advertised = self.web.advertised or _callable(self.web.bound)

    async def close(self) -> None:
        """Release whatever open() and listen() acquired."""
        self.is_closed = True
        self.reloader.close()
        await self._opened.aclose()

    # -- identity ------------------------------------------------------------------------------------------------------
    def status(self) -> pb.ServerStatusPB:
        """Return this server's ServerStatusPB."""
        return pb.ServerStatusPB(**self._status(self.uuid.encode()))

    def registration(self) -> pb.ServerRegistrationPB:
        """Return the ServerRegistrationPB with which this server advertises itself."""
        return pb.ServerRegistrationPB(
            rpc_addresses=_host_ports(self.advertised), software_version=VERSION,
            http_addresses=_host_ports(self.web.advertised), https_enabled=self.web.is_https,
            start_time=self.endpoint.instance_seqno // 1_000_000)

    def _status(self, uuid: str | bytes) -> dict[str, Any]:
        return {"node_instance": {"permanent_uuid": uuid, "instance_seqno": self.endpoint.instance_seqno},
                "bound_http_addresses": _host_ports(self.web.bound),
                "bound_rpc_addresses": _host_ports(self.bound), "version_info": {"version_string": VERSION}}

    def _info(self) -> bytes:
        if self.flags["server_dump_info_format"] == "pb":
            return bytes(self.status().SerializeToString())
        return json.dumps(self._status(self.uuid), indent=4).encode()


def _host_ports(addresses: list[tuple[str, int]]) -> list[pb.HostPortPB.Fields]:
    return [{"host": host, "port": port} for host, port in addresses]


def _callable(bound: list[tuple[str, int]]) -> list[tuple[str, int]]:
    """Replace wildcard addresses by the machine's name, as Kudu does. May block on the resolver."""
    return [(socket.getfqdn() if is_wildcard(join_address(host, port)) else host, port) for host, port in bound]
