"""Clusters that require Kerberos, encryption and tables' tokens, of our servers and real ones, with a real KDC."""
from pathlib import Path

import pytest
from support.commands import refusal, succeeds
from support.real_kudu import oracle
from support.rpc.conversation import talk
from support.servers.master_responses import connect_response
from support.servers.secured import SERVICE, running_realm
from support.waiting import wait_until

from kudu_storage.errors import RpcError
from kudu_storage.rpc import Credentials

ENFORCING = "--tserver_enforce_access_control"
PASSWORDS = ("--ipki_private_key_password_cmd=echo first", "--tsk_private_key_password_cmd=echo second")


@pytest.fixture(scope="module")
def realm(kudu, tmp_path_factory):
    with running_realm(tmp_path_factory.mktemp("realm")) as realm:
        yield realm


@pytest.fixture
def flags(realm):
    realm.log_in(user="admin")
    return ["--rpc_authentication=required", "--rpc_encryption=required", f"--principal={SERVICE}",
            f"--keytab_file={realm.servers}", "--superuser_acl=admin", "--user_acl=alice"]


def token_of(master):
    credentials = Credentials()
    assert credentials.adopt(talk(master, connect_response))
    return credentials


def until_token_opens(servers, credentials):
    def opens(server):
        try:
            return talk(server, credentials=credentials).authentication == "token"
        except RpcError:
            return False

    wait_until(lambda: all(map(opens, servers)), "servers to take the token")


def hand_keys_over(cluster, successor):
    """A master of the other kind takes the directory. Tokens of either are good at the other's servers."""
    old, credentials = cluster.master, token_of(cluster.master)
    old.stop()
    cluster.master, successor.address = successor, old.address
    successor.start()
    renewed = token_of(successor)
    assert renewed.held.ca_certificates == credentials.held.ca_certificates
    for each in (credentials, renewed):
        until_token_opens(cluster.servers, each)


def load(cluster, replicas):
    said = cluster.loadgen(f"--table_num_replicas={replicas}", "--table_num_hash_partitions=2", "--num_threads=1",
                           "--num_rows_per_thread=2000", "--keep_auto_table", "--run_scan", timeout_s=120)
    assert "actual rows  : 2000" in said


def test_our_tablet_server_replicates_and_copies_in_a_secured_real_cluster(kudu, realm, flags, tmp_path):
    flags.append("--rpc_encrypt_loopback_connections")
    with oracle.MiniCluster(kudu, tmp_path, 1, ours=1, master_flags=[*flags, PASSWORDS[0]],
                            tserver_flags=[*flags, ENFORCING]) as cluster:
        until_token_opens(cluster.servers, token_of(cluster.master))
        load(cluster, 1)
        master, (table,) = cluster.master_address, cluster.table_names()
        for tablet in cluster.tablet_ids(table):       # each server leads one, and copies it to the other
            to = next(server for server in cluster.tservers if not (server.root / "tablet-meta" / tablet).exists())
            kudu.run("tablet", "change_config", "move_replica", master, tablet,
                     next(server.uuid for server in cluster.tservers if server is not to), to.uuid, check=True)
        assert "Total count 2000" in kudu.run("perf", "table_scan", master, table, check=True).stdout
        hand_keys_over(cluster, oracle.OurMaster(kudu, cluster.master.folder, cluster.master.flags))

        ours = cluster.ours[0].address
        assert kudu.run("tserver", "get_flags", ours).returncode == 0
        realm.log_in()
        assert kudu.run("tserver", "status", ours).returncode == 0
        assert "unauthorized access" in kudu.run("tserver", "get_flags", ours).stderr
        realm.log_in(user="mallory")
        assert "unauthorized access" in kudu.run("tserver", "status", ours).stderr
        realm.kdc.kdestroy()
        assert "requires authentication" in kudu.run("tserver", "status", ours).stderr


def test_real_clients_and_a_real_tablet_server_work_in_a_secured_cluster_of_ours(kudu, realm, flags, tmp_path):
    with oracle.MiniCluster(kudu, tmp_path, 1, ours=2, our_master=True, master_flags=[*flags, PASSWORDS[1]],
                            tserver_flags=[*flags, ENFORCING]) as cluster:
        until_token_opens(cluster.servers, token_of(cluster.master))
        load(cluster, 3)
        assert len(cluster.checksums()) == 2
        realm.log_in(user="mallory")
        assert "unauthorized access" in kudu.run("table", "list", cluster.master_address).stderr
        realm.log_in()
        directory = realm.kdc.directory
        (directory / "hosts").write_text("127.0.0.1 127.0.0.1\n")  # else Java wants a ticket for kudu/localhost
        options = [f"-Djava.security.krb5.conf={directory}/krb5.conf", f"-Djdk.net.hosts.file={directory}/hosts",
                   f"-Dkudu.krb5ccname={directory}/krb5cc"]
        assert kudu.run_java(Path(__file__).with_name("SecuredRows.java"), cluster.master_address,
                             f"{directory}/krb5cc", options=options) == ["owner alice", "by token 20", "refused true"]
        realm.log_in()
        hand_keys_over(cluster, oracle.Server(kudu, "kudu-master", cluster.master.folder, cluster.master.flags))


def test_our_master_with_default_flags_makes_keys_for_tablet_servers_that_check_tokens(kudu, tmp_path):
    with oracle.MiniCluster(kudu, tmp_path, 1, ours=1, our_master=True, tserver_flags=[ENFORCING]) as cluster:
        load(cluster, 1)
        until_token_opens(cluster.servers, token_of(cluster.master))


def test_kudus_ca_is_renewed_and_rotated_under_kudus_tablet_server_and_handed_back(kudu, flags, tmp_path):
    with oracle.MiniCluster(kudu, tmp_path, 1, ours=2, tserver_flags=flags,
                            master_flags=[*flags, PASSWORDS[0], "--ipki_ca_cert_expiration_seconds=86400"]) as cluster:
        rotate, kudus = ("cluster", "rotate_ca", cluster.master_address), cluster.master
        [real] = (server for server in cluster.tservers if server not in cluster.ours)
        until_token_opens(cluster.servers, first := token_of(kudus))
        assert "only if all masters" in refusal(*rotate)
        kudus.stop()
        cluster.master = oracle.OurMaster(kudu, kudus.folder, [*flags, PASSWORDS[0]])
        cluster.master.address = kudus.address
        cluster.master.start()
        until_token_opens(cluster.servers, renewed := token_of(cluster.master))
        assert renewed.held.ca_certificates != first.held.ca_certificates

        assert f"only when they start: {real.address}." in succeeds(*rotate)
        load(cluster, 3)
        assert f"{real.address} has no certificate" in refusal(*rotate, "--finish", "--wait_secs=1")
        real.stop()
        real.start(f"--tserver_master_addrs={cluster.master_address}")
        until_token_opens(cluster.servers, first)
        assert f"until they are restarted: {real.address}." in succeeds(*rotate, "--finish")
        until_token_opens(cluster.servers, first)
        hand_keys_over(cluster, kudus)
        cluster.wait_healthy()
        load(cluster, 3)


def test_the_java_client_uses_credentials_from_before_two_rotations(kudu, tmp_path):
    with oracle.MiniCluster(kudu, tmp_path, 0, our_master=True, master_flags=["--rpc_encryption=required"]) as cluster:
        java = Path(__file__).with_name("SavedCredentials.java"), cluster.master_address, str(tmp_path / "saved")
        assert kudu.run_java(*java) == ["0"]
        for step in ((), ("--finish",)) * 2:
            succeeds("cluster", "rotate_ca", cluster.master_address, *step)
        assert kudu.run_java(*java) == ["0"]
