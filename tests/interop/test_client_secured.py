"""The client with a cluster that encrypts everything and wants to know who calls."""
import time
from collections.abc import Iterator

import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster
from support.waiting import wait_until

import kudu_storage.client as kudu

INSIDE = ("--rpc_encryption=required", "--rpc_encrypt_loopback_connections")


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    """Its tokens are good for two seconds."""
    with MiniCluster(kudu, tmp_path_factory.mktemp("secured"), tserver_flags=INSIDE,
                     master_flags=[*INSIDE, "--authn_token_validity_seconds=2"]) as found:
        yield found


def new_table(client: kudu.Client, name: str) -> kudu.Table:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, primary_key=True)
    client.create_table(name, builder.build(), kudu.Partitioning().set_range_partition_columns("id"), n_replicas=1)
    return client.table(name)


def write(client: kudu.Client, table: kudu.Table, key: int) -> None:
    session = client.new_session()
    session.apply(table.new_insert((key,)))
    session.flush()


def test_a_token_that_has_expired_is_replaced(cluster: MiniCluster) -> None:
    client = kudu.connect(cluster.master_address, encryption_policy=2)
    table = new_table(client, "expiring")
    write(client, table, 1)
    credentials = client.cluster.servers.options.credentials
    assert credentials is not None
    first, until = credentials.held.authn_token, time.monotonic() + 3
    wait_until(lambda: time.monotonic() > until or None, "the token to expire")
    client.run(client.cluster.servers.reconnect())
    write(client, table, 2)
    assert credentials.held.authn_token != first
    assert sorted(table.scanner().read_all_tuples()) == [(1,), (2,)]


def test_a_cluster_that_takes_everyone_is_refused_where_that_is_not_wanted(cluster: MiniCluster) -> None:
    with pytest.raises(kudu.KuduBadStatus, match="client requires authentication"):
        kudu.connect(cluster.master_address, require_authentication=True)
