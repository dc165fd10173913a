"""Rotation of the cluster's CA. The state is in the masters' catalog, so each step can be interrupted and repeated.

- A rotation starts only if every master can follow it.
- The previous CA is dropped only after every server has presented a certificate of the new one in a TLS handshake.
"""
import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from kudu_storage.client.admin.advice import Command, Step
from kudu_storage.client.admin.single_server import SingleServer, lacks_service
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, RpcError
from kudu_storage.rpc.connection import connect
from kudu_storage.rpc.negotiation.certificates import validity_of
lazy from kudu_storage.client.admin.undo import UndoLog
lazy from kudu_storage.client.cluster.cluster import Cluster

_SERVICE: Final = "kudu_storage.ClusterCaService"
_POLL_S: Final = 0.5
_PROBES_MAX: Final = 32     # at one time
_ONLY_NEW_MASTERS: Final = "the CA can be rotated only if all masters run kudu-storage 0.4.0 or later"


class _Server(NamedTuple):
    """What a server has shown.

    Args:
        issuer: The name of the CA that signed its certificate, in DER. It is empty if the server runs without TLS.
        version: The version of the CA that it has adopted. It is None if it gets a certificate only when it starts.
    """

    name: str
    is_master: bool
    error: str = ""
    issuer: bytes = b""
    version: int | None = None


class CaRotation:
    """The two steps of a rotation. They raise ClusterError, also if a server keeps them waiting for `wait_s`."""

    def __init__(self, cluster: Cluster, timeout_s: float, wait_s: float, undo_log: UndoLog,
                 say: Callable[[str], None]) -> None:
        self._cluster, self._timeout_s, self._wait_s, self._say = cluster, timeout_s, wait_s, say
        self._undo_log, self._probes = undo_log, asyncio.Semaphore(_PROBES_MAX)

    async def start(self) -> None:
        """Generate a new CA unless a rotation is in progress, and wait until the servers that can use it do."""
        state, servers = await self._wait("before changing anything", lambda one, _: one.error if one.is_master else "")
        # Every master must be able to follow the rotation.
        if older := [one.name for one in servers if one.is_master and one.version is None]:
            raise statuses.cluster_error(statuses.NOT_SUPPORTED, f"{_ONLY_NEW_MASTERS}, unlike {', '.join(older)}")
        self._record("A rotation may be in progress, during which servers trust both CAs. It cannot be undone.")
        if state.previous_certificate:
            self._say("A rotation is already in progress, so no further CA was generated.")
        else:
            while not state.previous_certificate:
                state = await self._call(pb.RotateCaRequestPB(step="START", version=state.version))
            self._say("Generated a new CA. Servers still trust the previous one too.")
        state, servers = await self._wait("for the servers to use the new CA",
                                          lambda one, state: one.error if one.version is None else _lag(one, state))
        if behind := [one.name for one in servers if _lag(one, state)]:
            self._say(f"Restart these servers, which get a certificate only when they start: {', '.join(behind)}.")
        else:
            self._say("No server has a certificate of the previous CA any more.")
        self._say("To stop trusting the previous CA, run this command with --finish.")

    async def finish(self) -> None:
        """Make the servers stop trusting the previous CA."""
        if not (state := await self._call(pb.RotateCaRequestPB())).cross_certificates:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, "no rotation of the CA has been started",
                                         advice="this command without --finish first")
        self._record("The rotation is not finished, so servers may still trust the previous CA.", "--finish")
        while state.previous_certificate:
            # Each server must first present a certificate of the new CA.
            state, _ = await self._wait("to drop the previous CA, which is still trusted", _lag)
            state = await self._call(pb.RotateCaRequestPB(step="FINISH", version=state.version))
        _, servers = await self._wait("for the servers to drop the previous CA", _lag)
        self._say("The rotation is finished.")
        if older := [one.name for one in servers if one.version is None and one.issuer]:
            self._say(f"These servers may trust the previous CA until they are restarted: {', '.join(older)}.")

    def _record(self, state: str, *flags: str) -> None:
        self._undo_log.record("", "rotation", Step(f"{state} To continue:",
                                                   [Command("cluster rotate_ca", [self._undo_log.masters], flags)]))

    async def _call(self, request: pb.RotateCaRequestPB) -> pb.ClusterCaPB:
        try:
            response: pb.RotateCaResponsePB = await self._cluster.masters.call(
                "RotateCa", request, Deadline(self._timeout_s), service=_SERVICE)
        except ClusterError as error:
            if lacks_service(error):
                raise statuses.cluster_error(statuses.NOT_SUPPORTED, _ONLY_NEW_MASTERS) from error
            raise
        return response.state

    async def _wait(self, what: str, obstacle: Callable[[_Server, pb.ClusterCaPB], str]
                    ) -> tuple[pb.ClusterCaPB, list[_Server]]:
        """Poll until `obstacle` is empty for each server."""
        deadline = Deadline(self._wait_s)
        while True:
            state, servers = await self._call(pb.RotateCaRequestPB()), await self._servers()
            obstacles = [f"{one.name} {text}" for one in servers if (text := obstacle(one, state))]
            if not obstacles:
                return state, servers
            if deadline.left_s < _POLL_S:
                raise statuses.cluster_error(
                    statuses.TIMED_OUT, f"waited {self._wait_s:g} s {what}: {'; '.join(obstacles)}",
                    advice="start or restart those servers, or remove them from the cluster, and repeat this command")
            await asyncio.sleep(_POLL_S)

    async def _servers(self) -> list[_Server]:
        call, deadline = self._cluster.masters.call, Deadline(self._timeout_s)
        tservers: pb.ListTabletServersResponsePB = await call(
            "ListTabletServers", pb.ListTabletServersRequestPB(), deadline)
        masters: pb.ListMastersResponsePB = await call("ListMasters", pb.ListMastersRequestPB(), deadline)
        down = [_Server("a master", True, f"is unavailable ({one.error.message})")
                for one in masters.masters if one.HasField("error")]
        return down + await asyncio.gather(
            *(self._probe(one.registration, is_master=True) for one in masters.masters if not one.HasField("error")),
            *(self._probe(one.registration, is_master=False) for one in tservers.servers))

    async def _probe(self, registration: pb.ServerRegistrationPB, *, is_master: bool) -> _Server:
        address = Address(registration.rpc_addresses[0].host, registration.rpc_addresses[0].port)
        try:
            async with self._probes:
                version = await self._version_at(address)
                # An open connection would show the certificate of the time when it was opened.
                connection = await connect(*address, self._cluster.servers.options)
                certificate = connection.peer_certificate
                await connection.close()
        except (RpcError, ClusterError) as error:
            return _Server(str(address), is_master, f"is unavailable ({error.detail})")
        return _Server(str(address), is_master, "", certificate and validity_of(certificate).issuer, version)

    async def _version_at(self, address: Address) -> int | None:
        try:
            return (await SingleServer(self._cluster.servers, address, self._timeout_s).health([])).cluster_ca.version
        except ClusterError as error:
            if lacks_service(error):
                return None
            raise


def _lag(server: _Server, state: pb.ClusterCaPB) -> str:
    """Return how a server falls short of the CA's state, or "" if it does not."""
    if server.error or not server.issuer:
        return server.error
    if server.issuer != validity_of(state.certificate).subject:
        return "has no certificate of the new CA"
    return "has not learned the CA's last change" if server.version not in (None, state.version) else ""
