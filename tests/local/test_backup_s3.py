"""Backups in a real S3 server: wherever an upload or a deletion ends, what is visible can be restored."""
import itertools
import random
import signal
import subprocess
import sys
import traceback
from contextlib import suppress

import pyarrow
import pytest
from pyarrow.fs import FileSystem, copy_files
from support.commands import refusal, run_ours, succeeds
from support.files.encryption import KEY
from support.models.table_histories import all_types, contents, rows_of, write
from support.servers.both_engines import new_cluster
from support.servers.s3 import ACCESS_KEY, create_versioned_bucket, limited_address, minio, relay_to, s3_address
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table, restore_table
from kudu_storage.client.backup import uploading
from kudu_storage.client.backup.inventory import examine
from kudu_storage.client.backup.layout import METADATA
from kudu_storage.client.backup.staging import staging_in
from kudu_storage.errors import CorruptionError, DirectoryLocked, DiskError
from kudu_storage.fs.object_stores import calls, paths
from kudu_storage.fs.object_stores.paths import root_of

pytestmark = pytest.mark.real_time
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with minio(tmp_path_factory.mktemp("minio")) as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        yield port


@pytest.fixture(scope="module")
def cluster():
    with new_cluster("ours", 1) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.connect() as client:
        yield client


@pytest.fixture
def relay(port):
    with relay_to(port) as relay:
        yield relay


@pytest.fixture
def address(relay):
    return s3_address(relay.port, f"bucket/my bäckups/{next(NUMBERS)}/")


@pytest.fixture
def table(client):
    table = create_table(client, f"t{next(NUMBERS)}", {"id": "int64 key", "v": "binary"})
    write(table, "insert", (-1, b"first"))
    return table


def restored(client, address):
    return restore_table(client, address, new_table_name=f"restored{next(NUMBERS)}")


def states(address, table):
    return [entry.state for entry in examine(root_of(address), table.id, reads_rows=True)]


def test_a_chain_is_written_verified_restored_and_expired(cluster, client, address, tmp_path):
    masters = cluster.master_addresses
    said = [succeeds("table", "backup", masters, name, address) for name in all_types(client, "types")]
    assert "incremental" in said[2] and "to s3://bucket/my bäckups/" in said[2] and "hidden" not in str(said)
    assert succeeds("table", "backups", "verify", address.replace("s3:", "s3a:")).count(": ok") == 3
    assert ": ok" in succeeds("table", "backups", "check", masters, address, "--tables=types")
    table = client.table("types")
    assert contents(restored(client, address)) == contents(table)
    files = FileSystem.from_uri(address.replace("my bäckups", "any"))[0]
    copy_files(str(root_of(address)).removeprefix("s3://"), str(tmp_path), source_filesystem=files)
    assert contents(restored(client, tmp_path)) == contents(table)
    last = backup_table(table, address, full=True)
    assert succeeds("table", "backups", "expire", address, "--keep_full=1").count(": deleted") == 3
    assert states(address, table) == ["ok"] and "hidden" not in repr(last)
    (last.path / METADATA).unlink()
    assert states(address, table) == ["corrupt"]


def test_a_backup_that_loses_the_store_at_any_write_is_complete_or_unseen(client, table, relay, address, monkeypatch):
    backup_table(table, address)
    expected, complete = rows_of(table), 1
    for count in itertools.count():
        write(table, "insert", (count, b"later"))
        relay.allow(count)
        try:
            backup_table(table, address)
            break
        except DiskError:
            relay.allow()
        found = states(address, table)
        assert set(found) <= {"ok", "unfinished"}
        if found.count("ok") > complete:
            expected, complete = rows_of(table), complete + 1
        assert rows_of(restored(client, address)) == expected
    relay.allow()
    assert states(address, table).count("unfinished") >= 4
    monkeypatch.setattr(uploading, "ABANDONED_AFTER_S", -60)
    backup_table(table, address)
    assert set(states(address, table)) == {"ok"} and rows_of(restored(client, address)) == rows_of(table)


def test_a_multipart_upload_is_cut_and_another_is_killed(cluster, client, table, relay, address):
    backup_table(table, address)
    noise = random.Random(0)
    table.upsert_arrow(pyarrow.table({"id": range(600), "v": [noise.randbytes(50_000) for _ in range(600)]}))
    command = ("table", "backup", cluster.master_addresses, table.name, address)
    relay.allow(size_bytes=15 << 20)
    assert "parquet: cannot write the file" in refusal(*command)
    relay.allow(size_bytes=15 << 20)
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", *command]) as process:
        try:
            wait_until(lambda: relay.bytes_left < 0, "half of the upload")
        finally:
            process.kill()
    relay.allow()
    assert states(address, table) == ["ok", "unfinished", "unfinished"] and restored(client, address).count() == 1
    assert "with 600 changed rows" in succeeds(*command)
    assert "equal" in succeeds("table", "compare", *command[2:4], command[2],
                               f"--dst_table={restored(client, address).name}")


def test_ctrl_c_leaves_nothing(table, address):
    def interrupt(rows):
        raise KeyboardInterrupt

    backup_table(table, address)
    with pytest.raises(KeyboardInterrupt):
        backup_table(table, address, full=True, progress=interrupt)
    assert states(address, table) == ["ok"]


def test_an_expiry_that_loses_the_store_at_any_write_breaks_no_chain(table, relay):
    for count in itertools.count():
        address = s3_address(relay.port, f"bucket/expiry{count}")
        for full in (True, False, True):
            backup_table(table, address, full=full)
        relay.allow(count)
        done = run_ours("table", "backups", "expire", address, "--keep_full=1")
        relay.allow()
        found = states(address, table)
        assert set(found) <= {"ok", "unfinished"} and found[-1] == "ok"
        if not done.returncode:
            break
    assert count > 8 and found == ["ok"]


def test_an_outage_at_any_read_is_not_taken_for_corruption(table, relay, address):
    backup_table(table, address)
    for count in itertools.count():
        relay.allow(count, (b"GET", b"HEAD"))
        try:
            assert states(address, table) == ["ok"]
            break
        except DiskError:
            continue
    assert count > 8


def test_backups_and_expiry_that_overlap_break_no_chain(cluster, table, address):
    first = backup_table(table, address)
    backup_table(table, address, full=True)
    root, later_ms = root_of(address), int(first.path.name) + 10**7
    with staging_in(root, table.id) as one:
        one.begin(table.name, later_ms)
        with staging_in(root, table.id) as other, pytest.raises(DirectoryLocked):
            other.begin(table.name, later_ms)
        assert "is being written" in refusal("table", "backups", "expire", address, "--keep_full=1")

    def overtake(rows):
        for arguments in (("backup", cluster.master_addresses, table.name, address, "--full"),
                          ("backups", "expire", address, "--keep_full=1")):
            subprocess.run([sys.executable, "-m", "kudu_storage", "table", *arguments], check=True)

    write(table, "insert", (1, b"later"))
    with pytest.raises(CorruptionError):
        backup_table(table, address, progress=overtake)
    assert states(address, table) == ["ok"]


def test_keys_for_one_prefix_suffice_and_versioning_keeps_no_deleted_backup(cluster, client, table, port, monkeypatch):
    def interrupt(rows):
        raise KeyboardInterrupt

    create_versioned_bucket(port, "versioned")
    address = limited_address(monkeypatch, port, "versioned/team/kudu")
    assert "no such directory" in refusal("table", "backups", "list", address)
    for full in (True, False, True):
        backup_table(table, address, full=full)
    with pytest.raises(KeyboardInterrupt):
        backup_table(table, address, full=True, progress=interrupt)
    assert succeeds("table", "backups", "expire", address, "--keep_full=1").count(": deleted") == 2
    assert states(address, table) == ["ok"] and rows_of(restored(client, address)) == rows_of(table)
    succeeds("table", "backups", "check", cluster.master_addresses, address, f"--tables={table.name}")
    assert "ACCESS_DENIED" in refusal("table", "backups", "list", address.replace("/team/kudu", "/team/other"))


def test_an_encrypted_backup_of_several_upload_parts_is_restored(client, table, address):
    noise = random.Random(0)
    table.upsert_arrow(pyarrow.table({"id": range(300), "v": [noise.randbytes(50_000) for _ in range(300)]}))
    backup_table(table, address, key=KEY)
    assert rows_of(restore_table(client, address, new_table_name="decrypted", key=KEY)) == rows_of(table)


def test_a_silent_store_times_out_and_is_used_again_when_it_responds(relay, address, monkeypatch):
    for module, name, value in ((paths, "_S3_SILENCE_S", 1), (paths, "_S3_RETRIES", 1), (calls, "GRACE_S", 1.5)):
        monkeypatch.setattr(module, name, value)
    root = root_of(address)
    relay.allow(0, is_silent=True)
    with pytest.raises(DiskError, match="Timeout was reached"):
        (root / "file").write_bytes(b"lost")
    with pytest.raises(DiskError, match="has not responded"):
        root.is_dir()
    relay.allow()

    def is_written():
        with suppress(DiskError):
            (root / "file").write_bytes(b"kept")
            return True

    wait_until(is_written, "a write")
    assert (root / "file").read_bytes() == b"kept"


@pytest.mark.parametrize(("command", "requests", "methods"), [
    ("backup", 0, (b"HEAD",)), ("backup", 1, (b"PUT",)), ("restore", -1, (b"GET",))],
    ids=["lookup", "upload", "download"])
def test_ctrl_c_ends_a_command_while_the_store_is_silent(cluster, client, table, relay, address, command, requests,
                                                         methods):
    masters = cluster.master_addresses
    backup_table(table, address)
    arguments = {"backup": (masters, table.name, address, "--full"), "restore": (address, masters)}[command]
    if command == "restore":        # whose last request reads rows
        relay.allow(1000, methods)
        restored(client, address)
        requests, arguments = 999 - relay.requests_left, (*arguments, "--new_table_name=interrupted")
    relay.allow(requests, methods, is_silent=True)
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", "table", command, *arguments], text=True,
                          stderr=subprocess.PIPE,
                          preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)) as process:
        try:
            wait_until(lambda: relay.requests_left < 0, "a request without a response")
            process.send_signal(signal.SIGINT)
            said = process.communicate(timeout=20)[1]       # the request itself takes over 30 s to fail
        finally:
            process.kill()
    relay.allow()
    assert (process.returncode, said.strip()) == (1, "Aborted!") and client.list_tables("interrupted") == []
    assert states(address, table) in (["ok"], ["ok", "unfinished"])


def test_errors_name_their_cause_and_no_secret(table, port):
    for address, cause in ((s3_address(port, "bucket/x", "hidden and wrong"), "ACCESS_DENIED"),
                           (s3_address(port, "lacking/x"), "NO_SUCH_BUCKET"),
                           (s3_address(port, "bucket/x") + "&session_token=hidden", "session_token"),
                           (s3_address(port, "bucket/100%"), "cannot open the store")):
        with pytest.raises(DiskError, match=cause) as raised:
            backup_table(table, address)
        text = "".join(traceback.format_exception(raised.value))
        assert "hidden" not in text and ACCESS_KEY not in text
