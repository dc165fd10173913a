"""The arguments of a client without its secrets, so that another process can connect in the same way."""
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from kudu_storage.client.cluster import statuses
lazy from kudu_storage.rpc.certificate_files import Tls


@dataclass(frozen=True, slots=True)
class ClientSettings[ClientT]:
    """A client's picklable settings. They record whether there was a JSON Web Token, never the token."""

    client_class: Callable[..., ClientT]
    masters: tuple[str, ...]
    admin_timeout_ms: float | None
    rpc_timeout_ms: float | None
    sasl_protocol_name: str | None
    require_authentication: bool
    encryption_policy: int
    trusted_certificates: tuple[str | bytes, ...]
    has_jwt: bool
    strict_values: bool | None = None
    tls: "(Tls | None)" = None

    def __getattr__(self, name: str) -> None:
        if name not in ("strict_values", "tls"):        # The pickles that earlier releases have stored lack these.
            raise AttributeError(name)

    def shared_client(self) -> ClientT:
        """Return a client with these settings, the same one while it is in use. Raises KuduBadStatus."""
        if self.has_jwt:
            raise statuses.cluster_error(
                statuses.NOT_AUTHORIZED, "the scan token was built by a client with a JWT, which is not pickled",
                advice="connect in this process, and call client.deserialize_token_into_scanner(token.serialize())")
        client: ClientT | None = _clients.get(self)
        if client is None:
            client = _clients[self] = self.client_class(
                self.masters, self.admin_timeout_ms, self.rpc_timeout_ms, self.sasl_protocol_name,
                self.require_authentication, self.encryption_policy, trusted_certificates=self.trusted_certificates,
                strict_values=self.strict_values, tls=self.tls)
        return client


_clients: weakref.WeakValueDictionary[ClientSettings[Any], Any] = weakref.WeakValueDictionary()
