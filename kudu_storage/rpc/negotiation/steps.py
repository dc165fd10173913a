"""The steps, feature flags and message parsing that both sides of a negotiation share. Pure."""
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import BadFrame, NegotiationFailed
from kudu_storage.rpc.core.framing import Buffer
from kudu_storage.rpc.negotiation.tls import TlsSession

MAGIC: Final = b"hrpc"
RPC_VERSION: Final = 9
CONNECTION_HEADER: Final = MAGIC + bytes((RPC_VERSION, 0, 0))    # service class and authentication are always 0
# kudu.rpc.RpcFeatureFlag
APPLICATION_FEATURE_FLAGS: Final = 1
TLS: Final = 2
TLS_AUTHENTICATION_ONLY: Final = 3
# kudu.rpc.NegotiatePB.NegotiateStep
SASL_SUCCESS, NEGOTIATE, SASL_INITIATE, SASL_CHALLENGE, SASL_RESPONSE = range(5)
TLS_HANDSHAKE, TOKEN_EXCHANGE, JWT_EXCHANGE = range(5, 8)
_STEPS: Final = "kudu.rpc.NegotiatePB.NegotiateStep"
PLAIN: Final = "PLAIN"
GSSAPI: Final = "GSSAPI"

negotiate_pb = pb.NegotiatePB
context_pb = pb.ConnectionContextPB


class State(Enum):
    """The state of a negotiation."""

    START = "before NEGOTIATE"
    TLS = "before the end of the TLS handshake"
    AUTHENTICATE = "before authentication"
    CONTEXT = "before the connection context"
    DONE = "done"
    FAILED = "failed"


class Work:
    """A step that may block on other machines. Call `run` in a worker thread, and then the negotiation's `go_on`."""

    def __init__(self, step: Callable[[], Any]) -> None:
        self._step = step
        self._outcome: Any = None
        self._error: Exception | None = None

    def run(self) -> None:
        """Run the step. Any exception is kept for `outcome`."""
        try:
            self._outcome = self._step()
        except Exception as error:
            self._error = error

    def outcome(self) -> Any:
        """Return the step's result, or raise its exception."""
        if self._error is not None:
            raise self._error
        return self._outcome


type Due = TlsSession | Work | None


def parse[MessageT: Message](message_type: type[MessageT], data: Buffer) -> MessageT:
    """Parse a message that must have all its required fields. Raises BadFrame."""
    try:
        message = message_type.FromString(bytes(data))
    except DecodeError as error:
        raise BadFrame(f"cannot parse the {message_type.DESCRIPTOR.name}: {error}") from None
    if not message.IsInitialized():
        raise BadFrame(f"the {message_type.DESCRIPTOR.name} lacks a required field")
    return message


def mechanisms_of(message: pb.NegotiatePB) -> list[str]:
    """The SASL mechanisms that a NegotiatePB names. Raises BadFrame."""
    try:
        return [str(offer.mechanism) for offer in message.sasl_mechanisms]   # bytes, if it is not UTF-8
    except UnicodeDecodeError:
        raise BadFrame("the name of a SASL mechanism is not valid UTF-8") from None


def expect(message: pb.NegotiatePB, step: int) -> None:
    """Raise NegotiationFailed unless the message is this step."""
    if message.step != step:
        raise NegotiationFailed(f"expected step {enum_name(_STEPS, step)}, got {enum_name(_STEPS, message.step)}")
