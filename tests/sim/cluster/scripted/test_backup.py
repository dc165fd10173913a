"""`table backup` and `table restore`. tests/local/test_backup.py has many more cases, also on real Kudu."""
import pytest
from support.commands import refusal, succeeds
from support.models.table_histories import altered, contents, write

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table
from kudu_storage.client.backup.layout import time_text
from sim.cluster.local_cluster import SimulatedCluster


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])
def test_a_restore_says_what_is_in_its_way(cluster, client, tmp_path):
    masters, root = cluster.master_addresses, str(tmp_path)
    table = create_table(client, "orders", {"id": "int64 key"})
    write(table, "insert", {"id": 1})
    first = backup_table(table, root)
    (first.path / "SHA256SUMS").touch()
    second = backup_table(table, root)
    [part] = backup_table(table, root, full=True).path.glob("*.parquet")
    part.write_bytes(part.read_bytes()[::-1])
    client.soft_delete_table("orders", 3600)
    assert f"`table recall` with its ID, {table.id}" in refusal("table", "restore", root, masters)
    earlier = f"--at {time_text(int(second.path.name))}"
    assert earlier in refusal("table", "restore", root, masters, "--new_table_name=new")
    assert "1 incremental one" in succeeds("table", "restore", root, masters, "--new_table_name=new", *earlier.split())
