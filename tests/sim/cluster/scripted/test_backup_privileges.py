"""Restores and checks of backups under a policy."""
import pytest
from support.commands import refusal, run_ours
from support.servers.roles import as_user

from kudu_storage.backup import backup_table, restore_table
from kudu_storage.errors import KuduNotAuthorized
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_backup_commands import new_table

POLICY = """
[grants]
keys = {users = ["intern"], tables = ["staff"], actions = ["select"], columns = ["id"]}
reports = {users = ["intern"], tables = ["staff_*"], actions = ["all"]}
shop = {users = ["nightly"], tables = ["shop.*"], actions = ["select"], columns = ["*"]}
"""


def with_policy(directory):
    (directory / "policy.toml").write_text(POLICY)
    return SimulatedCluster(1, flags={"superuser_acl": "admin"},
                            master_flags={"authz_policy_file": directory / "policy.toml"})


@pytest.mark.slow
def test_a_grant_for_other_tables_reveals_neither_a_restore_nor_a_soft_deleted_table(tmp_path):
    with as_user("admin"), with_policy(tmp_path) as cluster, cluster.connect() as client:
        backup_table(new_table(client, "staff"), tmp_path / "backups")
        client.delete_table("staff")
        temporary = []

        def look(rows):
            with cluster.connect() as admin, as_user("intern"), cluster.connect() as intern:
                temporary.extend(admin.list_tables())
                assert intern.list_tables() == []
                with pytest.raises(KuduNotAuthorized):
                    intern.table(temporary[0])

        table = restore_table(client, tmp_path / "backups", progress=look)
        assert temporary[0].startswith("staff_")
        client.soft_delete_table("staff", 3600)
        with as_user("intern"), cluster.connect() as intern, pytest.raises(KuduNotAuthorized):
            intern.recall_table(table.id, "staff_mine")


@pytest.mark.slow
def test_check_does_not_pass_over_tables_that_its_user_cannot_see(tmp_path):
    with as_user("admin"), with_policy(tmp_path) as cluster, cluster.connect() as client:
        check = ("table", "backups", "check", cluster.master_addresses, str(tmp_path))

        def outcome(*options):
            with as_user("nightly"):
                done = run_ours(*check, *options)
            return done.returncode, "hide" in done.stderr

        backup_table(new_table(client, "shop.orders"), tmp_path)
        new_table(client, "kudu_storage_copies")
        assert outcome() == outcome("--tables=*s") == (0, False)
        new_table(client, "billing.invoices")
        assert outcome() == (1, True) and outcome("--tables=*s") == (0, True)
        assert outcome("--tables=shop.*") == outcome("--tables=shop.order?,shop.orders") == (0, False)
        assert "no backup of table 'billing.invoices'" in refusal(*check)
