"""The connection options that all cluster commands share, and the connection that they describe."""
import functools
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple
lazy from concurrent.futures import Future

import click

from kudu_storage.cli.tls_options import take_tls, with_tls
from kudu_storage.cli.units import Milliseconds
from kudu_storage.common.limits import CREDENTIALS_BYTES_MAX
lazy from kudu_storage.cli.online.cluster_names import masters_of
lazy from kudu_storage.client.client import Client
lazy from kudu_storage.client.cluster.access import connection_options
lazy from kudu_storage.client.cluster.addresses import Address, parse_addresses
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.deadlines import Deadline
lazy from kudu_storage.client.shared_loop import SharedLoop
lazy from kudu_storage.errors import InvalidArgument
lazy from kudu_storage.rpc.certificate_files import Tls

MASTER_PORT: Final = 7051
TABLET_SERVER_PORT: Final = 7050
# Encryption policies, indexed by kudu-python's numbers.
_ENCRYPTION: Final = ("optional", "required_remote", "required")


class Connected(NamedTuple):
    """A cluster, and the event loop that runs its work."""

    cluster: "(Cluster)"
    loop: "(SharedLoop)"

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run the work and return its result, or raise its exception."""
        return self.loop.run(work)

    def start[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
        """Start the work without waiting for it."""
        return self.loop.start(work)


@dataclass(frozen=True, slots=True)
class Connection:
    """The parsed connection options."""

    timeout_s: float
    negotiation_s: float
    sasl_protocol_name: str = "kudu"
    require_authentication: bool = False
    encryption_policy: int = 0
    jwt: str | None = None
    trusted_certificates: tuple[bytes, ...] = ()
    tls: "(Tls | None)" = None

    @contextmanager
    def open(self, masters: tuple[Address, ...], beside: Connected | None = None) -> Iterator[Connected]:
        """Open a cluster, connecting lazily, so servers may be down. It shares the event loop of `beside`, if given."""
        loop = SharedLoop() if beside is None else beside.loop
        cluster = loop.run(self._cluster(masters))
        try:
            yield Connected(cluster, loop)
        finally:
            if beside is None:
                loop.close(cluster.close)
            else:
                loop.run(cluster.close())

    async def _cluster(self, masters: tuple[Address, ...]) -> Cluster:
        options = connection_options(
            require_authentication=self.require_authentication, encryption_policy=self.encryption_policy, jwt=self.jwt,
            trusted_certificates=self.trusted_certificates, sasl_protocol_name=self.sasl_protocol_name, tls=self.tls)
        return Cluster(masters, replace(options, connect_s=self.negotiation_s), rpc_timeout_s=self.timeout_s)

    def run[Result](self, masters: tuple[Address, ...],
                    work: Callable[[Cluster], Coroutine[Any, Any, Result]]) -> Result:
        """Open the cluster, run `work`, and return its result."""
        async def begun(cluster: Cluster) -> Result:
            return await work(cluster)

        with self.open(masters) as found:
            return found.run(begun(found.cluster))

    def client(self, masters: tuple[Address, ...]) -> Client:
        """Connect a synchronous client, for commands that build on the client's public API."""
        timeout_ms = round(self.timeout_s * 1000)
        return Client([str(master) for master in masters], timeout_ms, timeout_ms, self.sasl_protocol_name,
                      self.require_authentication, self.encryption_policy, self.jwt, self.trusted_certificates,
                      negotiation_timeout_ms=self.negotiation_s * 1000, tls=self.tls)

    def deadline(self) -> Deadline:
        """Return the deadline for one operation on an open cluster."""
        return Deadline(self.timeout_s)


def with_connection[Command: Callable[..., Any]](command: Command) -> Callable[..., Any]:
    """Add the options; the command gets them as `connection`."""
    @functools.wraps(command)
    def run(*, timeout_ms: int, negotiation_timeout_ms: int, sasl_protocol_name: str, require_authentication: bool,
            encryption_policy: str, jwt_file: Path | None, trusted_certificate_file: tuple[Path, ...],
            **others: Any) -> Any:
        if timeout_ms < negotiation_timeout_ms:
            raise click.UsageError(f"--timeout_ms={timeout_ms} is less than "
                                   f"--negotiation_timeout_ms={negotiation_timeout_ms}, but it includes the time for "
                                   "negotiation")
        tls = take_tls(others)
        return command(connection=Connection(
            timeout_ms / 1000, negotiation_timeout_ms / 1000, sasl_protocol_name, require_authentication,
            _ENCRYPTION.index(encryption_policy), None if jwt_file is None else _token_in(jwt_file),
            tuple(_contents("--trusted_certificate_file", path) for path in trusted_certificate_file), tls), **others)

    file = click.Path(exists=True, dir_okay=False, path_type=Path)
    for decorate in (
        with_tls,
        click.option("--trusted_certificate_file", type=file, multiple=True, metavar="FILE",
                     help="PEM file of CA certificates to trust, in addition to the one that the masters provide."),
        click.option("--jwt_file", type=file, metavar="FILE",
                     help="File that holds a JSON Web Token (JWT) to authenticate with."),
        click.option("--encryption_policy", type=click.Choice(_ENCRYPTION, case_sensitive=False), default="optional",
                     show_default=True, help="Which connections must be encrypted with TLS."),
        click.option("--require_authentication", is_flag=True,
                     help="Connect only to servers that support strong authentication."),
        click.option("--sasl_protocol_name", default="kudu", show_default=True, metavar="NAME",
                     help="Service name in the servers' Kerberos principal."),
        click.option("--negotiation_timeout_ms", type=Milliseconds(1), default=3000, show_default=True, metavar="MS",
                     help="Timeout in milliseconds for negotiating a connection with a server."),
        click.option("--timeout_ms", type=Milliseconds(1), default=60_000, show_default=True, metavar="MS",
                     help="Timeout in milliseconds for each operation, including its retries."),
    ):
        run = decorate(run)
    return run


def _contents(option: str, path: Path) -> bytes:
    with path.open("rb") as file:
        if len(data := file.read(CREDENTIALS_BYTES_MAX + 1)) > CREDENTIALS_BYTES_MAX:
            raise click.UsageError(f"the file of {option} is larger than the limit of {CREDENTIALS_BYTES_MAX} bytes")
    return data


def _token_in(path: Path) -> str:
    try:
        return _contents("--jwt_file", path).decode().strip()
    except UnicodeDecodeError:
        raise click.UsageError("the file of --jwt_file must hold a token in ASCII") from None


# -- addresses ---------------------------------------------------------------------------------------------------------
class Masters(click.ParamType):  # type: ignore[type-arg]
    """`host:port,host:port`, or `@name`."""

    name = "masters"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        given = [part.strip() for part in masters_of(value).split(",")]
        twice = sorted({part for part in given if part and given.count(part) > 1})
        if twice:
            raise InvalidArgument(f"Duplicate master addresses specified: {','.join(twice)}")
        return parse_addresses(given, MASTER_PORT)


class _Server(click.ParamType):  # type: ignore[type-arg]
    """One address."""

    name = "server"

    def __init__(self, default_port: int) -> None:
        self._default_port = default_port

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        found = parse_addresses(value, self._default_port)
        if len(found) > 1:
            raise InvalidArgument(f"{value}: this command takes the address of exactly one server")
        return found[0]


MASTER_ADDRESS: Final = _Server(MASTER_PORT)
TABLET_SERVER_ADDRESS: Final = _Server(TABLET_SERVER_PORT)
with_masters = click.argument("masters", metavar="MASTERS", type=Masters())
with_master = click.argument("server", metavar="MASTER", type=MASTER_ADDRESS)
with_tablet_server = click.argument("server", metavar="TSERVER", type=TABLET_SERVER_ADDRESS)
