"""Says which callers may use the RPC services of a replica that has mutual TLS (certificate_files.py)."""
from collections.abc import Callable
from functools import partial
from typing import Any

from kudu_storage.rpc.certificate_files import MEMBER
from kudu_storage.rpc.services import CallRefused, Request, Requests, Service, ServiceRegistry, wrapped


class MembersRegistry(ServiceRegistry):
    """Serves clients only with the service of this name. All others, also those added later, are for members."""

    def __init__(self, clients_service: str) -> None:
        super().__init__()
        self._clients_service = clients_service

    def add(self, service: Service) -> None:
        if service.name != self._clients_service:
            service = wrapped(service, lambda _, handler: partial(_serve_members, handler))
        super().add(service)


def _serve_members(handler: Callable[[Any], Any], call: Request | Requests) -> Any:
    if call.peer.user != MEMBER:
        raise CallRefused(f"Not authorized: only members may send this RPC, and no name in the certificate of the "
                          f"{call.peer.user} matches this replica's Tls(members=)")
    return handler(call)
