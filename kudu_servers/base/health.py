"""HealthService, by which `cluster doctor` learns of a server's disks, certificates and connections to its peers.

The RPC is described in common/protos/kudu_storage/health.proto. A request names peers by UUID only, so a caller
cannot make the server connect to an address that it does not use anyway.
May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from consensus.transport.peers import Peers
from consensus.transport.service import SERVICE as CONSENSUS
from consensus.transport.wire import parse
from kudu_servers.base.attempts import FailedAttempts
from kudu_servers.base.generic import printable
from kudu_servers.base.reloading import Reloader
from kudu_servers.base.space import SpaceMonitor
from kudu_servers.security.keyring import Keyring
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, KuduStorageError, RpcError
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.services import CallRefused, Request, Service, parse_message

SERVICE: Final = "kudu_storage.HealthService"
CHECK_HEALTH: Final = Method(SERVICE, "CheckHealth")
PEERS_MAX: Final = 10_000       # of one request
_PEER_TIMEOUT_S_MAX: Final = 60.0
_IDENTIFY: Final = Method(CONSENSUS, "GetNodeInstance")
_EXPIRY_CHECK_S: Final = 60.0


class HealthService:
    """Until it is closed, it also logs the warnings about certificates that expire."""

    def __init__(self, peers: Peers, space: SpaceMonitor, directories: Sequence[DataDirectory],
                 keyring: Keyring, reloader: Reloader, roots: ServerRoots) -> None:
        self._peers, self._space, self._directories, self._expiries = peers, space, directories, keyring.expiries
        self._keyring, self._reloader, self._roots = keyring, reloader, roots
        self.attempts = FailedAttempts()
        self.archive_failures: Callable[[], list[str]] = list       # A tablet server replaces it.
        self.tablets: Callable[[], list[ReplicatedTablet]] = list   # Both servers replace it.
        self.copies_set_aside: Callable[[], list[str]] = list       # Likewise. It blocks.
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
        if asked.tablet_id:
            tablet = next((one for one in self.tablets()
                           if (one.tablet_id, one.member.name) == (asked.tablet_id, asked.dest_uuid)), None)
            return (pb.CheckHealthResponsePB(history=await self._history(tablet)) if asked.with_history
                    else self._replica_health(tablet)).SerializeToString()
        if len(asked.peer_uuids) > PEERS_MAX:
            raise CallRefused(f"Invalid argument: a request may name at most {PEERS_MAX} peers",
                              code=RpcCode.ERROR_INVALID_REQUEST)
        # Only running replicas tell the addresses of peers, so an unknown one says nothing about the network.
        uuids = sorted(filter(self._peers.address, {printable(uuid[:80]) for uuid in asked.peer_uuids}))
        timeout_s = min(max(asked.peer_timeout_ms, 1) / 1000, _PEER_TIMEOUT_S_MAX)
        errors = await asyncio.gather(*(self._error_of(uuid, timeout_s) for uuid in uuids))
        disks = await in_thread(self._space.measure_data_disks) if asked.with_disks else []
        copies = await in_thread(self.copies_set_aside)
        shortage, archive_failures = self._space.shortage, self.archive_failures()
        return pb.CheckHealthResponsePB(
            space_shortage=shortage and printable(shortage), certificates=list(self._expiries.by_source.values()),
            directory_failures=[printable(str(one.failure)) for one in self._directories if one.failure is not None],
            reload_failures={one.name: printable(one.failure) for one in self._reloader.watches if one.failure},
            cluster_ca=self._keyring.cluster_ca, disks=disks, scrub=_scrub_of(self.tablets()),
            archive_failure=printable(archive_failures[0]) if archive_failures else None,
            archive_failure_count=len(archive_failures) or None, set_aside=list(map(printable, copies)),
            unfilled_tablet_ids=[one.tablet_id for one in self.tablets()
                                 if (state := one.member.raft.state).lacks_acknowledged and state.leader_id is None],
            failed_attempts=self.attempts.messages(), directory_flags=list(map(printable, self._roots.flags())),
            lost_followers=[lost for one in self.tablets() for lost in _lost_followers(one)],
            peer_errors={uuid: printable(error) for uuid, error in zip(uuids, errors, strict=True) if error}
        ).SerializeToString()

    def _replica_health(self, tablet: ReplicatedTablet | None) -> pb.CheckHealthResponsePB:
        if tablet is not None and not tablet.is_corrupt and self._space.shortage is None \
                and (status := tablet.status()) is not None:
            return pb.CheckHealthResponsePB(intact_commit_index=status.commit_index)
        return pb.CheckHealthResponsePB()

    async def _history(self, tablet: ReplicatedTablet | None) -> pb.HistoryPB:
        """A replica that knows itself to be corrupt confirms no operation."""
        if tablet is not None and not tablet.is_corrupt and (lineage := tablet.rows.lineage) is not None:
            with contextlib.suppress(KuduStorageError):
                await in_thread(lineage.read_up_to, applied_index := tablet.rows.applied_index)
                return pb.HistoryPB(applied_index=applied_index, term_starts=[
                    pb.TermStartPB(term=term, index=index, timestamp=at) for term, index, at in lineage.starts])
        return pb.HistoryPB(applied_index=0)

    async def _error_of(self, uuid: str, timeout_s: float) -> str | None:
        """Return why a peer cannot be reached, or None."""
        try:
            reply = await call_peer(self._peers, uuid, _IDENTIFY, b"", timeout_s)
            found = printable(parse(pb.GetNodeInstanceResponsePB, reply.message).node_instance.permanent_uuid[:80])
        except (RpcError, BadFrame) as error:
            return error.detail
        return None if found == uuid else f"the server at {self._peers.address(uuid)} has the UUID {found}"


async def call_peer(peers: Peers, uuid: str, method: Method, request: bytes, timeout_s: float) -> Reply:
    """Send an RPC on the connection that the replicas use. Raises RpcError."""
    done: asyncio.Future[Reply | RpcError] = asyncio.get_running_loop().create_future()

    def settle(outcome: Reply | RpcError) -> None:
        if not done.cancelled():
            done.set_result(outcome)

    peers.start_call(uuid, method, request, settle, timeout_s)
    if not isinstance(outcome := await done, Reply):
        raise outcome
    return outcome


def _lost_followers(tablet: ReplicatedTablet) -> Iterator[pb.LostFollowerPB]:
    lead = tablet.member.raft.state.leadership
    for peer in () if lead is None else lead.progress.values():
        if peer.is_lost:
            failure = tablet.peer_failures.of(peer.peer_id)
            yield pb.LostFollowerPB(tablet_id=tablet.tablet_id, uuid=peer.peer_id,
                                    error=None if failure is None or failure.over else printable(failure.text))


def _scrub_of(tablets: Sequence[ReplicatedTablet]) -> pb.ScrubPB | None:
    scrubs = {tablet.tablet_id: stats for tablet in tablets if (stats := tablet.scrub_stats()) is not None}
    if not scrubs:
        return None
    passes = [stats["last_pass"] for stats in scrubs.values()]
    corrupt = [tablet_id for tablet_id, stats in scrubs.items() if stats["problems"]]
    return pb.ScrubPB(
        last_pass=None if None in passes else int(min(passes)), corrupt_tablet_ids=corrupt,
        problem=printable(scrubs[corrupt[0]]["problems"][0]) if corrupt else None,
        overdue_count=sum(stats["is_overdue"] for stats in scrubs.values()),
        error=next((printable(stats["last_error"]) for stats in scrubs.values() if stats["last_error"]), None))
