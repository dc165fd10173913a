"""kudu.connect(), which creates a client from hosts and ports."""
from collections.abc import Iterable, Sequence
from typing import Any

from kudu_storage.client.client import ENCRYPTION_OPTIONAL, Client
from kudu_storage.client.cluster.addresses import MASTER_PORT
from kudu_storage.rpc.certificate_files import Tls


def connect(host: str | Sequence[str], port: int | Sequence[int] = MASTER_PORT, admin_timeout_ms: int | None = None,
            rpc_timeout_ms: int | None = None, require_authentication: bool = False,
            encryption_policy: int = ENCRYPTION_OPTIONAL, jwt: str | None = None,
            trusted_certificates: Iterable[str | bytes] | None = None, *,
            sasl_protocol_name: str | None = None, strict_values: bool | None = None,
            tls: Tls | None = None) -> Client:
    """Connect to a Kudu cluster and return a synchronous Client.

    `host` is a master's host or a list of them; a host may include its own port, as `host:port`. `port` is one port for
    all hosts, or a list with one for each. The other arguments are those of Client.

    Raises:
        ValueError: The lists of hosts and ports do not match.
        KuduBadStatus: No leader master can be reached, or none accepts this client.
    """
    return Client(_addresses(host, port), admin_timeout_ms, rpc_timeout_ms,
                  require_authentication=require_authentication, encryption_policy=encryption_policy, jwt=jwt,
                  trusted_certificates=trusted_certificates, sasl_protocol_name=sasl_protocol_name,
                  strict_values=strict_values, tls=tls)


def scan_polars(masters: str | Sequence[str], table_name: str) -> Any:
    """Return a table of a cluster as a polars.LazyFrame; see Table.scan_polars().

    Raises:
        KuduNotFound: The table does not exist.
        MissingExtra: polars 1.22 or newer is not installed.
    """
    return connect(masters).table(table_name).scan_polars()


def _addresses(host: str | Sequence[str], port: int | Sequence[int]) -> list[str]:
    hosts = [part for part in host.split(",") if part.strip()] if isinstance(host, str) else list(host)
    if isinstance(port, Sequence) and not isinstance(port, str):
        if isinstance(host, str):
            raise ValueError("List of ports provided but only a single host.")
        if len(hosts) != len(port):
            raise ValueError("Host and port lists are not of equal length.")
        return [f"{one}:{number}" for one, number in zip(hosts, port, strict=True)]
    return [one if _has_port(one) else f"{one}:{port}" for one in hosts]


def _has_port(host: str) -> bool:
    return "]:" in host if host.strip().startswith("[") else host.count(":") == 1
