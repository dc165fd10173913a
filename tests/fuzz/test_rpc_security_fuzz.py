"""Servers, certificates and tokens of any shape: refused by name, and nothing secret leaves for them."""
import contextlib
import hashlib
import random
import ssl
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import some, tries
from support.rpc.authority import Authority

from kudu_storage.common.protos import message_class
from kudu_storage.errors import BadFrame, InvalidArgument, RpcError
from kudu_storage.rpc import Credentials, EncryptionPolicy
from kudu_storage.rpc.core.framing import NEGOTIATE_CALL_ID, Frame, FrameReader, encode_error, encode_response
from kudu_storage.rpc.negotiation import ClientNegotiation, State, Terms
from kudu_storage.rpc.negotiation.certificates import certificates_of, end_point_binding

NegotiatePB: Any = message_class("kudu.rpc.NegotiatePB")
SignedTokenPB: Any = message_class("kudu.security.SignedTokenPB")
TOKEN, JWT, WORD = b"secret-token", b"secret-jwt", b"secret-word"


@pytest.fixture(scope="module")
def authorities(tmp_path_factory: pytest.TempPathFactory) -> tuple[Authority, Authority]:
    directory: Path = tmp_path_factory.mktemp("authorities")
    return Authority(directory / "ours"), Authority(directory / "another")


def credentials_of(authority: Authority) -> Credentials:
    return Credentials(authn_token=SignedTokenPB(token_data=b"\x1a\0", signature=TOKEN, signing_key_seq_num=1), jwt=JWT,
                       ca_certificates=[authority.der], trusted_certificates=[authority.pem])


def frame_of(data: bytes) -> Frame:
    (frame,) = FrameReader().feed(data)
    return frame


def random_step(choice: random.Random, state: State) -> bytes:
    """A step that a server might send: mostly one that is due."""
    if choice.random() < 0.05:
        return b"".join(encode_error(NEGOTIATE_CALL_ID, choice.randrange(20), "no"))
    due = {State.START: 1, State.TLS: 5, State.AUTHENTICATE: 0}[state]
    message = NegotiatePB(step=due if choice.random() < 0.8 else choice.randrange(8),
                          supported_features=choice.sample([1, 2, 3], choice.randrange(4)))
    for kind in choice.choices(["sasl", "token", "jwt", "certificate"], k=choice.choice([0, 1, 1, 1, 2])):
        getattr(message.authn_types.add(), kind).SetInParent()
    for name in choice.sample(["PLAIN", "PLAIN", "GSSAPI", "plain", "SCRAM"], k=choice.randrange(4)):
        message.sasl_mechanisms.add(mechanism=name)
    if choice.random() < 0.5:
        message.tls_handshake = choice.randbytes(choice.choice([0, 1, 7, 300]))
    if choice.random() < 0.3:
        message.token = message.nonce = message.channel_bindings = choice.randbytes(9)
    return b"".join(encode_response(NEGOTIATE_CALL_ID, message.SerializeToString()))


@pytest.mark.slow
def test_no_order_of_steps_makes_a_client_give_away_more_than_it_may(authorities: tuple[Authority, Authority]) -> None:
    """None of these servers can finish a TLS handshake: no token, and no name where encryption is required."""
    held, done = credentials_of(authorities[0]).held, 0
    for seed in range(tries(3000)):
        choice = random.Random(seed)
        policy = choice.choice(list(EncryptionPolicy))
        terms = Terms(encryption=policy, require_authentication=choice.random() < 0.5, is_local=choice.random() < 0.5,
                      held=held)
        client = ClientNegotiation("tester", WORD.decode(), terms=terms)
        said = client.start()
        try:
            while client.state is not State.DONE:
                assert client.due is None, seed
                said += client.receive(frame_of(random_step(choice, client.state)))
            done += 1
        except RpcError:
            assert client.state is State.FAILED, seed
        assert TOKEN not in said and JWT not in said, seed
        if policy is not EncryptionPolicy.OPTIONAL or terms.require_authentication:
            assert WORD not in said and client.state is not State.DONE, seed
    assert done > 10       # or these were no servers at all


@pytest.mark.slow
def test_flipped_bits_of_a_handshake_never_make_another_server_trusted(
        authorities: tuple[Authority, Authority]) -> None:
    """The server's certificate is of another authority, and what it says is corrupted at one place."""
    ours, another = authorities
    held = credentials_of(ours).held
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = another.context()
        context.minimum_version = context.maximum_version = version
        for place in some(range(8 * 700), 300):
            client = ClientNegotiation("tester", WORD.decode(), terms=Terms(held=held))
            client.start()
            hello = client.receive(frame_of(b"".join(encode_response(NEGOTIATE_CALL_ID, NegotiatePB(
                step=1, supported_features=[1, 2], authn_types=[{"token": {}}]).SerializeToString()))))
            incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            server = context.wrap_bio(incoming, outgoing, server_side=True)
            incoming.write(NegotiatePB.FromString(bytes(frame_of(hello).main)).tls_handshake)
            with pytest.raises(ssl.SSLWantReadError):
                server.do_handshake()
            flight = bytearray(outgoing.read())
            flight[place // 8 % len(flight)] ^= 1 << place % 8
            with pytest.raises(RpcError):
                client.receive(frame_of(b"".join(encode_response(NEGOTIATE_CALL_ID, NegotiatePB(
                    step=5, tls_handshake=bytes(flight)).SerializeToString()))))
            assert client.due is None and client.state is State.FAILED


@given(st.one_of(st.binary(max_size=300), st.text(max_size=300)), st.booleans())
@settings(max_examples=tries(200))
def test_any_text_is_certificates_or_refused(text: str | bytes, in_lines: bool) -> None:
    if in_lines:
        begin, end = "-----BEGIN CERTIFICATE-----\n", "\n-----END CERTIFICATE-----\n"
        text = begin + text + end if isinstance(text, str) else begin.encode() + text + end.encode()
    with contextlib.suppress(InvalidArgument):
        assert certificates_of(text)
    with pytest.raises(InvalidArgument):
        Credentials(trusted_certificates=[text])


@pytest.mark.filterwarnings("ignore:Parsed a serial number")
def test_corrupt_certificates_are_hashed_or_refused(authorities: tuple[Authority, Authority]) -> None:
    good = authorities[0].der
    assert end_point_binding(good) == hashlib.sha256(good).digest()
    for end in range(len(good)):
        with pytest.raises(BadFrame):
            end_point_binding(good[:end])
    for seed in range(tries(2000)):
        choice = random.Random(seed)
        corrupted = bytearray(good)
        for _ in range(choice.randrange(1, 4)):
            corrupted[choice.randrange(len(good))] = choice.randrange(256)
        with contextlib.suppress(BadFrame):
            assert len(end_point_binding(bytes(corrupted))) in (28, 32, 48, 64)


@given(st.binary(max_size=100))
@settings(max_examples=tries(200))
def test_any_bytes_are_a_token_or_refused(data: bytes) -> None:
    with contextlib.suppress(InvalidArgument):
        assert "token" in repr(Credentials(authn_token=data))
