"""Who accepts whom while the cluster's CA is renewed and rotated, in real handshakes."""
import random
import time
from itertools import permutations

import pytest
from support.servers.secured import DAY, authority, opened, showing, signing_key, token, visit

from consensus.transport.extras import put_bytes
from kudu_servers.security.ca_entry import CROSS_CERTIFICATES_MAX, CaEntry
from kudu_storage.common.protos import pb
from kudu_storage.errors import RpcError, ServerNotTrusted
from kudu_storage.rpc import ConnectionOptions


def loaded(entry):
    return CaEntry(entry.SerializeToString())


def first():
    return loaded(pb.SysCertAuthorityEntryPB(private_key=authority().private_key, certificate=authority().certificate))


def rotated(ca):
    return loaded(ca.rotated(DAY, 2048, time.time()))


def server_of(ca):
    server = opened()
    server.certify(ca.authority.sign(server.request, server.identity, DAY), ca.trusted, ca.state)
    server.add_signing_keys([signing_key().published])
    return server


def visit_as_first_client(server):
    return visit(server, ConnectionOptions(credentials=showing(token(authn={"username": "alice"}))))[0].authentication


@pytest.mark.slow
def test_servers_one_step_apart_accept_each_other_and_the_last_step_excludes_the_old_ca():
    renewed = loaded(first().renewed(2 * DAY))
    started = rotated(renewed)
    servers = [server_of(ca) for ca in (first(), renewed, started, loaded(started.finished()))]
    for server, caller in (*permutations(servers[:3], 2), *permutations(servers[2:])):
        assert visit(server, caller.calling(ConnectionOptions()))[0].authentication == "certificate"
    for server, caller in permutations((servers[1], servers[3])):
        with pytest.raises(RpcError):
            visit(server, caller.calling(ConnectionOptions()))
    assert set(map(visit_as_first_client, servers)) == {"token"}


@pytest.mark.slow
def test_a_client_outlasts_a_limited_number_of_rotations():
    ca = first()
    for _ in range(CROSS_CERTIFICATES_MAX):
        ca = loaded(rotated(ca).finished())
    assert visit_as_first_client(server_of(ca)) == "token"
    with pytest.raises(ServerNotTrusted):
        visit_as_first_client(server_of(rotated(ca)))


@pytest.mark.slow
def test_kudus_servers_do_not_depend_on_a_previous_ca_that_is_about_to_expire():
    ca = rotated(first())
    assert ca.state.certificate not in ca.trusted_by_kudu(time.time())
    assert ca.state.certificate in ca.trusted_by_kudu(authority().expires_at.timestamp() - 60)


@pytest.mark.slow
def test_an_expired_cross_certificate_matters_only_to_clients_that_need_it():
    server = server_of(loaded(first().rotated(DAY, 2048, time.time() + 2 * DAY)))
    assert visit(server, server.calling(ConnectionOptions()))[0].authentication == "certificate"
    with pytest.raises(ServerNotTrusted, match="expired"):
        visit_as_first_client(server)


def test_the_longest_lifetime_takes_one_renewal():
    ca, life_s = first(), 2**63 - 1
    assert ca.needs_renewal(life_s, time.time()) and not loaded(ca.renewed(life_s)).needs_renewal(life_s, time.time())


@pytest.mark.slow
def test_a_corrupt_state_in_a_heartbeat_leaves_the_server_usable():
    luck, ca = random.Random(5), rotated(first())
    for _ in range(100):
        server, state = opened(), bytearray(ca.state.SerializeToString())
        state[luck.choice([luck.randrange(6), -luck.randrange(800)])] ^= 1 << luck.randrange(8)
        response = pb.TSHeartbeatResponsePB(ca_cert_der=ca.trusted,
                                            signed_cert_der=ca.authority.sign(server.request, server.identity, DAY))
        put_bytes(response, 2020, bytes(state))
        server.take_heartbeat(response)
        assert server.terms.tls.is_signed != bool(server.request)
