"""Converts the security arguments of kudu.connect() to connection options: the client's identity and whom it trusts."""
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument
from kudu_storage.rpc.certificate_files import Tls, check_tls
from kudu_storage.rpc.negotiation.credentials import Credentials
from kudu_storage.rpc.options import ConnectionOptions

# Limit on requests not yet handed to the kernel: a few batches for each tablet of a server.
_QUEUE_BYTES_MAX: Final = 64 * MIB


def connection_options(*, require_authentication: bool = False, encryption_policy: int = 0, jwt: str | None = None,
                       trusted_certificates: Iterable[str | bytes] | None = None,
                       sasl_protocol_name: str | None = None, tls: Tls | None = None) -> ConnectionOptions:
    """Return the options for all of one client's connections. Raises InvalidArgument."""
    check_tls(tls)
    options = ConnectionOptions(
        queue_bytes_max=_QUEUE_BYTES_MAX, require_authentication=bool(require_authentication),
        encryption_policy=encryption_policy, sasl_protocol_name=sasl_protocol_name or "kudu",
        credentials=Credentials(jwt=jwt, trusted_certificates=trusted_certificates or ()))
    if tls is None:
        return options
    if jwt or trusted_certificates:
        raise InvalidArgument("mutual TLS cannot be combined with a JWT or with trusted certificates")
    return replace(tls.calling(options), refresh_credentials=tls.refresh)
