"""Our client in a real cluster that knows its users by Kerberos, with a real KDC on the loopback."""
import asyncio
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.real_kudu import oracle
from support.rpc.conversation import talk
from support.servers.master_responses import connect_response
from support.servers.secured import SERVICE, Realm, running_realm
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.kdc import REALM
from kudu_storage.errors import (
    AuthenticationRefused,
    KerberosUnavailable,
    NegotiationFailed,
    ServerNotTrusted,
)
from kudu_storage.rpc import ConnectionOptions, Credentials, EncryptionPolicy, connect

SECURED = ("--rpc_authentication=required", "--rpc_encryption=required", f"--principal={SERVICE}")


@pytest.fixture(scope="module")
def realm(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Realm]:
    with running_realm(tmp_path_factory.mktemp("kerberos")) as realm:
        yield realm


@pytest.fixture(scope="module")
def cluster(realm: Realm, kudu: oracle.KuduBinaries,
            tmp_path_factory: pytest.TempPathFactory) -> Iterator[oracle.MiniCluster]:
    realm.log_in()      # the real tool asks the master who is there
    flags = (*SECURED, f"--keytab_file={realm.servers}", "--rpc_encrypt_loopback_connections")
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("secured"), master_flags=flags,
                            tserver_flags=flags) as cluster:
        credentials = Credentials()
        credentials.adopt(talk(cluster.master, connect_response))
        wait_until(lambda: talk(cluster.tservers[0], credentials=credentials).authentication == "token",
                        "the tablet server to take tokens")
        yield cluster


@pytest.fixture(autouse=True)
def ticket(realm: Realm) -> None:
    realm.log_in()


def test_ticket_opens_each_server_of_a_secured_cluster(cluster: oracle.MiniCluster) -> None:
    for server in cluster.servers:
        for options in ({}, {"require_authentication": True, "encryption_policy": EncryptionPolicy.REQUIRED}):
            assert talk(server, **options) == ("kerberos", "TLSv1.3", True)


def test_token_takes_the_tickets_place_for_as_long_as_it_lasts(cluster: oracle.MiniCluster, realm: Realm) -> None:
    credentials = Credentials()
    assert credentials.adopt(talk(cluster.master, connect_response))
    assert "'alice'" in repr(credentials)
    realm.kdc.kdestroy()
    for server in cluster.servers:
        assert talk(server, credentials=credentials, require_authentication=True).authentication == "token"
    with pytest.raises(KerberosUnavailable):        # a new token takes a ticket
        talk(cluster.master, connect_response, credentials=credentials, show_token=False)


def test_client_writes_and_reads_with_a_ticket(cluster: oracle.MiniCluster) -> None:
    client = kudu.connect(cluster.master_address, require_authentication=True,
                          encryption_policy=EncryptionPolicy.REQUIRED)
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, primary_key=True)
    client.create_table("rows", builder.build(), kudu.Partitioning().set_range_partition_columns("id"), n_replicas=1)
    table, session = client.table("rows"), client.new_session()
    for number in range(3):
        session.apply(table.new_insert((number,)))
    session.flush()
    assert sorted(table.scanner().read_all_tuples()) == [(0,), (1,), (2,)]
    with pytest.raises(kudu.KuduBadStatus, match="Not authorized"):
        kudu.client.Client([cluster.master_address], sasl_protocol_name="other")


def test_a_user_without_a_ticket_gets_advice_on_obtaining_one(cluster: oracle.MiniCluster, realm: Realm) -> None:
    realm.kdc.kdestroy()
    with pytest.raises(KerberosUnavailable, match=r"No Kerberos credentials.*kinit"):
        talk(cluster.master)


def test_expired_ticket_is_refused_here(cluster: oracle.MiniCluster, realm: Realm) -> None:
    realm.log_in(lifetime="2s")

    def refused() -> KerberosUnavailable | None:
        try:
            talk(cluster.master)
        except KerberosUnavailable as error:
            return error
        return None

    assert "kinit" in str(wait_until(refused, "the ticket to expire", 60))


def test_servers_of_another_name_are_not_known_to_the_kdc(cluster: oracle.MiniCluster) -> None:
    with pytest.raises(AuthenticationRefused, match=rf"other/127.0.0.1@{REALM} not found.*sasl_protocol") as refused:
        talk(cluster.master, sasl_protocol_name="other")
    assert type(refused.value) is AuthenticationRefused


@pytest.mark.parametrize("flag", ["--rpc_inject_invalid_channel_bindings_ratio=1", "--rpc_send_channel_bindings=false"])
def test_a_certificate_that_kerberos_does_not_confirm_is_refused(realm: Realm, kudu: oracle.KuduBinaries,
                                                                 tmp_path: Path, flag: str) -> None:
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master", [
        *SECURED, f"--keytab_file={realm.servers}", "--unlock_unsafe_flags", flag])
    master.start()
    try:
        with pytest.raises(ServerNotTrusted, match="certificate"):
            talk(master)
    finally:
        master.stop()


def test_a_user_name_suffices_without_a_ticket_if_both_sides_allow_it(realm: Realm, kudu: oracle.KuduBinaries,
                                                                      tmp_path: Path) -> None:
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master", [
        "--rpc_authentication=optional", f"--keytab_file={realm.servers}", f"--principal={SERVICE}"])
    master.start()
    try:
        assert talk(master) == ("kerberos", "TLSv1.3", False)
        realm.kdc.kdestroy()
        assert talk(master) == ("plain", "TLSv1.3", False)
        with pytest.raises(KerberosUnavailable):
            talk(master, require_authentication=True)
    finally:
        master.stop()


def test_an_unresponsive_kdc_blocks_nothing_else(cluster: oracle.MiniCluster, realm: Realm, tmp_path: Path,
                                                 monkeypatch: pytest.MonkeyPatch) -> None:
    """The deadlines hold, the loop goes on meanwhile, and the program can end."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        config = tmp_path / "krb5.conf"
        config.write_text(Path(os.environ["KRB5_CONFIG"]).read_text().replace(
            "kdc = 127.0.0.1:", f"kdc = 127.0.0.1:{silent.getsockname()[1]}\n#"))
        monkeypatch.setenv("KRB5_CONFIG", str(config))

        async def main() -> int:
            host, _, port = cluster.master_address.partition(":")
            connecting = asyncio.ensure_future(connect(host, int(port), ConnectionOptions(connect_s=1.5)))
            turns = 0
            while not connecting.done():
                await asyncio.sleep(0.01)
                turns += 1
            with pytest.raises(NegotiationFailed, match=r"longer than 1.5 s"):
                await connecting
            return turns

        assert asyncio.run(asyncio.wait_for(main(), 10)) > 50
