"""Backups with a key, and the refusal of those of an encrypted cluster without one."""
import json
import os

import pytest
from support.commands import refusal, run_ours, succeeds
from support.files.encryption import KEY, MARKER, OTHER_KEY, files_with_marker, key_file
from support.models.table_histories import altered, contents, rows_of, write

import kudu_storage.client as kudu
from kudu_storage.backup import backup_checkpoint, backup_table, restore_table
from kudu_storage.client.admin.table_copy import CopySettings
from kudu_storage.client.backup.encryption import Keys
from kudu_storage.client.backup.following import Follower
from kudu_storage.errors import InvalidArgument, MissingKey, WrongKey
from kudu_storage.fs.files.key_providers import ClusterKey
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_backup_commands import new_table

NO_KEY, WRONG_KEY = "is encrypted, and no key was given", "encrypted with another key than the given one"


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def key_options(directory):
    return [f"--encryption_key_file={key_file(directory / key.hex()[:4], key)}" for key in (KEY, OTHER_KEY)]


@pytest.mark.slow
def test_an_encrypted_chain_needs_its_key_in_each_command(cluster, client, tmp_path):
    masters, root, (right, wrong) = cluster.master_addresses, str(tmp_path / "root"), key_options(tmp_path)
    table = altered(new_table(client), lambda it: it.add_column("w", kudu.string, default=MARKER))
    backup_table(table, tmp_path / "plain")
    assert len(files_with_marker(tmp_path / "plain")) == 4
    first = backup_table(table, root, key=KEY)
    write(table, "upsert", (1, MARKER, None))
    for command in (("backup", masters, "t", root), ("restore", root, masters, "--new_table_name=restored"),
                    ("changes", masters, "t", f"--from_backup={root}"), ("backups", "verify", root),
                    ("backups", "check", masters, root, "--tables=t"), ("backups", "expire", root, "--keep_full=1")):
        assert NO_KEY in refusal("table", *command) and WRONG_KEY in refusal("table", *command, wrong)
        succeeds("table", *command, right)
    assert files_with_marker(tmp_path / "root") == [] and contents(client.table("restored")) == contents(table)
    done = run_ours("table", "backups", "list", root, "--format=json")
    assert [row["state"] for row in json.loads(done.stdout)] == ["needs key"] * 2 and NO_KEY in done.stderr
    assert backup_checkpoint(root, at=first.time, key=KEY).time == first.time
    with pytest.raises(WrongKey):
        restore_table(client, root, new_table_name="other", key=OTHER_KEY)
    with pytest.raises(MissingKey):
        backup_table(table, root)


@pytest.mark.slow
def test_a_plaintext_backup_after_an_encrypted_one_must_be_asked_for(cluster, client, tmp_path):
    backup_table(table := new_table(client), tmp_path, key=KEY)
    with pytest.raises(InvalidArgument, match=r"(?s)but the previous one.*allow_plaintext=True"):
        backup_table(table, tmp_path, full=True)
    assert backup_table(table, tmp_path, full=True, allow_plaintext=True).since is None
    assert backup_table(table, tmp_path, full=True).since is None


@pytest.mark.slow
def test_a_full_backup_changes_the_key(cluster, client, tmp_path):
    masters, root, (old, new) = cluster.master_addresses, str(tmp_path / "root"), key_options(tmp_path)
    backup, expire = ("table", "backup", masters, "t", root), ("table", "backups", "expire", root, "--keep_full=1")
    backup_table(new_table(client), root)
    assert "is not encrypted\ntry: --full" in refusal(*backup, old)
    assert "protects nothing" in refusal(*backup, "--encryption_key_provider=default")
    for key in (old, new):
        succeeds(*backup, key, "--full")
    assert WRONG_KEY in refusal(*expire, old)
    assert succeeds(*expire, new).count(": deleted") == 2
    assert "needs --from_backup" in refusal("table", "copy", masters, "t", masters, "--dst_table=copy", new)


@pytest.mark.slow
def test_a_copy_begins_with_an_encrypted_backup(cluster, client, tmp_path):
    masters, root, (_, wrong) = cluster.master_addresses, str(tmp_path / "root"), key_options(tmp_path)
    backup_table(table := new_table(client), root, key=KEY)
    copy = ("table", "copy", masters, "t", masters, "--dst_table=standby", "--follow", f"--from_backup={root}")
    assert NO_KEY in refusal(*copy) and WRONG_KEY in refusal(*copy, wrong)
    follower = Follower(client, "t", client, "standby", CopySettings(), 30, root, Keys(ClusterKey(KEY)))
    follower.stop()     # at the first event after the backup
    follower.follow_once()
    assert rows_of(client.table("standby")) == rows_of(table)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, flags={"encrypt_data_at_rest": True,
                                                                "encryption_key_provider": "default"})])
def test_a_plaintext_backup_of_an_encrypted_table_must_be_asked_for(cluster, client, tmp_path):
    table, backup = new_table(client), ("table", "backup", cluster.master_addresses, "t", str(tmp_path / "plain"))
    for kind in "a full", "an incremental":
        with pytest.raises(InvalidArgument, match="table 't' is encrypted at rest"):
            backup_table(table, tmp_path / "plain")
        assert "--allow_plaintext" in refusal(*backup)
        assert f"Wrote {kind} backup" in succeeds(*backup, "--allow_plaintext")
    assert backup_table(table, tmp_path / "encrypted", key=KEY).since is None


def test_other_users_cannot_read_a_backup(cluster, client, tmp_path):
    os.umask(0o022)
    assert backup_table(new_table(client), tmp_path).path.stat().st_mode & 0o777 == 0o750
