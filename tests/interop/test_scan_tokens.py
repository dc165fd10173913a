"""Scan tokens cross over to Kudu's Java client and back."""
import base64
import re
from pathlib import Path

from support.real_kudu.oracle import KuduBinaries, MiniCluster

import kudu_storage.client as kudu

PROGRAM = Path(__file__).with_name("ScanTokens.java")


def test_tokens_of_each_client_are_read_by_the_other(kudu: KuduBinaries, tmp_path: Path) -> None:
    with MiniCluster(kudu, tmp_path) as cluster:
        client = connected(cluster)
        table = client.table("shared")
        builder = table.scan_token_builder().add_predicate((table["id"] >= 10) & (table["id"] < 20))
        tokens = [base64.b64encode(token.serialize()).decode() for token in builder.build()]
        assert len(tokens) == 3
        rows = kudu.run_java(PROGRAM, "read", cluster.master_address, *tokens)
        assert sorted(int(re.search(r"id=(\d+)", row)[1]) for row in rows) == list(range(10, 20))

        made = kudu.run_java(PROGRAM, "make", cluster.master_address, "shared")
        found = [row for token in made
                 for row in client.deserialize_token_into_scanner(base64.b64decode(token)).read_all_tuples()]
        assert sorted(found) == [(i, f"row {i}") for i in range(50)]


def connected(cluster: MiniCluster) -> kudu.Client:
    """With a table of a hundred rows in three tablets."""
    client = kudu.connect(cluster.master_address)
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, primary_key=True)
    builder.add_column("v", kudu.string)
    client.create_table("shared", builder.build(), kudu.Partitioning().add_hash_partitions("id", 3), n_replicas=1)
    table, session = client.table("shared"), client.new_session()
    for i in range(100):
        session.apply(table.new_insert((i, f"row {i}")))
    session.flush()
    return client
