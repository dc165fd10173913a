"""A tablet's transport, which adds coalesced heartbeats, safe time on request and tablet copies to Raft's messages.

May not touch: files. Runs on one loop's thread.
"""
from functools import partial
from typing import Final

from consensus.raft.messages import Outgoing, SafeTimeRequest
from consensus.raft.timing import Timing
from consensus.transport.addresses import split_address
from consensus.transport.codes import TabletError
from consensus.transport.extras import put_committed
from consensus.transport.failure_messages import why_failed
from consensus.transport.krpc import Endpoint, KrpcTransport
from consensus.transport.names import Names
from consensus.transport.ports import Driven
from consensus.transport.service import SERVICE
from consensus.transport.wire import parse
from kudu_servers.tablet_replica.coalesced_heartbeats import Heartbeats
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, RpcError
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.framing import Method

_START_COPY: Final = Method(SERVICE, "StartTabletCopy")


class TabletTransport(KrpcTransport):
    """Connects a tablet's replica with its peers. `heartbeats` are those of its server."""

    allows_fast_path = True

    def __init__(self, endpoint: Endpoint, tablet_id: str, heartbeats: Heartbeats) -> None:
        super().__init__(endpoint, tablet_id)
        self._heartbeats = heartbeats
        self._own_address = ""                  # as the configuration has it
        self._asked_to_copy: set[str] = set()   # peers with a StartTabletCopy in flight

    def _detach(self) -> None:
        if self._route is not None:
            self._heartbeats.remove(self.tablet_id)
        super()._detach()

    def set_address(self, peer: str, address: str) -> None:
        if peer == self.endpoint.me:
            self._own_address = address
        super().set_address(peer, address)

    def coalesce_heartbeats(self, replica: Driven, timing: Timing) -> None:
        """Implements consensus.transport.ports.CoalescingTransport."""
        self._heartbeats.add(self.tablet_id, replica, timing)

    def send(self, to: str, message: Outgoing) -> None:
        if type(message) is SafeTimeRequest:
            self._heartbeats.ask_for_safe_time(to, self.tablet_id, message.timestamp)
        else:
            super().send(to, message)

    def ask_to_copy(self, peer: str, term: int, committed: OpId | None = None) -> None:
        """Send StartTabletCopy, so that `peer` copies the tablet from this leader. A rejection goes to `on_failure`."""
        if peer not in self._asked_to_copy:
            # The config cannot get this server's new address before it has a majority, which may take this copy.
            source = self._peers.announced.get(self.endpoint.me) or self._own_address or self.endpoint.address
            request = encode_start_copy(self.tablet_id, peer, self.endpoint.me, source, term, self.names, committed)
            if not self._call(peer, _START_COPY, request, partial(self._asked, peer), self._options.update_timeout_s):
                self._asked_to_copy.add(peer)

    def _asked(self, peer: str, outcome: Reply | RpcError) -> None:
        self._asked_to_copy.discard(peer)
        why = why_not_copied(outcome)
        if why is not None and self.on_failure is not None and self._deliver is not None:
            self.on_failure(peer, why)


def why_not_copied(outcome: Reply | RpcError) -> str | None:
    """Describe why StartTabletCopy failed. Returns None if the copy is in progress or was throttled."""
    if isinstance(outcome, RpcError):
        return why_failed(outcome)
    try:
        response = parse(pb.StartTabletCopyResponsePB, outcome.message)
    except BadFrame as bad:
        return f"the peer sent an invalid response: {bad}"
    if not response.HasField("error") or response.error.code in (TabletError.ALREADY_INPROGRESS, TabletError.THROTTLED):
        return None
    return f"the peer rejected the tablet copy: {response.error.status.message}"


def encode_start_copy(tablet_id: str, to: str, source: str, address: str, term: int, names: Names,
                      committed: OpId | None = None) -> bytes:
    """Encode StartTabletCopy from `source`, the leader of `term`, which is reached at `address`."""
    message = pb.StartTabletCopyRequestPB(tablet_id=tablet_id.encode(), dest_uuid=names.wire(to),
                                          copy_peer_uuid=names.wire(source), caller_term=term)
    message.copy_peer_addr.host, message.copy_peer_addr.port = split_address(address)
    if committed is not None:
        put_committed(message, committed)
    data: bytes = message.SerializeToString()
    return data
