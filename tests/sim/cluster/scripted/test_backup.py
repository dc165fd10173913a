"""`table backup` and `table restore`. tests/local/test_backup.py has many more cases, also on real Kudu."""
from __future__ import annotations

import pytest
from support.commands import refusal, succeeds
from support.models.table_histories import altered, contents, write

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from sim.cluster.local_cluster import SimulatedCluster


@pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])
def test_a_full_and_an_incremental_backup_restore_the_table(cluster, client, tmp_path):
    masters, root = cluster.master_addresses, str(tmp_path)
    table = create_table(client, "orders", {"id": "int64 key", "item": "string"}, buckets=2)
    write(table, "insert", *((key, f"item {key}") for key in range(20)))
    assert "Wrote a full backup" in succeeds("table", "backup", masters, "orders", root)
    write(table, "delete", {"id": 0})
    table = altered(table, lambda it: it.add_column("count", kudu.int8, default=1))
    write(table, "upsert", (1, "changed", 2), (20, "new", None))
    assert "with 3 changed rows" in succeeds("table", "backup", masters, "orders", root)
    expected = contents(table)
    assert "already exists" in refusal("table", "restore", root, masters)
    client.delete_table("orders")
    assert "a full backup and 1 incremental one" in succeeds("table", "restore", root, masters)
    assert contents(client.table("orders")) == expected and len(expected["rows"]) == 20
