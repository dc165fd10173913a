"""Signing keys over time, and what the CA signs."""
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from support.servers.secured import DAY, authority, signing_key, token

from kudu_servers.security.certificates import identity_in, server_key, signing_request
from kudu_servers.security.keys import DER
from kudu_servers.security.tokens import Rotation, TokenVerifier
from kudu_storage.errors import AuthenticationRefused
from kudu_storage.rpc.negotiation import Identity


@pytest.mark.parametrize("rotation", [Rotation(10, 70), Rotation(10, 3), Rotation(1, 1)])
def test_key_is_known_a_rotation_before_it_signs_and_outlives_its_tokens(rotation):
    expiries, made, signers = {}, {}, []
    for now in range(300):
        if rotation.needs_key(expiries, now):
            made[len(made)], expiries[len(expiries)] = now, rotation.expiry_of_new(now)
        signers.append(signer := rotation.signer(expiries, now))
        assert now + rotation.token_s <= expiries[signer]
        assert signer == 0 or now - made[signer] >= rotation.rotation_s
    assert signers == sorted(signers) and len(made) == 300 // rotation.rotation_s
    assert rotation.signer(expiries, 1000) is None and rotation.needs_key(expiries, 1000)


def test_token_that_was_verified_before_still_expires():
    now = time.time()
    verifier, signed = TokenVerifier(lambda: now), token(600, authn={"username": "alice"})
    verifier.add([signing_key().published])
    assert verifier.user_of(signed) == "alice"
    for step, says in ((3600, "token expired"), (DAY, "key expired")):
        now += step
        with pytest.raises(AuthenticationRefused, match=says):
            verifier.user_of(signed)


@pytest.mark.parametrize("principal", ["", "kudu/ü@R", "p" * 127, "p" * 128, "p" * 300], ids=len)
def test_ca_signs_for_the_sender_alone(principal):
    sender = Identity("kudu", "certificate", principal)
    request = signing_request(server_key(), sender, "host")
    assert identity_in(authority().sign(request, sender, DAY)) == sender
    for other in (sender._replace(user="alice"), sender._replace(principal="kudu/other@R")):
        with pytest.raises(AuthenticationRefused):
            authority().sign(request, other, DAY)


def test_request_to_be_a_ca_gives_a_servers_certificate():
    request = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string("UID=kudu")) \
        .add_extension(x509.BasicConstraints(True, None), True).sign(server_key(), SHA256())
    signed = x509.load_der_x509_certificate(authority().sign(request.public_bytes(DER), Identity("kudu", "plain"), DAY))
    assert not signed.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
