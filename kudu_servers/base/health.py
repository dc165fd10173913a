"""HealthService, by which `cluster doctor` learns of a server's disks, certificates and connections to its peers.

The RPC is described in kudu_storage/protos/kudu_storage/health.proto. A request names peers by UUID only, so a caller
cannot make the server connect to an address that it does not use anyway.
May not touch: files. Runs on the event loop.
"""
from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from consensus.transport.peers import Peers
from consensus.transport.service import SERVICE as CONSENSUS
from consensus.transport.wire import parse
from kudu_servers.base.generic import printable
from kudu_servers.base.reloading import Reloader
from kudu_servers.base.space import SpaceMonitor
from kudu_servers.security.keyring import Keyring
from kudu_storage.background.blocking import in_thread
from kudu_storage.errors import BadFrame, RpcError
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.protos import pb
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.services import CallRefused, Request, Service, parse_message

SERVICE: Final = "kudu_storage.HealthService"
PEERS_MAX: Final = 10_000       # of one request
_PEER_TIMEOUT_S_MAX: Final = 60.0
_IDENTIFY: Final = Method(CONSENSUS, "GetNodeInstance")
_EXPIRY_CHECK_S: Final = 60.0


class HealthService:
    """Until it is closed, it also logs the warnings about certificates that expire."""

    def __init__(self, peers: Peers, space: SpaceMonitor, directories: Sequence[DataDirectory],
                 keyring: Keyring, reloader: Reloader) -> None:
        self._peers, self._space, self._directories, self._expiries = peers, space, directories, keyring.expiries
        self._keyring, self._reloader = keyring, reloader
        self.archive_failures: Callable[[], list[str]] = list       # A tablet server replaces it.
        self._log_expiries()

    def service(self) -> Service:
        return Service(SERVICE, {"CheckHealth": self._check_health})

    def close(self) -> None:
        self._timer.cancel()

    def _log_expiries(self) -> None:
        self._timer: asyncio.TimerHandle = asyncio.get_running_loop().call_later(_EXPIRY_CHECK_S, self._log_expiries)
        self._expiries.log_warnings()

    async def _check_health(self, request: Request) -> bytes:
        asked = parse_message(pb.CheckHealthRequestPB, request)
        if len(asked.peer_uuids) > PEERS_MAX:
            raise CallRefused(f"Invalid argument: a request may name at most {PEERS_MAX} peers",
                              code=RpcCode.ERROR_INVALID_REQUEST)
        uuids = sorted({printable(uuid[:80]) for uuid in asked.peer_uuids})
        timeout_s = min(max(asked.peer_timeout_ms, 1) / 1000, _PEER_TIMEOUT_S_MAX)
        errors = await asyncio.gather(*(self._error_of(uuid, timeout_s) for uuid in uuids))
        disks = await in_thread(self._space.measure_data_disks) if asked.with_disks else []
        shortage, archive_failures = self._space.shortage, self.archive_failures()
        return pb.CheckHealthResponsePB(
            space_shortage=shortage and printable(shortage), certificates=list(self._expiries.by_source.values()),
            directory_failures=[printable(str(one.failure)) for one in self._directories if one.failure is not None],
            reload_failures={one.name: printable(one.failure) for one in self._reloader.watches if one.failure},
            cluster_ca=self._keyring.cluster_ca, disks=disks,
            archive_failure=printable(archive_failures[0]) if archive_failures else None,
            archive_failure_count=len(archive_failures) or None,
            peer_errors={uuid: printable(error) for uuid, error in zip(uuids, errors, strict=True) if error}
        ).SerializeToString()

    async def _error_of(self, uuid: str, timeout_s: float) -> str | None:
        """Return why a peer cannot be reached, or None."""
        done: asyncio.Future[Reply | RpcError] = asyncio.get_running_loop().create_future()

        def settle(outcome: Reply | RpcError) -> None:
            if not done.cancelled():
                done.set_result(outcome)

        try:
            self._peers.start_call(uuid, _IDENTIFY, b"", settle, timeout_s)
            if not isinstance(outcome := await done, Reply):
                return outcome.detail
            found = printable(parse(pb.GetNodeInstanceResponsePB, outcome.message).node_instance.permanent_uuid[:80])
        except (RpcError, BadFrame) as error:
            return error.detail
        return None if found == uuid else f"the server at {self._peers.address(uuid)} has the UUID {found}"
