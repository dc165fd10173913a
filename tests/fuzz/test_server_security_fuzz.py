"""A secured server takes corrupt negotiations, tokens and CSRs: it refuses them, or finds the true user all the same.

The corruption is seeded; keys and handshakes are random by nature.
"""
import random
from collections import Counter

import pytest
from support.servers.secured import DAY, SERVICE, authority, introduced, opened, running_realm, showing, token

from kudu_servers.security.certificates import identity_in
from kudu_storage.errors import AuthenticationRefused, BadFormat, RpcError
from kudu_storage.rpc import ConnectionOptions
from kudu_storage.rpc.core.framing import (
    CONNECTION_CONTEXT_CALL_ID,
    NEGOTIATE_CALL_ID,
    Frame,
    FrameReader,
    encode_control,
)
from kudu_storage.rpc.negotiation import CONNECTION_HEADER, ClientNegotiation, ServerNegotiation, State, Terms, Work
from kudu_storage.rpc.negotiation.steps import negotiate_pb


def corrupted(luck, data):
    at = luck.randrange(len(data) or 1)
    flipped = data[:at] + bytes(byte ^ 1 << luck.randrange(8) for byte in data[at:at + 1]) + data[at + 1:]
    return luck.choice([flipped, flipped, flipped, data[:at], data[:at] + luck.randbytes(3) + data[at:]])


def frames(data):
    reader = FrameReader(1 << 20)
    reader.room()[:len(data)] = data
    reader.received(len(data))
    return list(iter(reader.next_frame, None))


def in_place_of(luck, frame):
    step = negotiate_pb(step=luck.randrange(8), token=luck.choice([b"", b"\0claimed\0"]),
                        sasl_mechanisms=[{"mechanism": luck.choice(["PLAIN", "GSSAPI"])}])
    other = frames(encode_control(NEGOTIATE_CALL_ID, step.SerializeToString()))
    return luck.choice([other, [*other, frame], [frame, frame], frames(encode_control(CONNECTION_CONTEXT_CALL_ID, b"")),
                        *[[Frame(frame.header, memoryview(corrupted(luck, bytes(frame.main))))]] * 4])


def respond(machine, frame):
    said = machine.receive(frame)
    while machine.due is not None:
        if isinstance(machine.due, Work):
            machine.due.run()
        said += machine.go_on()
    return frames(said)


def negotiate_often(terms, held, user):
    luck, ends = random.Random(17), Counter()
    for _ in range(200):
        server = ServerNegotiation(terms, is_local=True)
        client = ClientNegotiation("claimed", terms=Terms(is_local=True, held=held, host="127.0.0.1"))
        waiting = frames(client.start().removeprefix(CONNECTION_HEADER))
        try:
            for frame in waiting:
                for sent in in_place_of(luck, frame) if luck.random() < 0.25 else [frame]:
                    for reply in respond(server, sent):
                        waiting += respond(client, reply)
                    assert server.user == (user if server.state is State.DONE else "")
        except RpcError:
            assert server.farewell or client.state is State.FAILED
        ends[server.state] += 1
    assert ends[State.DONE] > 10 and ends[State.FAILED] > 50


@pytest.mark.slow
def test_corrupt_token_and_certificate_negotiations_admit_no_wrong_user():
    server = introduced()
    server.terms.require_authentication = True
    negotiate_often(server.terms, showing(token(authn={"username": "alice"})).held, "alice")
    negotiate_often(server.terms, server.calling(ConnectionOptions()).credentials.held, server.identity.user)


@pytest.mark.real_time
def test_corrupt_kerberos_negotiations_admit_no_wrong_user(tmp_path):
    with running_realm(tmp_path) as realm:
        server = opened(rpc_authentication="required", keytab_file=str(realm.servers), principal=SERVICE)
        negotiate_often(server.terms, server.calling(ConnectionOptions()).credentials.held, "kudu")


def test_no_corrupt_token_is_accepted():
    luck, tokens, good = random.Random(1), introduced().tokens, token(authn={"username": "alice"})
    assert tokens.user_of(good) == "alice"
    for field in ("token_data", "signature") * 300:
        signed = type(good).FromString(good.SerializeToString())
        setattr(signed, field, corrupted(luck, getattr(good, field)))
        with pytest.raises(AuthenticationRefused):
            tokens.user_of(signed)


def test_a_corrupt_csr_is_refused_or_signed_for_its_sender():
    luck, server, refused = random.Random(2), opened(), 0
    for _ in range(1000):
        try:
            signed = authority().sign(corrupted(luck, server.request), server.identity, DAY)
            assert identity_in(signed).user == server.identity.user
        except BadFormat:
            refused += 1
    assert refused > 950
