"""The RPC services through which a replica serves `consensus.connect()`, its followers' reads, and comparisons.

consensus/transport/client_wire.py has the messages. Runs in the replica's event loop.
"""
import asyncio
import contextlib
import operator
from collections.abc import Iterator
from functools import partial
from itertools import compress, repeat
from typing import Any

from consensus.member._native import Failure
from consensus.replica._native import is_request
from consensus.transport.client_wire import (
    CHECK_REQUEST,
    REQUEST_HEADER,
    decode_response,
    encode_response,
    error_outcome,
    methods_of,
    result_outcome,
)
from consensus.transport.krpc import KrpcTransport
from kudu_storage.errors import BadFrame, KuduStorageError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Handler, Request, Requests, Service
lazy from consensus.replica.calls import ReplicaCalls


class ClientService:
    """Serves one replica at its transport's endpoint, from its creation until close()."""

    def __init__(self, replica: ReplicaCalls, transport: KrpcTransport, admin: Handler) -> None:
        self._replica, self._transport = replica, transport
        self._loop = asyncio.get_running_loop()
        self._methods = methods_of(transport.tablet_id)
        handlers: dict[str, Handler] = {"Query": self._query, "ReadIndex": self._read_index, "Members": self._members,
                                        "Admin": admin}
        self._services = (Service(self._methods.service, handlers, together={"Propose": self._propose}),
                          Service(self._methods.compare.service, {"Compare": self._compare}))
        for service in self._services:
            transport.endpoint.registry.add(service)

    def close(self) -> None:
        registry = self._transport.endpoint.registry
        for service in self._services:
            if registry.find(service.name) is service:
                registry.remove(service.name)

    async def compare(self, peer: str, request: bytes, timeout_s: float) -> bytes:
        """Implements comparison.Ask."""
        return await self._transport._call_quietly(peer, self._methods.compare, request, timeout_s)

    async def read_index_of(self, leader: str, timeout_s: float) -> int | None:
        """Ask the leader for the index that a linearizable read must wait for. Returns None if it does not tell."""
        reply = await self._transport.ask(leader, self._methods.read_index, b"", timeout_s)
        with contextlib.suppress(BadFrame):
            return None if reply is None else decode_response(reply.message)[0]
        return None

    def _propose(self, requests: Requests) -> None:
        if not all(map(is_request, requests.messages)):
            raise CallRefused("Invalid argument: a proposal has no request id", code=RpcCode.ERROR_INVALID_REQUEST)
        replica, messages = self._replica, requests.messages
        refusals = [None if message == CHECK_REQUEST else replica._version_refusal(message[REQUEST_HEADER.size:])
                    for message in messages] if replica._has_versions else []
        if not any(refusals):
            replica._submit_requests(requests, messages, self._left_s(requests))
        elif all(refusals):
            requests.set_result(list(filter(None, refusals)))
        else:
            others = self._loop.create_future()
            replica._submit_requests(others, list(compress(messages, map(operator.not_, refusals))),
                                     self._left_s(requests))
            others.add_done_callback(partial(_respond_to_each, requests, refusals))

    async def _query(self, request: Request) -> bytes:
        return encode_response(*await self._replica._query(bytes(request.message), self._left_s(request), _outcome_of))

    async def _read_index(self, request: Request) -> bytes:
        return encode_response(await self._replica._read_index(self._left_s(request)))

    async def _compare(self, request: Request) -> bytes:
        return await self._replica._comparison.respond(bytes(request.message))

    async def _members(self, _: Request) -> bytes:
        replica = self._replica
        config = replica._require_running().raft.state.configs.active
        addresses = {peer.peer_id: replica._address_of(peer.peer_id) for peer in config.peers}
        return encode_response(max(config.opid_index, 0), result_outcome(addresses))

    def _left_s(self, call: Request | Requests) -> float | None:
        return None if call.deadline is None else max(call.deadline - self._loop.time(), 0.0)


def _outcome_of(result: object) -> bytes:
    return error_outcome(result.error) if type(result) is Failure else result_outcome(result)


def _respond_to_each(requests: Requests, refusals: list[KuduStorageError | None], others: asyncio.Future[Any]) -> None:
    """`others` has the responses to the requests that were not refused."""
    responses: Iterator[Any] = repeat(error) if (error := others.exception()) else iter(others.result())
    requests.set_result([refusal or next(responses) for refusal in refusals])
