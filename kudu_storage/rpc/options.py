"""Options of RPC connections and servers. Times are in seconds and sizes in bytes."""
import contextlib
import getpass
import os
import pwd
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kudu_storage.common.limits import MIB, RPC_FRAME_BYTES_MAX
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.rpc.call_log import CallLog
from kudu_storage.rpc.link import is_loopback
from kudu_storage.rpc.negotiation.credentials import Credentials
from kudu_storage.rpc.negotiation.server_terms import ServerTerms
from kudu_storage.rpc.negotiation.subnets import Subnet
from kudu_storage.rpc.negotiation.terms import EncryptionPolicy

# Kudu's --rpc_default_keepalive_time_ms, --rpc_negotiation_timeout_ms.
IDLE_S: Final = 65.0
NEGOTIATION_S: Final = 3.0


def this_user() -> str:
    """Return the name of the user who runs the process, which Kudu's clients send by default.

    As in Kudu, it is KUDU_USER_NAME, or else the name of the real user ID. Process managers leave USER and LOGNAME
    stale, so those count only for a user ID without a name, as in some containers.
    """
    if name := os.environ.get("KUDU_USER_NAME"):
        return name
    with contextlib.suppress(KeyError):
        return pwd.getpwuid(os.getuid()).pw_name
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return "unknown"


@dataclass(frozen=True, slots=True)
class ConnectionOptions:
    """Options of a client connection.

    Args:
        user: The user name for SASL PLAIN.
        password: The password for SASL PLAIN, which Kudu ignores.
        frame_bytes_max: The size limit of a request or response.
        calls_max: The most RPCs in flight. One more is rejected with `RpcBackpressure`.
        queue_bytes_max: Once this many bytes wait for the kernel, RPCs are rejected until half are sent. The last
            accepted RPC may exceed the limit.
        connect_s: The timeout for connecting and negotiating together.
        idle_s: Close a connection that has had no RPCs for this long; 0 means never.
        credentials: Tokens and trusted certificates. They may change at any time and are read at each negotiation.
        require_authentication: Reject servers that accept the user name without proof.
        encryption_policy: Which connections must be encrypted. kudu-python's numbers are accepted too.
        sasl_protocol_name: The first part of the servers' Kerberos principal, before the host name.
        show_token: If False, do not send the authentication token. Only then does a master issue a new one.
        offer_tls: If False, do not offer TLS, like a server whose encryption is disabled.
        silence_s: A channel tries to replace a connection that has not responded, even to a probe, for this long; 0
            means never.
        recovery_s: The longest time for which RPCs stay in flight on a silent connection after it was replaced. TCP
            retransmits at least every 120 s; a caller that can retry all its RPCs need not wait for that.
        refresh_credentials: Called in another thread before each connection is opened. It may block, and must not
            raise.
    """

    user: str = field(default_factory=this_user)
    password: str = field(default="", repr=False)
    frame_bytes_max: int = RPC_FRAME_BYTES_MAX
    calls_max: int = 10_000
    queue_bytes_max: int = 8 * MIB
    connect_s: float = 10.0
    idle_s: float = IDLE_S
    credentials: Credentials | None = None
    require_authentication: bool = False
    encryption_policy: EncryptionPolicy | int = EncryptionPolicy.OPTIONAL
    sasl_protocol_name: str = "kudu"
    show_token: bool = True
    offer_tls: bool = True
    silence_s: float = 3.0
    recovery_s: float = 120.0
    refresh_credentials: Callable[[], None] | None = None

    def __post_init__(self) -> None:
        try:
            object.__setattr__(self, "encryption_policy", EncryptionPolicy(self.encryption_policy))
        except ValueError:
            raise InvalidArgument(f"unknown encryption policy {self.encryption_policy!r}; the valid ones are "
                                  f"{', '.join(f'{each.name} ({each.value})' for each in EncryptionPolicy)}") from None
        if not self.sasl_protocol_name or "@" in self.sasl_protocol_name or "/" in self.sasl_protocol_name:
            raise InvalidArgument(f"sasl_protocol_name {self.sasl_protocol_name!r} is not valid as the first part of a "
                                  "Kerberos principal")
        if self.calls_max < 1 or self.queue_bytes_max < 1 or self.frame_bytes_max < 64 or self.connect_s <= 0 \
                or not (self.silence_s >= 0 and self.recovery_s >= 0):
            raise InvalidArgument(f"a connection option is out of range: {self}")


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """Options of an RPC server. All limits but `connections_max` apply to each connection.

    Unless `terms` require authentication, a server listens only on the loopback interface, and accepts unauthenticated
    connections only from its own user and root. `insecure`, `trust_all` or `trusted_subnets` lifts both limits.

    Args:
        frame_bytes_max: The size limit of a request or response.
        calls_max: The most RPCs being handled. One more is rejected with ERROR_SERVER_TOO_BUSY.
        pending_bytes_max: Stop reading while the requests being handled exceed this many bytes.
        send_bytes_max: Once this many bytes of responses wait for the kernel, stop reading until half are sent.
        negotiation_s: Close a connection that has not completed its negotiation within this time.
        idle_s: Close a connection that has had no RPCs for this long; 0 means never.
        connections_max: Further connections are closed immediately.
        trust_all: Accept unencrypted and unauthenticated connections from all addresses.
        trusted_subnets: Accept such connections from these subnets.
        call_log: Records each completed RPC. With one, connections also list the RPCs in flight.
        terms: The policy for TLS and authentication; None means no TLS, and user names are accepted without proof.
        insecure: Accept such connections from all non-public addresses, unless `trusted_subnets` names others.
    """

    frame_bytes_max: int = RPC_FRAME_BYTES_MAX
    calls_max: int = 1_000
    pending_bytes_max: int = 64 * MIB
    send_bytes_max: int = 8 * MIB
    negotiation_s: float = NEGOTIATION_S
    idle_s: float = IDLE_S
    connections_max: int = 10_000
    trust_all: bool = False
    trusted_subnets: tuple[Subnet, ...] | None = None
    call_log: CallLog | None = None
    terms: ServerTerms | None = None
    insecure: bool = False

    def __post_init__(self) -> None:
        if min(self.calls_max, self.pending_bytes_max, self.send_bytes_max, self.connections_max) < 1:
            raise InvalidArgument(f"an RPC server option is out of range: {self}")
        if not isinstance(self.insecure, bool):
            raise WrongType(f"insecure must be True or False, not {self.insecure!r:.80}")

    @property
    def is_private(self) -> bool:
        """Whether the server accepts unauthenticated connections, but only from its own user and root."""
        return not (self.insecure or self.trust_all or self.trusted_subnets is not None
                    or (self.terms is not None and self.terms.require_authentication))

    def check_host(self, host: str) -> None:
        """Raise InvalidArgument unless a server with these options may listen on this host."""
        if self.is_private and host != "localhost" and not is_loopback(host):
            raise InvalidArgument(f"without TLS, anyone who can reach {host} could read and change all data",
                                  advice="tls=Tls(...), or insecure=True if the network is trusted")
