"""The RPC service through which a replica serves `consensus.connect()`, and its followers' reads.

consensus/transport/client_wire.py has the messages. Runs in the replica's event loop.
"""
from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from consensus.replica._state_machine import is_request
from consensus.transport.client_wire import decode_response, encode_response, error_outcome, methods_of, result_outcome
from consensus.transport.krpc import KrpcTransport
from kudu_storage.errors import BadFrame
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Request, Requests, Service

if TYPE_CHECKING:
    from consensus.replica.calls import ReplicaCalls


class ClientService:
    """Serves one replica at its transport's endpoint, from its creation until close()."""

    def __init__(self, replica: ReplicaCalls, transport: KrpcTransport) -> None:
        self._replica, self._transport = replica, transport
        self._loop = asyncio.get_running_loop()
        self._methods = methods_of(transport.tablet_id)
        self._service = Service(self._methods.service,
                                {"Query": self._query, "ReadIndex": self._read_index, "Members": self._members},
                                together={"Propose": self._propose})
        transport.endpoint.registry.add(self._service)

    def close(self) -> None:
        registry = self._transport.endpoint.registry
        if registry.find(self._service.name) is self._service:
            registry.remove(self._service.name)

    async def read_index_of(self, leader: str, timeout_s: float) -> int | None:
        """Ask the leader for the index that a linearizable read must wait for. Returns None if it does not tell."""
        reply = await self._transport.ask(leader, self._methods.read_index, b"", timeout_s)
        with contextlib.suppress(BadFrame):
            return None if reply is None else decode_response(reply.message)[0]
        return None

    def _propose(self, requests: Requests) -> None:
        if not all(map(is_request, requests.messages)):
            raise CallRefused("Invalid argument: a proposal has no request id", code=RpcCode.ERROR_INVALID_REQUEST)
        self._replica._submit_requests(requests, requests.messages, self._left_s(requests))

    async def _query(self, request: Request) -> bytes:
        payload = bytes(request.message)
        index = await self._replica.read_barrier(self._left_s(request), on_follower=True)
        querying = await self._replica._begin_query(payload)
        try:
            return encode_response(index, result_outcome(await querying))
        except Exception as error:
            return encode_response(index, error_outcome(error))

    async def _read_index(self, request: Request) -> bytes:
        return encode_response(await self._replica.read_barrier(self._left_s(request)))

    async def _members(self, _: Request) -> bytes:
        replica = self._replica
        config = replica._require_running().raft.state.configs.active
        addresses = {peer.peer_id: replica._address_of(peer.peer_id) for peer in config.peers}
        return encode_response(max(config.opid_index, 0), result_outcome(addresses))

    def _left_s(self, call: Request | Requests) -> float | None:
        return None if call.deadline is None else max(call.deadline - self._loop.time(), 0.0)
