"""How copies, comparisons and restores end when the user lacks a privilege."""
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.commands import refusal, succeeds
from support.servers.roles import as_user, cluster_with_policy
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.client.admin.table_copy import CopySettings
from kudu_storage.client.backup.following import Follower
from kudu_storage.errors import ClusterError

pytestmark = pytest.mark.slow
POLICY = """
[grants]
read = {users = ["copier", "restorer"], tables = ["source"], actions = ["select"], columns = ["*"]}
follow = {users = ["copier"], tables = ["standby*", "kudu_storage_copies"], actions = ["all"]}
create = {users = ["restorer"], tables = ["owned*", "unwritable*"], actions = ["create"]}
own = {owner = true, tables = ["owned*"], actions = ["all"]}
"""


@pytest.fixture(scope="module")
def policy(tmp_path_factory):
    (path := tmp_path_factory.mktemp("files") / "policy.toml").write_text(POLICY)
    return path


@pytest.fixture(scope="module")
def cluster(policy):
    with cluster_with_policy(policy, master_flags={"authz_token_validity_seconds": 3}) as started:
        with started.connect() as client:
            table = create_table(client, "source", {"id": "int64 key", "n": "int64"}, buckets=2)
            client.new_session(flush_mode="sync").apply(table.new_insert((1, 1)))
        yield started


@pytest.mark.parametrize(("target", "before", "after"), [
    ("standby_of_one_column", '["*"]', '["id"]'),
    ("standby_read_only", '["all"]', '["select"], columns = ["*"]'),
    ("standby_insert_only", '["all"]', '["select", "insert"], columns = ["*"]')])
def test_a_copy_ends_when_a_tablet_server_denies_access(cluster, policy, target, before, after):
    with as_user("copier"), cluster.connect() as client, ThreadPoolExecutor(1) as pool:
        follower = Follower(client, "source", client, target, CopySettings(), 60)
        running = pool.submit(follower.run)
        try:
            wait_until(lambda: follower.copied_until is not None)
            policy.write_text(POLICY.replace(before, after))
            with pytest.raises(ClusterError, match="Remote error: Not authorized"):
                running.result(60)
        finally:
            follower.stop()
            policy.write_text(POLICY)
            with as_user("admin"):
                succeeds("master", "authz_cache", "refresh", cluster.master_addresses)


def test_a_comparison_that_may_not_read_checkpoints_suggests_latest(cluster):
    tables = (cluster.master_addresses, "source", cluster.master_addresses, "--dst_table=owned_copy")
    with as_user("restorer"):
        succeeds("table", "copy", *tables)
        assert "try: --latest" in refusal("table", "compare", *tables)
        assert "are equal" in succeeds("table", "compare", *tables, "--latest")


def test_a_denied_restore_says_what_is_left_and_what_helps(cluster, tmp_path):
    restore = ("table", "restore", str(tmp_path), cluster.master_addresses, "--new_table_name")
    with as_user("restorer"):
        succeeds("table", "backup", cluster.master_addresses, "source", str(tmp_path))
        assert "the incomplete table 'unwritable_incomplete_restore_" in refusal(*restore, "unwritable")
        assert "--norestore_owner" in refusal(*restore, "owned")
        succeeds(*restore, "owned", "--norestore_owner")
