"""A client's TLS, tokens and policies, against a server driven by hand. The clock does not wait."""
import asyncio
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from support.rpc.authority import Authority
from support.rpc.rpc_pair import ECHO, pair, turns, until
from support.rpc.secure_peer import (
    JWT_EXCHANGE,
    NEGOTIATE,
    SASL_INITIATE,
    SASL_SUCCESS,
    TLS_HANDSHAKE,
    TOKEN_EXCHANGE,
    SecurePeer,
    connect_to_peer,
)
from support.virtual_time import run

from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import message_class
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFrame,
    CallTimeout,
    ConnectionLost,
    InvalidArgument,
    KerberosUnavailable,
    NegotiationFailed,
    RpcError,
    ServerNotTrusted,
    TlsRequired,
    TokenRefused,
)
from kudu_storage.rpc import Channel, ConnectionOptions, Credentials, EncryptionPolicy, RpcCode, connect
from kudu_storage.rpc.tls_link import TlsLink

SignedTokenPB: Any = message_class("kudu.security.SignedTokenPB")
TokenPB: Any = message_class("kudu.security.TokenPB")
JWT = "header.secret-of-the-jwt.signature"
OPTIONAL, REMOTE, REQUIRED = EncryptionPolicy


def token_of(user: str = "alice") -> Any:
    return SignedTokenPB(token_data=TokenPB(authn={"username": user}, expire_unix_epoch_seconds=1).SerializeToString(),
                         signature=b"secret-of-the-token", signing_key_seq_num=1)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca") / "ours")


@pytest.fixture(scope="module")
def context(authority: Authority) -> ssl.SSLContext:
    """Of a server that the authority has certified."""
    return authority.context()


def options(credentials: Credentials | None = None, policy: EncryptionPolicy = REQUIRED,
            **more: Any) -> ConnectionOptions:
    return ConnectionOptions(user="tester", password="secret-word", idle_s=0, credentials=credentials,
                             encryption_policy=policy, **more)


async def serve_plain(peer: SecurePeer, *, wrap: bool = True) -> Any:
    """Negotiate as a server that takes any name; gives what the client offered."""
    offer = await peer.greet(features=None if wrap else (1, 2, 3))
    await peer.shake_hands(wrap=wrap)
    assert (await peer.heard_step(SASL_INITIATE)).token == b"\0tester\0secret-word"
    await peer.say(step=SASL_SUCCESS)
    await peer.take_context()
    return offer


# -- what comes to terms -----------------------------------------------------------------------------------------------
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("wrap", [True, False], ids=["inside", "handshake alone"])
def test_calls_with_large_sidecars_arrive_whole(authority: Authority, version: ssl.TLSVersion, wrap: bool) -> None:
    context = authority.context()
    context.minimum_version = context.maximum_version = version

    async def main() -> None:
        client, peer = connect_to_peer(options(policy=REQUIRED if wrap else REMOTE), context)
        sidecars = [bytes([number]) * (3 * MIB + number) for number in range(3)] + [b"", b"small"]
        called = [asyncio.ensure_future(client.call(ECHO, [b"mess", b"age"], sidecars=sidecars)) for _ in range(2)]
        offer = await serve_plain(peer, wrap=wrap)
        assert list(offer.supported_features) == ([1, 2] if wrap else [1, 2, 3])
        for call in called:
            await peer.respond()
            reply = await call
            assert bytes(reply.message) == b"message"
            assert [bytes(sidecar) for sidecar in reply.sidecars] == sidecars
        assert client.agreed == ("plain", version.name.replace("_", "."), wrap)
        client.check()
        await client.close()
        await peer.end()
        assert peer.farewell is wrap
        peer.close()

    run(main())


@pytest.mark.parametrize("wrap", [True, False], ids=["inside", "handshake alone"])
def test_token_is_shown_to_a_server_that_the_same_master_certified(
        authority: Authority, context: ssl.SSLContext, wrap: bool) -> None:
    async def main() -> None:
        token = token_of()
        credentials = Credentials(authn_token=token, ca_certificates=[authority.der])
        policy = REQUIRED if wrap else OPTIONAL
        client, peer = connect_to_peer(options(credentials, policy, require_authentication=True), context)
        offer = await peer.greet("token", features=None if wrap else (1, 2, 3))
        assert [kind.WhichOneof("type") for kind in offer.authn_types] == ["sasl", "token"]
        await peer.shake_hands(wrap=wrap)
        assert (await peer.heard_step(TOKEN_EXCHANGE)).authn_token == token
        await peer.say(step=TOKEN_EXCHANGE)
        await peer.take_context()
        await client.opened()
        assert client.agreed == ("token", "TLSv1.3", wrap)
        await client.close()
        peer.close()

    run(main())


def test_jwt_is_shown_to_a_server_that_the_user_trusts(authority: Authority, context: ssl.SSLContext) -> None:
    async def main() -> None:
        client, peer = connect_to_peer(options(Credentials(jwt=JWT, trusted_certificates=[authority.pem])), context)
        offer = await peer.greet("jwt")
        assert [kind.WhichOneof("type") for kind in offer.authn_types] == ["sasl", "jwt"]
        await peer.shake_hands()
        assert (await peer.heard_step(JWT_EXCHANGE)).jwt_raw.jwt_data == JWT.encode()
        await peer.say(step=JWT_EXCHANGE)
        await peer.take_context()
        await client.opened()
        assert client.agreed == ("jwt", "TLSv1.3", True)
        await client.close()
        peer.close()

    run(main())


def test_secrets_that_need_a_verified_server_are_not_offered_without_a_ca(authority: Authority) -> None:
    """A master's word is enough for the token that came with it, and for no JWT."""
    both = {"authn_token": token_of(), "jwt": JWT}
    for credentials, more, kinds in [
            (Credentials(**both), {}, ["sasl"]),
            (Credentials(**both, ca_certificates=[authority.der]), {}, ["sasl", "token"]),
            (Credentials(**both, trusted_certificates=[authority.pem]), {}, ["sasl", "token", "jwt"]),
            (Credentials(**both, ca_certificates=[authority.der]), {"show_token": False}, ["sasl"])]:
        async def main(credentials: Credentials = credentials, more: Any = more) -> list[str]:
            client, peer = connect_to_peer(options(credentials, OPTIONAL, **more))
            offer = await peer.greet()
            client.abort()
            await client.closed()
            peer.close()
            return [kind.WhichOneof("type") for kind in offer.authn_types]

        assert run(main()) == kinds


def test_default_client_speaks_to_our_server_without_tls() -> None:
    async def main() -> None:
        client, _, _ = pair()
        assert bytes((await client.call(ECHO, b"hello")).message) == b"hello"
        assert client.agreed == ("plain", None, False)
        await client.close()

    run(main())


# -- what is refused, before anything secret or any call leaves --------------------------------------------------------
SECRETS = (b"secret", b"a call")


def refusal(conversation: Callable[[SecurePeer], Awaitable[Any]], options: ConnectionOptions,
            context: ssl.SSLContext | None = None, *, secrets: tuple[bytes, ...] = SECRETS) -> NegotiationFailed:
    """Why a client gives up on a server that behaves like this. None of the secrets may have reached it."""
    async def main() -> Any:
        client, peer = connect_to_peer(options, context)
        call = asyncio.ensure_future(client.call(ECHO, b"a call", timeout_s=1000))
        talking = asyncio.ensure_future(conversation(peer))
        with pytest.raises(RpcError) as refused:
            await client.opened()
        assert client.agreed is None
        with pytest.raises(RpcError) as lost:
            await call
        assert type(lost.value) is type(refused.value) or isinstance(lost.value, ConnectionLost)
        peer.receive()
        talking.cancel()
        await asyncio.gather(talking, return_exceptions=True)
        assert not [secret for secret in secrets if secret in peer.heard]
        peer.close()
        client.check()
        return refused.value

    return run(main())  # type: ignore[no-any-return]


async def offers_names(peer: SecurePeer) -> None:
    await peer.greet()


async def wants_token(peer: SecurePeer) -> None:
    await peer.greet("token")
    await peer.shake_hands()
    await peer.heard_step()


@pytest.mark.parametrize("policy", [REMOTE, REQUIRED])
def test_plain_server_is_refused_when_encryption_is_required(policy: EncryptionPolicy) -> None:
    error = refusal(offers_names, options(policy=policy))
    assert type(error) is TlsRequired
    assert "--rpc_encryption=optional" in str(error) and policy.name in str(error)


def test_a_plain_only_server_is_refused_when_authentication_is_required(context: ssl.SSLContext) -> None:
    error = refusal(offers_names, options(require_authentication=True), context)
    assert type(error) is AuthenticationRefused and "supports only PLAIN" in str(error)


def test_jwt_without_trust_is_named_as_the_reason(context: ssl.SSLContext) -> None:
    error = refusal(offers_names, options(Credentials(jwt=JWT), require_authentication=True), context)
    assert type(error) is AuthenticationRefused and "no trusted certificate was given" in str(error)


def with_token(authority: Authority, **more: Any) -> ConnectionOptions:
    return options(Credentials(authn_token=token_of(), ca_certificates=[authority.der]), **more)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_server_of_another_ca_never_sees_the_token(
        authority: Authority, tmp_path: Any, version: ssl.TLSVersion) -> None:
    other = Authority(tmp_path / "other", name="a test's authority").context()      # with the same name
    other.maximum_version = version
    error = refusal(wants_token, with_token(authority), other)
    assert type(error) is ServerNotTrusted
    assert "no trusted CA has signed" in str(error) and "/ipki-ca-cert" in str(error)


def test_expired_certificate_is_refused(authority: Authority) -> None:
    error = refusal(wants_token, with_token(authority), authority.context(end="20210101000000Z"))
    assert type(error) is ServerNotTrusted and "expired" in str(error)


def test_jwt_is_not_sent_to_a_server_certified_only_by_a_master(authority: Authority, context: ssl.SSLContext,
                                                                tmp_path: Any) -> None:
    async def wants_jwt(peer: SecurePeer) -> None:
        await peer.greet("jwt")
        await peer.shake_hands()
        await peer.heard_step()

    trusted = Authority(tmp_path / "trusted")
    credentials = Credentials(jwt=JWT, authn_token=token_of(), ca_certificates=[authority.der],
                              trusted_certificates=[trusted.pem])
    assert type(refusal(wants_jwt, options(credentials), context)) is ServerNotTrusted


@pytest.mark.parametrize("kind", ["token", "jwt", "certificate"])
def test_server_that_wants_what_was_not_offered_is_refused(context: ssl.SSLContext, kind: str) -> None:
    async def wants(peer: SecurePeer) -> None:
        await peer.greet(kind)

    error = refusal(wants, options(), context)
    assert type(error) is AuthenticationRefused and f"by {kind}, which this client did not offer" in str(error)


def test_token_is_not_shown_without_tls(authority: Authority) -> None:
    async def wants_it_plain(peer: SecurePeer) -> None:
        await peer.greet("token", features=(1,))
        await peer.heard_step()

    error = refusal(wants_it_plain, with_token(authority, policy=OPTIONAL))
    assert type(error) is NegotiationFailed and "without TLS" in str(error)


@pytest.mark.parametrize(("code", "expected", "says"), [
    (RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN, TokenRefused, "get a new token"),
    (RpcCode.ERROR_UNAVAILABLE, NegotiationFailed, "unknown key"),      # the server's keys are older than the token
    (RpcCode.FATAL_UNAUTHORIZED, AuthenticationRefused, "unknown key"),
    (RpcCode.FATAL_INVALID_JWT, AuthenticationRefused, "get a new JWT"),
])
def test_a_refused_token_is_identified_by_class_and_code(authority: Authority, context: ssl.SSLContext, code: int,
                                                         expected: type, says: str) -> None:
    async def refuses(peer: SecurePeer) -> None:
        await peer.greet("token")
        await peer.shake_hands()
        await peer.heard_step(TOKEN_EXCHANGE)
        await peer.refuse(code, "unknown key")

    error = refusal(refuses, with_token(authority), context, secrets=(b"secret-word", b"a call"))
    assert type(error) is expected and error.code == code and says in str(error)
    assert error.retry is (expected is TokenRefused)


# -- servers that do not keep to it ------------------------------------------------------------------------------------
STAGES = ("silence", "greeting", "half a handshake", "handshake", "authentication")


async def reach(peer: SecurePeer, stage: str) -> None:
    """Behave until then; the client has spoken last."""
    if stage == "silence":
        return
    await peer.greet("token")
    if stage == "greeting":
        return
    if stage == "half a handshake":
        await peer.heard_step(TLS_HANDSHAKE)
        return
    await peer.shake_hands()
    if stage == "authentication":
        await peer.heard_step(TOKEN_EXCHANGE)


@pytest.mark.parametrize("stage", STAGES)
def test_deadline_holds_wherever_a_server_stops(authority: Authority, context: ssl.SSLContext, stage: str) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        start = loop.time()
        client, peer = connect_to_peer(with_token(authority, connect_s=7.0), context)
        short = asyncio.ensure_future(client.call(ECHO, b"", timeout_s=2))
        reached = asyncio.ensure_future(reach(peer, stage))
        with pytest.raises(CallTimeout) as expired:
            await short
        assert not expired.value.maybe_sent and loop.time() - start < 2.1
        with pytest.raises(NegotiationFailed, match="longer than 7 s"):
            await client.opened()
        assert loop.time() - start < 7.1
        await reached
        peer.close()

    run(main())


@pytest.mark.parametrize("stage", STAGES)
def test_connection_that_ends_anywhere_in_the_negotiation_says_so(
        authority: Authority, context: ssl.SSLContext, stage: str) -> None:
    async def ends(peer: SecurePeer) -> None:
        await reach(peer, stage)
        peer.sock.close()

    async def main() -> None:
        client, peer = connect_to_peer(with_token(authority), context)
        await ends(peer)
        with pytest.raises(NegotiationFailed, match="closed the connection during the negotiation"):
            await client.opened()

    run(main())


@pytest.mark.parametrize("fields", [
    {"step": NEGOTIATE}, {"step": SASL_SUCCESS}, {"step": TOKEN_EXCHANGE}, {"step": 999},
    {"step": TLS_HANDSHAKE, "tls_handshake": b""}, {"step": TLS_HANDSHAKE},
    {"step": TLS_HANDSHAKE, "tls_handshake": b"this is no TLS record"},
    {"step": TLS_HANDSHAKE, "tls_handshake": b"\x15\x03\x03\0\x02\x02\x28"},       # an alert: handshake failure
])
def test_wrong_step_within_the_handshake_is_refused(
        authority: Authority, context: ssl.SSLContext, fields: dict[str, Any]) -> None:
    async def says(peer: SecurePeer) -> None:
        await reach(peer, "half a handshake")
        await peer.say(**fields)

    assert type(refusal(says, with_token(authority), context)) is NegotiationFailed


@pytest.mark.parametrize("step", [NEGOTIATE, SASL_SUCCESS, SASL_INITIATE, TLS_HANDSHAKE, JWT_EXCHANGE, 999])
def test_a_wrong_step_in_response_to_the_token_is_refused(authority: Authority, context: ssl.SSLContext,
                                                          step: int) -> None:
    async def says(peer: SecurePeer) -> None:
        await reach(peer, "authentication")
        await peer.say(step=step)

    error = refusal(says, with_token(authority), context, secrets=(b"secret-word", b"a call"))
    assert type(error) is NegotiationFailed and "expected step TOKEN_EXCHANGE" in str(error)


def test_bytes_behind_the_handshake_that_are_not_in_tls_are_refused(authority: Authority) -> None:
    """Someone on the line could put them there."""
    context = authority.context()
    context.maximum_version = ssl.TLSVersion.TLSv1_2        # here the server has the handshake's last word

    async def slips_in(peer: SecurePeer) -> None:
        await peer.greet("token")
        heard: list[bytes] = []

        async def send(data: bytes) -> None:
            heard.append(data)
            await SecurePeer.send(peer, data + (b"\0\0\0\x01x" if len(heard) == 2 else b""))

        peer.send = send    # type: ignore[method-assign]
        await peer.shake_hands()

    assert type(refusal(slips_in, with_token(authority), context)) is BadFrame


def test_stream_that_is_changed_on_the_way_ends(context: ssl.SSLContext) -> None:
    async def main() -> None:
        client, peer = connect_to_peer(options(), context)
        call = asyncio.ensure_future(client.call(ECHO, b"", timeout_s=5))
        await serve_plain(peer)
        await peer.frame()
        await peer.send_raw(b"\x17\x03\x03\0\x20" + bytes(32))
        with pytest.raises(ConnectionLost, match=r"(?i)decrypt|mac|record layer"):
            await call
        await peer.end()
        peer.close()

    run(main())


# -- the link ----------------------------------------------------------------------------------------------------------
def test_calls_that_the_peer_does_not_read_are_bounded_and_can_be_taken_back(context: ssl.SSLContext) -> None:
    async def main() -> None:
        client, peer = connect_to_peer(options(queue_bytes_max=4 * MIB), context)
        serving = asyncio.ensure_future(serve_plain(peer))
        await client.opened()
        await serving
        outcomes: list[Any] = []
        calls = [client.start_call(ECHO, bytes([number]) * MIB, outcomes.append) for number in range(5)]
        await turns()
        assert client.queued_bytes > 3 * MIB
        assert [call.started for call in calls] == [True, False, False, False, False]
        assert calls[2].cancel()
        client.check()
        while client.queued_bytes < 4 * MIB:
            calls.append(client.start_call(ECHO, b"\xff" * MIB, outcomes.append))
        waiting = asyncio.ensure_future(client.wait_for_room())
        await turns()
        assert not waiting.done()
        for _ in range(len(calls) - 1):
            await peer.respond(lambda message: message[:1])
        await waiting
        await until(lambda: len(outcomes) == len(calls) - 1)
        assert sorted(bytes(reply.message)[0] for reply in outcomes) == sorted([0, 1, 3, 4] + [255] * (len(calls) - 5))
        assert client.queued_bytes == 0
        client.check()
        await client.close()
        peer.close()

    run(main())


def test_first_call_is_not_in_the_record_that_ends_the_negotiation(context: ssl.SSLContext) -> None:
    """A server that negotiates reads up to the connection context; it would not see what came with it in one record."""
    async def main() -> None:
        client, peer = connect_to_peer(options(), context)
        call = asyncio.ensure_future(client.call(ECHO, b"early"))
        await peer.greet()
        await peer.shake_hands()
        await peer.heard_step(SASL_INITIATE)
        await peer.say(step=SASL_SUCCESS)

        def records() -> int:
            try:
                left, count = peer.sock.recv(1 << 16, socket.MSG_PEEK), 0
            except BlockingIOError:
                return 0
            while len(left) >= 5:
                left, count = left[5 + int.from_bytes(left[3:5], "big"):], count + 1
            return count

        await until(lambda: records() == 2)
        await peer.take_context()
        await peer.respond()
        assert bytes((await call).message) == b"early"
        await client.close()
        peer.close()

    run(main())


def test_closing_within_a_grace_sends_all_and_says_that_it_is_the_end(context: ssl.SSLContext) -> None:
    async def main() -> None:
        client, peer = connect_to_peer(options(), context)
        call = asyncio.ensure_future(client.call(ECHO, b"x" * (3 * MIB)))
        await serve_plain(peer)
        await client.opened()
        closing = asyncio.ensure_future(client.close(grace_s=5))
        await peer.respond()
        assert len((await call).message) == 3 * MIB
        await peer.end()
        peer.close()
        await closing
        assert peer.farewell

    run(main())


def test_paused_link_hands_on_nothing_and_later_all(context: ssl.SSLContext) -> None:
    """Clients never pause; a Link has to be able to."""
    async def main() -> None:
        client, peer = connect_to_peer(options(), context)
        calls = [asyncio.ensure_future(client.call(ECHO, bytes([number]) * 20_000)) for number in range(3)]
        await serve_plain(peer)
        await client.opened()
        link = client._link
        assert isinstance(link, TlsLink)
        link.pause_reading()
        for _ in calls:
            await peer.respond()
        await turns()
        assert not any(call.done() for call in calls)
        link.resume_reading()
        assert [bytes((await call).message)[0] for call in calls] == [0, 1, 2]
        await client.close()
        peer.close()

    run(main())


def test_server_that_says_goodbye_ends_the_connection(context: ssl.SSLContext) -> None:
    async def main() -> None:
        client, peer = connect_to_peer(options(), context)
        await serve_plain(peer)
        await client.opened()
        await peer.say_goodbye()
        await client.closed()
        assert isinstance(client.error, ConnectionLost)
        peer.close()

    run(main())


# -- credentials -------------------------------------------------------------------------------------------------------
class Recorder:
    """As kudu.master.ConnectToMasterResponsePB, of which only two fields matter here."""

    def __init__(self, authn_token: Any = None, ca_cert_der: tuple[bytes, ...] = ()) -> None:
        self.authn_token, self.ca_cert_der = authn_token, ca_cert_der

    def HasField(self, name: str) -> bool:
        return getattr(self, name) is not None


def test_a_token_stays_with_the_certificates_of_the_same_response(authority: Authority, tmp_path: Any) -> None:
    other = Authority(tmp_path / "other")
    credentials = Credentials()
    assert not credentials.adopt(Recorder(None, (other.der,)))
    assert credentials.held.ca_certificates == (other.der,)
    assert credentials.adopt(Recorder(token_of(), (authority.der, b"no certificate")))
    held = credentials.held
    assert held.ca_certificates == (authority.der,)
    assert not credentials.adopt(Recorder(None, (other.der,)))  # the master gives none to who came with one
    assert credentials.held is held
    credentials.forget_token()
    assert not credentials.held.authn_token and not credentials.held.ca_certificates


@pytest.mark.parametrize("mechanisms", [["GSSAPI"], ["GSSAPI", "PLAIN"]], ids=" ".join)
def test_kerberos_that_is_not_there_is_found_out_beside_the_loop(
        context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch, mechanisms: list[str]) -> None:
    monkeypatch.setitem(sys.modules, "gssapi", None)

    async def serve(listening: socket.socket) -> None:
        sock, _ = await asyncio.get_running_loop().sock_accept(listening)
        peer = SecurePeer(sock, context)
        await peer.greet(mechanisms=[{"mechanism": mechanism} for mechanism in mechanisms])
        await peer.shake_hands()
        if "PLAIN" in mechanisms:
            assert (await peer.heard_step(SASL_INITIATE)).token == b"\0tester\0secret-word"
            await peer.say(step=SASL_SUCCESS)
            await peer.take_context()
        await peer.end()
        peer.close()

    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            listening.setblocking(False)
            serving = asyncio.ensure_future(serve(listening))
            connecting = connect("127.0.0.1", listening.getsockname()[1], options())
            if "PLAIN" in mechanisms:
                connection = await connecting
                assert connection.agreed == ("plain", "TLSv1.3", True)
                await connection.close()
            else:
                with pytest.raises(KerberosUnavailable, match=r"pip install 'kudu-storage\[kerberos\]'"):
                    await connecting
            await serving

    asyncio.run(main())


def test_channel_tries_new_credentials_at_once(authority: Authority, context: ssl.SSLContext) -> None:
    """A client whose token has expired gets another one, and need not wait until the channel's back-off is over."""
    async def refuse_one_take_one(listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for user in ("old", "new"):
            sock, _ = await loop.sock_accept(listening)
            peer = SecurePeer(sock, context)
            await reach(peer, "handshake")
            shown = (await peer.heard_step(TOKEN_EXCHANGE)).authn_token
            assert shown == token_of(user)
            if user == "old":
                await peer.refuse(RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN, "expired")
            else:
                await peer.say(step=TOKEN_EXCHANGE)
                await peer.take_context()
                await peer.respond()
                await peer.end()
            peer.close()

    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            listening.setblocking(False)
            serving = asyncio.ensure_future(refuse_one_take_one(listening))
            credentials = Credentials(authn_token=token_of("old"), ca_certificates=[authority.der])
            channel = Channel("127.0.0.1", listening.getsockname()[1], options(credentials))
            with pytest.raises(TokenRefused):
                await channel.call(ECHO, b"", timeout_s=20)
            with pytest.raises(TokenRefused):       # the back-off runs
                channel.start_call(ECHO, b"", lambda _: None)
            credentials.adopt(Recorder(token_of("new"), (authority.der,)))
            assert bytes((await channel.call(ECHO, b"hello", timeout_s=20)).message) == b"hello"
            await channel.close()
            await serving

    asyncio.run(main())


def test_credentials_reveal_no_secrets(authority: Authority) -> None:
    credentials = Credentials(authn_token=token_of("alice"), jwt=JWT, ca_certificates=[authority.der],
                              trusted_certificates=[authority.pem * 2])
    assert repr(credentials) == "Credentials(token of 'alice', a JWT, 1 + 2 CA certificates)"
    assert "secret" not in repr(options(credentials))


@pytest.mark.parametrize("wrong", [
    {"authn_token": b"\xff"}, {"authn_token": SignedTokenPB(token_data=b"x")}, {"jwt": 5},
    {"trusted_certificates": ["/etc/ca.pem"]}, {"trusted_certificates": [b"-----BEGIN CERTIFICATE-----\nAAAA\n"]},
    {"trusted_certificates": ["-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"]},
    {"trusted_certificates": ["-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----"]},
    {"trusted_certificates": [7]},
])
def test_invalid_credentials_are_refused_immediately(wrong: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        Credentials(**wrong)


@pytest.mark.parametrize("wrong", [{"encryption_policy": 3}, {"encryption_policy": "required"},
                                   {"sasl_protocol_name": ""}, {"sasl_protocol_name": "kudu/host@REALM"}])
def test_invalid_options_are_refused_immediately(wrong: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        ConnectionOptions(**wrong)


def test_options_take_numbers_of_kudu_python() -> None:
    taken = [ConnectionOptions(encryption_policy=number).encryption_policy for number in range(3)]
    assert taken == list(EncryptionPolicy)
    assert ConnectionOptions(user="a") == ConnectionOptions(user="a")
