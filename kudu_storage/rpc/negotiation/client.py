"""The client's side of a negotiation. Pure: messages in, bytes out; any other work is left to the caller as `due`.

    START --NEGOTIATE--> [TLS --TLS_HANDSHAKE...-->] AUTHENTICATE --SASL_SUCCESS, TOKEN_EXCHANGE...--> DONE
"""
import ssl
from collections.abc import Callable
from typing import Any, NamedTuple

from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFrame,
    InvalidArgument,
    KerberosUnavailable,
    NegotiationFailed,
    ServerNotTrusted,
    TlsRequired,
    TokenRefused,
)
from kudu_storage.rpc.core.codes import RpcCode, code_name
from kudu_storage.rpc.core.framing import (
    CONNECTION_CONTEXT_CALL_ID,
    NEGOTIATE_CALL_ID,
    Buffer,
    Frame,
    encode_control,
    parse_error,
    parse_response_header,
)
from kudu_storage.rpc.negotiation.kerberos import ByKerberos
from kudu_storage.rpc.negotiation.mechanisms import ByCertificate, ByName, ByToken, Way
from kudu_storage.rpc.negotiation.steps import (
    CONNECTION_HEADER,
    GSSAPI,
    NEGOTIATE,
    TLS_HANDSHAKE,
    Due,
    State,
    Work,
    context_pb,
    expect,
    mechanisms_of,
    negotiate_pb,
    parse,
)
from kudu_storage.rpc.negotiation.terms import PLAIN_ONLY, Terms
from kudu_storage.rpc.negotiation.tls import TlsSession, client_context


class Agreed(NamedTuple):
    """The outcome of a connection's negotiation.

    Args:
        authentication: "plain" (an unverified user name), "token", "jwt", "kerberos" or "certificate".
        tls_version: The version of the TLS handshake, or None if there was none.
        is_encrypted: Whether RPCs are encrypted with TLS.
    """

    authentication: str
    tls_version: str | None
    is_encrypted: bool


class ClientNegotiation:
    """The client's state machine. Send the result of `start`, then that of `receive` for each frame, until DONE.

    After each step, handle `due` and send the result of `go_on`, until nothing is due. If `due` is a TlsSession, all
    further bytes pass through it. If it is Work, run it in a thread that may block.
    """

    def __init__(self, user: str, password: str = "", peer_text: str = "the server",
                 terms: Terms = PLAIN_ONLY) -> None:
        if "\0" in user or "\0" in password or not user:
            raise InvalidArgument("a user name must not be empty, and neither it nor the password may contain a NUL "
                                  "character")
        self.user, self.password, self.peer_text, self.terms = user, password, peer_text, terms
        self.state = State.START
        self.server_features: frozenset[int] = frozenset()
        self.due: Due = None
        self._kind = ""                     # of authentication
        self._mechanisms: list[str] = []    # of SASL, left to be tried
        self._tls: TlsSession | None = None
        self._way: Way = ByName(user, password)

    @property
    def agreed(self) -> Agreed:
        """The outcome, once the state is DONE."""
        if self._tls is None:
            return Agreed(self._way.name, None, False)
        return Agreed(self._way.name, self._tls.version, self.terms.is_encrypted(self.server_features))

    @property
    def peer_certificate(self) -> bytes:
        """The server's certificate in DER, or empty without TLS, once the state is DONE."""
        return self._tls.peer_certificate if self._tls is not None else b""

    def start(self) -> bytes:
        """Return the connection header and the first step."""
        message = negotiate_pb(step=NEGOTIATE, supported_features=self.terms.features)
        for kind in self.terms.kinds:
            getattr(message.authn_types.add(), kind).SetInParent()
        return CONNECTION_HEADER + _encode(message)

    def receive(self, frame: Frame) -> bytes:
        """Handle the server's next frame. Raises NegotiationFailed or a subclass, or BadFrame."""
        before, self.state = self.state, State.FAILED
        header = parse_response_header(frame.header)
        if header.call_id != NEGOTIATE_CALL_ID:
            raise BadFrame(f"unexpected call id {header.call_id} during the negotiation")
        if header.is_error:
            raise self._refusal(before, frame.main)
        message = parse(negotiate_pb, frame.main)
        if self.due is not None:
            raise BadFrame("the server sent a negotiation step out of order")
        if before is State.START:
            return self._choose(message)
        if before is State.TLS:
            expect(message, TLS_HANDSHAKE)
            return self._shake_hands(message.tls_handshake)
        if before is State.AUTHENTICATE:
            way = self._way
            return self._step(lambda: way.receive(message))
        raise BadFrame(f"unexpected negotiation step in state '{before.value}'")

    def go_on(self) -> bytes:
        """Continue after `due` was handled. Raises the same errors as `receive`."""
        due, self.due = self.due, None
        self.state = State.FAILED
        if not isinstance(due, Work):
            return self._authenticate()
        try:
            message = due.outcome()
        except KerberosUnavailable as error:
            if self._mechanisms:
                return self._authenticate()     # by the next one
            raise self.terms.too_early(error.detail, self.peer_text) or error from None
        return self._said(message)

    # -- TLS -----------------------------------------------------------------------------------------------------------
    def _choose(self, message: pb.NegotiatePB) -> bytes:
        expect(message, NEGOTIATE)
        terms, peer = self.terms, self.peer_text
        self.server_features = frozenset(message.supported_features)
        uses_tls = terms.uses_tls(self.server_features, peer)
        kinds = [str(authn.WhichOneof("type")) for authn in message.authn_types]
        self._kind = terms.choose_kind(kinds, uses_tls, peer)
        if self._kind == "sasl":
            self._mechanisms = terms.choose_mechanisms(mechanisms_of(message), peer)
        if not uses_tls:
            return self._authenticate()
        # With SASL the certificate proves nothing: servers have one of their own making until a master signs theirs.
        trusted = {"token": terms.held.trusted_for_token, "jwt": terms.held.trusted_certificates}.get(self._kind)
        own = terms.held.certified if self._kind == "certificate" else None
        self._tls = TlsSession(own or client_context(trusted))
        return self._shake_hands(b"")

    def _shake_hands(self, data: bytes) -> bytes:
        assert self._tls is not None
        try:
            response = self._tls.shake_hands(data)
        except ssl.SSLCertVerificationError as error:
            is_stale = self._kind == "token" and self.terms.held.has_outlived_ca     # a new token comes with the CA
            advice = "trust the CA of its cluster; a master's web page /ipki-ca-cert shows it"
            if self.terms.is_mutual:
                advice = f"add the certificate of its CA to {self.terms.held.ca_path or 'the trusted ones'}"
            raise ServerNotTrusted(
                f"{self.peer_text} has a certificate that no trusted CA has signed, or that is not valid now: "
                f"{error.verify_message}", advice=advice,
                code=RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN if is_stale else None) from None
        except ssl.SSLError as error:
            why = error.reason or error
            raise NegotiationFailed(f"the TLS handshake with {self.peer_text} failed: {why}") from None
        reply = _encode(negotiate_pb(step=TLS_HANDSHAKE, tls_handshake=response)) if response else b""
        if not self._tls.is_ready:
            if not reply:
                raise NegotiationFailed(f"{self.peer_text} sent a TLS handshake message that does not advance the "
                                        "handshake")
            self.state = State.TLS
            return reply
        if (check_server := self.terms.held.check_server) is not None:
            check_server(self._tls.peer_certificate, self.peer_text)
            if reply:       # In TLS 1.3 the server has yet to check our certificate. It confirms that, or says why not.
                self.state = State.TLS
                return reply
        if self.terms.is_encrypted(self.server_features):
            self.due, self.state = self._tls, State.AUTHENTICATE
            return reply
        return reply + self._authenticate()

    # -- authentication ------------------------------------------------------------------------------------------------
    def _authenticate(self) -> bytes:
        held = self.terms.held
        if self._kind == "certificate":
            self._way = ByCertificate()
        elif self._kind == "token":
            self._way = ByToken("token", authn_token=held.authn_token)
        elif self._kind == "jwt":
            self._way = ByToken("jwt", jwt=held.jwt)
        elif self._mechanisms.pop(0) == GSSAPI:
            certificate = self._tls.peer_certificate if self._tls is not None else b""
            self._way = ByKerberos(self.terms.service, self.terms.host, certificate, self.peer_text, held.keytab)
        else:
            self._way = ByName(self.user, self.password)
        return self._step(self._way.begin)

    def _step(self, step: Callable[[], Any]) -> bytes:
        if self._way.may_block:
            self.due, self.state = Work(step), State.AUTHENTICATE
            return b""
        return self._said(step())

    def _said(self, message: pb.NegotiatePB | None) -> bytes:
        """The next step, or the connection context if the server is satisfied."""
        if message is not None:
            self.state = State.AUTHENTICATE
            return _encode(message)
        context = context_pb()
        context.DEPRECATED_user_info.real_user = self.user
        if nonce := self._way.sealed_nonce():
            context.encoded_nonce = nonce
        self.state = State.DONE
        return encode_control(CONNECTION_CONTEXT_CALL_ID, context.SerializeToString())

    def _refusal(self, state: State, data: Buffer) -> NegotiationFailed:
        status = parse_error(data)
        code = status.code
        detail = f"{self.peer_text} refused the connection: {code_name(code)}: {status.message}"
        if code == RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN:
            return TokenRefused(detail, code=code,
                                advice="get a new token from the master, authenticating without this one")
        if code == RpcCode.FATAL_INVALID_JWT:
            return AuthenticationRefused(detail, code=code, advice="get a new JWT from its issuer")
        if code != RpcCode.FATAL_UNAUTHORIZED:
            return NegotiationFailed(detail, code=code)
        if state is State.START and not self.terms.offers_tls:
            # We offer SASL, so the lack of TLS is all that a server can object to so early.
            return TlsRequired(detail, code=code,
                               advice="start the server with --rpc_encryption=optional (or disabled)")
        if self.terms.is_mutual or state is State.START or "; try: " in str(status.message):
            # The server's message names what it accepts.
            return AuthenticationRefused(detail, code=code)
        return AuthenticationRefused(detail, code=code,
                                     advice="start the server with --rpc_authentication=optional (or disabled) and "
                                            "connect from an address in its --trusted_subnets")


def _encode(message: pb.NegotiatePB) -> bytes:
    return encode_control(NEGOTIATE_CALL_ID, message.SerializeToString())
