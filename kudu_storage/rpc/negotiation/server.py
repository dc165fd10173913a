"""The server's side of a negotiation. Pure: messages in, bytes out; any other work is left to the caller as `due`.

    START --NEGOTIATE--> [TLS --TLS_HANDSHAKE...-->] AUTHENTICATE --SASL..., a token--> CONTEXT --context--> DONE

A certificate is checked by the handshake, which then leads straight to CONTEXT. A client that offers nothing but its
certificate, as Kudu's never do, waits for a response to its last handshake message, so that it can read a refusal.
"""
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kudu_storage.common.protos import pb
from kudu_storage.errors import AuthenticationRefused, BadFrame, NegotiationFailed, TlsRequired
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import (
    CONNECTION_CONTEXT_CALL_ID,
    NEGOTIATE_CALL_ID,
    Buffer,
    Frame,
    encode_error,
    encode_response,
)
from kudu_storage.rpc.negotiation.kerberos import TicketCheck
from kudu_storage.rpc.negotiation.server_terms import UNKNOWN, Identity, ServerTerms
from kudu_storage.rpc.negotiation.steps import (
    APPLICATION_FEATURE_FLAGS,
    JWT_EXCHANGE,
    MAGIC,
    NEGOTIATE,
    PLAIN,
    RPC_VERSION,
    SASL_INITIATE,
    SASL_SUCCESS,
    TLS,
    TLS_AUTHENTICATION_ONLY,
    TLS_HANDSHAKE,
    TOKEN_EXCHANGE,
    Due,
    State,
    Work,
    context_pb,
    expect,
    mechanisms_of,
    negotiate_pb,
    parse,
)
from kudu_storage.rpc.negotiation.tls import TlsSession

_HTTP_VERBS: Final = (b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI", b"DELE", b"CONN", b"PATC", b"TRAC")
_request_header = pb.RequestHeader
_USER_BYTES_MAX: Final = 1024
type _Next = tuple[State, Any]        # and the NegotiatePB to send, or None


class ServerNegotiation:
    """The server's state machine. Pass it the connection header and each frame, and send its results, until DONE.

    After each frame, handle `due` and call `go_on`, as with ClientNegotiation.

    Args:
        distrust: The error for this client unless it uses TLS and authenticates, or None if it is trusted.
        is_local: The client is on this machine.
    """

    def __init__(self, terms: ServerTerms | None = None, *, distrust: AuthenticationRefused | None = None,
                 is_local: bool = False) -> None:
        self._terms = terms or ServerTerms()
        self._distrust = distrust
        self._may_go_plain = is_local and not self._terms.encrypt_loopback
        self.state = State.START
        self.identity = UNKNOWN     # until it is DONE
        self.client_features: frozenset[int] = frozenset()
        self.farewell = b""
        self.trace: list[str] = []      # The choices so far, in the words of Kudu's negotiation traces.
        self.due: Due = None
        self._after_work: Callable[[Any], _Next] | None = None
        self._kind = "sasl"
        self._must_confirm = False
        self._tls: TlsSession | None = None
        self._certificate = b""     # that the handshake shows; the server may get another one meanwhile
        self._ticket: TicketCheck | None = None
        self._found = UNKNOWN

    @property
    def user(self) -> str:
        """The authenticated user. It is empty until the state is DONE."""
        return self.identity.user

    @property
    def is_confidential(self) -> bool:
        """Whether a secret may be sent: the stream is encrypted, or stays on this machine."""
        return self._tls is not None or self._may_go_plain

    @property
    def _goes_plain(self) -> bool:
        return self._may_go_plain and TLS_AUTHENTICATION_ONLY in self.client_features

    def check_connection_header(self, header: bytes) -> None:
        """Check the first seven bytes. Raises BadFrame; a peer with another protocol gets no response."""
        if header[:4] in _HTTP_VERBS:
            raise BadFrame("received an HTTP request on the RPC port", advice="use the web server's port")
        if header[:4] != MAGIC:
            raise BadFrame(f"not a Kudu RPC connection: it starts with {header[:4]!r}, not with {MAGIC!r}")
        if header[4] != RPC_VERSION:
            raise BadFrame(f"the client uses RPC version {header[4]}; this server supports version {RPC_VERSION}")

    def receive(self, frame: Frame) -> bytes:
        """Take the client's next frame. After an exception send `farewell`, if there is one, and close."""
        return self._advance(partial(self._take, self.state, frame))

    def go_on(self) -> bytes:
        """Continue after `due` was handled. Raises the same errors as `receive`."""
        due, after, self.due = self.due, self._after_work, None
        if not isinstance(due, Work) or after is None or self.state is State.FAILED:
            return b""
        return self._advance(lambda: after(due.outcome()))

    def _advance(self, step: Callable[[], _Next]) -> bytes:
        self.state = State.FAILED
        try:
            self.state, reply = step()
        except BadFrame as error:
            self._refuse(RpcCode.FATAL_DESERIALIZING_REQUEST, f"Invalid argument: {error}")
            raise
        except NegotiationFailed as error:
            self._refuse(error.code or RpcCode.FATAL_UNAUTHORIZED, f"Not authorized: {error}")
            raise
        return b"" if reply is None else b"".join(encode_response(NEGOTIATE_CALL_ID, reply.SerializeToString()))

    def _refuse(self, code: int, text: str) -> None:
        self.trace.append(f"Sending RPC error: {RpcCode(code).name}: {text}")
        self.farewell = b"".join(encode_error(NEGOTIATE_CALL_ID, code, text))

    def _aside(self, state: State, work: Callable[[], Any], after: Callable[[Any], _Next]) -> _Next:
        self.due, self._after_work = Work(work), after
        return state, None

    def _take(self, state: State, frame: Frame) -> _Next:
        header = parse(_request_header, frame.header)
        if self.due is not None:
            raise BadFrame("the client sent a negotiation step out of order")
        if state is State.CONTEXT:
            return self._take_context(header.call_id, frame.main)
        if header.call_id != NEGOTIATE_CALL_ID:
            raise BadFrame(f"unexpected call id {header.call_id} during the negotiation")
        steps = {State.START: self._begin, State.TLS: self._shake_hands, State.AUTHENTICATE: self._authenticate}
        if state not in steps:
            raise BadFrame(f"unexpected negotiation step in state '{state.value}'")
        return steps[state](parse(negotiate_pb, frame.main))

    # -- terms and TLS -------------------------------------------------------------------------------------------------
    def _begin(self, message: pb.NegotiatePB) -> _Next:
        expect(message, NEGOTIATE)
        self.client_features = frozenset(message.supported_features)
        kinds = {str(authn.WhichOneof("type")) for authn in message.authn_types}
        if self._terms.refresh_tls is not None:
            self._terms.refresh_tls()
        make_tls = self._terms.make_tls
        if self._terms.tls is None and make_tls and TLS in self.client_features and not self._goes_plain:
            return self._aside(State.START, make_tls, lambda _: self._choose(kinds))
        return self._choose(kinds)

    def _choose(self, kinds: set[str]) -> _Next:
        terms = self._terms
        tls = terms.tls if TLS in self.client_features else None
        if tls is None and terms.require_encryption:
            raise TlsRequired("client does not support required TLS encryption")
        self._kind = terms.choose_kind(kinds, tls)
        self._must_confirm = kinds == {"certificate"}
        self.trace.append(f"Negotiated authn={self._kind.upper()}")
        reply = negotiate_pb(step=NEGOTIATE, supported_features=[APPLICATION_FEATURE_FLAGS])
        getattr(reply.authn_types.add(), self._kind).SetInParent()
        for mechanism in terms.mechanisms if self._kind == "sasl" else ():
            reply.sasl_mechanisms.add(mechanism=mechanism)
        if tls is None:
            return State.AUTHENTICATE, reply
        reply.supported_features.extend([TLS, TLS_AUTHENTICATION_ONLY] if self._may_go_plain else [TLS])
        context = tls.mutual_context if self._kind == "certificate" else tls.context
        assert context is not None
        self._tls, self._certificate = TlsSession(context, server_side=True), tls.certificate
        return State.TLS, reply

    def _shake_hands(self, message: pb.NegotiatePB) -> _Next:
        expect(message, TLS_HANDSHAKE)
        tls = self._tls
        assert tls is not None
        try:
            response = tls.shake_hands(message.tls_handshake)
        except ssl.SSLCertVerificationError as error:
            raise AuthenticationRefused(f"the client's certificate is not trusted: {error.verify_message}",
                                        advice=self._terms.certificate_advice) from None
        except ssl.SSLError as error:
            raise NegotiationFailed(f"the TLS handshake failed: {error.reason or error}") from None
        reply = negotiate_pb(step=TLS_HANDSHAKE, tls_handshake=response) if response else None
        if not tls.is_ready:
            if reply is None:
                raise NegotiationFailed("the client sent a TLS handshake message that does not advance the handshake")
            return State.TLS, reply
        self.due = None if self._goes_plain else tls
        if self._kind != "certificate":
            return State.AUTHENTICATE, reply
        assert self._terms.check_certificate is not None
        if reply is None and self._must_confirm:
            reply = negotiate_pb(step=TLS_HANDSHAKE, tls_handshake=b"")
        return self._admit(self._terms.check_certificate(tls.peer_certificate), reply)

    # -- authentication ------------------------------------------------------------------------------------------------
    def _authenticate(self, message: pb.NegotiatePB) -> _Next:
        if self._tls is None and self._distrust is not None:
            raise self._distrust
        if self._tls is None and message.step == TLS_HANDSHAKE:
            raise TlsRequired("the client started a TLS handshake, but TLS was not negotiated")
        if self._ticket is not None:
            reply = self._ticket.receive(message)
            if reply.step != SASL_SUCCESS:
                return State.AUTHENTICATE, reply
            return self._admit(Identity(self._ticket.user, "kerberos", self._ticket.principal), reply)
        return {"token": self._by_token, "jwt": self._by_jwt, "sasl": self._by_sasl}[self._kind](message)

    def _by_token(self, message: pb.NegotiatePB) -> _Next:
        expect(message, TOKEN_EXCHANGE)
        assert self._terms.check_token is not None
        user = self._terms.check_token(message.authn_token)
        if self._terms.faults.rejects_token():
            raise AuthenticationRefused("invalid token (injected fault)",
                                        code=RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN)
        return self._admit(Identity(user, "token"), negotiate_pb(step=TOKEN_EXCHANGE))

    def _by_jwt(self, message: pb.NegotiatePB) -> _Next:
        expect(message, JWT_EXCHANGE)
        assert self._terms.check_jwt is not None
        return self._aside(State.AUTHENTICATE, partial(self._terms.check_jwt, message.jwt_raw.jwt_data),
                           lambda user: self._admit(Identity(user, "jwt"), negotiate_pb(step=JWT_EXCHANGE)))

    def _by_sasl(self, message: pb.NegotiatePB) -> _Next:
        expect(message, SASL_INITIATE)
        named, offered = mechanisms_of(message), self._terms.mechanisms
        if len(named) != 1 or named[0] not in offered:
            raise AuthenticationRefused(f"expected the mechanism {' or '.join(offered)}, not "
                                        f"{', '.join(named) or 'none':.80}")
        self.trace.append(f"Client requested to use mechanism: {named[0]}")
        if named == [PLAIN]:
            return self._by_name(message.token)
        assert self._terms.keytab is not None
        self._ticket = TicketCheck(self._terms.keytab, self._terms.faults.certificate_to_bind(self._certificate))
        return self._aside(State.AUTHENTICATE, partial(self._ticket.begin, message.token),
                           lambda challenge: (State.AUTHENTICATE, challenge))

    def _by_name(self, token: bytes) -> _Next:
        if self._distrust is not None:
            raise self._distrust
        parts = token.split(b"\0")
        if len(parts) != 3 or not parts[1]:
            raise AuthenticationRefused("the SASL PLAIN token is not of the form identity, NUL, user, NUL, password")
        try:
            return self._admit(Identity(parts[1].decode(), "plain"), negotiate_pb(step=SASL_SUCCESS))
        except UnicodeDecodeError:
            raise AuthenticationRefused("the user name is not valid UTF-8") from None

    def _admit(self, identity: Identity, reply: pb.NegotiatePB | None) -> _Next:
        if not 0 < len(identity.user.encode(errors="replace")) <= _USER_BYTES_MAX:
            raise AuthenticationRefused(f"a user name must have 1 to {_USER_BYTES_MAX} bytes")
        self._found = identity
        return State.CONTEXT, reply

    def _take_context(self, call_id: int, main: Buffer) -> _Next:
        if call_id != CONNECTION_CONTEXT_CALL_ID:
            raise BadFrame(f"expected the connection context, but received call id {call_id}")
        context = parse(context_pb, main)       # the user that it names counts for nothing
        if self._ticket is not None:
            self._ticket.check_nonce(context.encoded_nonce)
        self.identity = self._found
        return State.DONE, None
