"""This server's identity: GenericService.GetStatus, which Kudu's tool asks before it asks for anything else."""
from typing import Any, Protocol

from consensus.transport.addresses import split_address
from kudu_storage.common.protos import pb
from kudu_storage.rpc.services import Request, Service, with_messages

GENERIC: str = "kudu.server.GenericService"
_request_pb = pb.GetStatusRequestPB
_response_pb = pb.GetStatusResponsePB


class Identified(Protocol):
    """A server with an identity: an Endpoint."""

    uuid: str
    instance_seqno: int

    @property
    def address(self) -> str:
        """The address that the server listens on."""


def generic_service(server: Identified) -> Service:
    """Return a service that handles GetStatus for `server`."""

    def get_status(_: Any, __: Request) -> Any:
        response = _response_pb()
        status = response.status
        status.node_instance.permanent_uuid = server.uuid.encode()
        status.node_instance.instance_seqno = server.instance_seqno
        bound = status.bound_rpc_addresses.add()
        bound.host, bound.port = split_address(server.address)
        return response

    return Service(GENERIC, {"GetStatus": with_messages(_request_pb, get_status)})
