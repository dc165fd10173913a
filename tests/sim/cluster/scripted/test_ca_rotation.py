"""The cluster's CA is renewed and rotated while clients work and servers fail."""
import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.commands import refusal, succeeds
from support.servers.both_engines import create_events, wait_for_ksck
from support.servers.master_stage import ask
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_storage.rpc.negotiation.certificates import validity_of
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_certificate_expiry import DAY_S, TLS, presented, set_clocks_ahead
from sim.cluster.scripted.test_doctor import doctor

pytestmark = pytest.mark.slow


def rotate(cluster, *flags, expect=succeeds):
    return expect("cluster", "rotate_ca", cluster.master_addresses, *flags)


def authorities(cluster):
    return [validity_of(der) for der in asyncio.run(ask(cluster.leader()))[0].ca_cert_der]


def test_rotations_fail_no_write_through_failovers_and_restarts():
    cluster = SimulatedCluster(masters=3, flags=TLS).start()
    create_events(cluster)
    assert "no rotation" in rotate(cluster, "--finish", expect=refusal)
    with SteadyWriter(cluster, "events", pause_s=0.5), ThreadPoolExecutor() as pool:
        for _ in range(2):
            [old] = authorities(cluster)
            for flags, logged in (((), "started a rotation"), (("--finish",), "finished the rotation")):
                count = (leader := cluster.leader()).log().count(logged)
                command = pool.submit(rotate, cluster, *flags)
                wait_until(lambda leader=leader, logged=logged, count=count: leader.log().count(logged) > count)
                cluster.restart(leader)
                command.result()
                new, *previous = authorities(cluster)
                assert new != old and previous == ([] if flags else [old])
                assert {validity_of(presented(server)).issuer for server in cluster.servers} == {new.subject}
            for server in cluster.servers:      # so that the writer and the servers must connect again
                cluster.restart(server)
                wait_for_ksck(cluster)
    assert doctor(cluster.master_addresses)[1] == "The cluster is healthy."


def test_the_previous_ca_is_kept_for_a_server_that_is_cut_off():
    cluster = SimulatedCluster(1, masters=3, flags=TLS).start()
    cluster.kill(master := next(one for one in cluster.masters if one is not cluster.leader()))
    assert "before changing anything" in rotate(cluster, "--wait_secs=2", expect=refusal)
    cluster.restart(master)
    assert len(authorities(cluster)) == 1
    [tserver] = cluster.tservers
    cluster.partition(tserver, cluster.masters)
    for flags in ((), ("--finish",)):
        said = rotate(cluster, "--wait_secs=5", *flags, expect=refusal)
        assert f"{tserver.address} has no certificate" in said
        assert said.endswith(" ".join(["kudu-storage cluster rotate_ca", cluster.master_addresses, *flags]) + "\n")
    both = authorities(cluster)
    cluster.heal()
    assert "already in progress" in rotate(cluster) and authorities(cluster) == both and len(both) == 2
    code, said, [command] = doctor(cluster.master_addresses)
    assert code == 0 and "unfinished" in said
    assert succeeds(*command) == succeeds(*command) == "The rotation is finished.\n"
    assert authorities(cluster) == both[:1]


def test_a_cluster_without_tls_has_no_ca_to_rotate():
    assert "not in use" in rotate(SimulatedCluster(1, flags={"rpc_encryption": "disabled"}).start(), expect=refusal)


def test_the_ca_is_renewed_halfway_and_also_after_it_has_expired():
    cluster = SimulatedCluster(masters=3, flags=TLS, master_flags={"ipki_ca_cert_expiration_seconds": 100 * DAY_S})
    create_events(cluster.start())
    [first] = authorities(cluster)
    with SteadyWriter(cluster, "events", pause_s=5):
        for days, renewed_on in ((49, 0), (51, 51), (110, 110)):
            cluster.restart(cluster.leader())
            set_clocks_ahead(days)
            [ca] = authorities(cluster)
            assert ca.subject == first.subject and (ca.expires_at - first.expires_at) // DAY_S == renewed_on
            for server in cluster.tservers:
                cluster.restart(server)
                wait_for_ksck(cluster)
    cluster.stop(*cluster.masters)
    set_clocks_ahead(500)
    cluster.restart(*cluster.masters)
    wait_until(lambda: {validity_of(presented(server)).issuer for server in cluster.servers} == {first.subject})
    wait_until(lambda: doctor(cluster.master_addresses)[1] == "The cluster is healthy.")


def test_a_master_that_is_about_to_renew_its_expired_ca_hands_out_only_the_new_one():
    """Its token signing key is still valid, so nothing else makes the client wait."""
    cluster = SimulatedCluster(1, flags=TLS, master_flags={"ipki_ca_cert_expiration_seconds": 200}).start()
    master = cluster.leader()
    for host in master.machines.world.hosts:
        host.set_clock_error(300)
    [der] = asyncio.run(ask(master))[0].ca_cert_der
    assert validity_of(der).expires_at > time.time()
