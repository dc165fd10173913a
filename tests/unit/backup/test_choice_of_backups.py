"""A restore picks the backup that was asked for, or is refused. These tests need no cluster."""
import os
import re
import shutil
import subprocess
import tarfile
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.commands import run_ours
from support.files.encryption import KEY, OTHER_KEY, key_service
from support.ports import reserve_address

from kudu_servers.security.kms import KmsProvider
from kudu_storage.cli.online.table_backup import BackupTime
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import backups_in, backups_of, open_backup
from kudu_storage.client.backup.encryption import Keys
from kudu_storage.client.backup.manifest import Manifest, Summer
from kudu_storage.client.backup.restoring import chain_to_restore
from kudu_storage.client.backup.staging import staging_in
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import BadChecksum, CorruptionError, DiskError, InvalidArgument, NotFound, WrongKey
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.object_stores.paths import root_of

pytest.importorskip("pyarrow")
REPOSITORY = Path(__file__).resolve().parents[3]


def restore(directory, *options):
    """Run a restore that must be refused before it connects. Its master's address is a reserved one."""
    return run_ours("table", "restore", str(directory), reserve_address(), *options)


@pytest.fixture
def chain(tmp_path):
    """The directories of a full backup and two incremental ones that Kudu's job wrote, under `tmp_path`."""
    with tarfile.open(REPOSITORY / "tests/golden/backup/backups.tar.gz") as archive:
        archive.extractall(tmp_path, [one for one in archive if "-counted" in one.name])
    return sorted(tmp_path.glob("*-counted/*"))


def add_backup(root, table, name, to_ms):
    path = root / f"{table * 32}-{name}" / str(to_ms)
    path.mkdir(parents=True)
    (path / layout.METADATA).touch()
    return path


def test_a_name_means_the_table_that_was_last_backed_up_under_it(tmp_path):
    add_backup(tmp_path, "a", "orders", 1000)
    real = add_backup(tmp_path, "b", "orders", 2000)
    archived = add_backup(tmp_path, "b", "archive", 3000)
    with pytest.raises(NotFound, match=r"table 'archive' .* for the newest of these, or --at 1970-01-01T00:00:02.000Z"):
        backups_of(tmp_path, "orders", None)
    assert backups_of(tmp_path, "orders", 2000) == {2000: real}
    assert backups_of(tmp_path, "archive", None) == {2000: real, 3000: archived}
    renamed_back = add_backup(tmp_path, "b", "orders", 4000)
    assert backups_of(tmp_path, "orders", None)[4000] == renamed_back


@pytest.mark.parametrize("left", [None, "SHA256SUMS", ".part-00000-ab.kudu-storage.parquet.Xy12Zq", "dangling"])
def test_a_newest_directory_that_a_transfer_has_not_filled_is_an_error(tmp_path, chain, left):
    shutil.rmtree(chain[2])
    if left == "dangling":
        chain[2].symlink_to(tmp_path / "unmounted")
    else:
        chain[2].mkdir()
        if left:
            (chain[2] / left).touch()
    earlier = "cannot read" if left == "dangling" else f"--at {layout.time_text(int(chain[1].name))}"
    with pytest.raises((CorruptionError, OSError), match=f"{chain[2].name}: .*{earlier}"):
        chain_to_restore(tmp_path, None, None)
    assert [one.path for one in chain_to_restore(tmp_path, None, int(chain[1].name))] == chain[:2]
    assert [sorted(one.values()) for one in backups_in(tmp_path).values()] == [chain[:2]]       # for the next backup


def test_a_time_whose_backup_is_missing_does_not_lead_to_the_one_before(tmp_path, chain, caplog):
    first_ms, missing_ms = int(chain[0].name), int(chain[1].name)
    shutil.rmtree(chain[1])
    for at_ms in (missing_ms, missing_ms + 1):
        with pytest.raises(CorruptionError, match=f"{missing_ms} .* is missing.*--at {layout.time_text(first_ms)}"):
            chain_to_restore(tmp_path, None, at_ms)
    assert [one.path for one in chain_to_restore(tmp_path, None, first_ms)] == chain[:1] and not caplog.text
    assert [one.path for one in chain_to_restore(tmp_path, None, missing_ms - 1)] == chain[:1]
    assert "others between them may be missing too" in caplog.text


def test_a_time_in_seconds_is_refused_with_the_time_that_it_means(tmp_path, chain):
    with pytest.raises(NotFound, match=f"at or before 1970-01-.*{chain[0].name} in milliseconds"):
        chain_to_restore(tmp_path, None, int(chain[1].name) // 1000)


def test_the_empty_backup_of_a_successor_does_not_lead_to_its_predecessor(tmp_path, chain):
    (empty := tmp_path / f"{'f' * 32}-counted" / str(int(chain[2].name) + 1)).mkdir(parents=True)
    with pytest.raises(CorruptionError, match=f"{empty.name}: the backup lacks"):
        chain_to_restore(tmp_path, "counted", None)


def test_an_unfinished_backup_of_kudus_job_is_passed_over_with_a_warning(tmp_path, chain, caplog):
    (chain[2] / layout.METADATA).unlink()
    assert chain_to_restore(tmp_path, None, None)[-1].path == chain[1]
    assert f"passing over the newer backup {chain[2]}" in caplog.text


def test_the_backups_of_kudus_job_are_verified_by_decoding_them(tmp_path, chain):
    assert run_ours("table", "backups", "verify", str(tmp_path)).stdout.count(": ok") == 3
    part = next(chain[0].glob("part-*"))
    part.write_bytes(part.read_bytes().replace(b"same", b"sane", 1))
    done = run_ours("table", "backups", "verify", str(tmp_path))
    assert done.returncode == 1 and part.name in done.stderr


def test_the_metadata_of_kudus_job_is_verified_with_hadoops_checksums(tmp_path, chain):
    path = chain[0] / layout.METADATA
    path.write_text(re.sub(r'("numReplicas": )1', r"\g<1>3", path.read_text()))
    done = run_ours("table", "backups", "verify", str(tmp_path))
    assert done.returncode == 1 and f"{layout.METADATA}: the file does not match its checksums" in done.stderr


@contextmanager
def as_another_user(directory):
    """Root reads everything. The other user cannot pass through the parents of the directory, so work within it."""
    is_root = os.geteuid() == 0
    directory.chmod(0o1777)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        os.seteuid(65534 if is_root else os.geteuid())
        try:
            yield
        finally:
            os.seteuid(0 if is_root else os.geteuid())


@pytest.mark.parametrize("depth", [0, 1], ids=["backup", "table"])
def test_an_unreadable_backup_stops_only_what_concerns_its_table(tmp_path, chain, depth):
    private = (backup := add_backup(tmp_path, "a", "salaries", 1000), backup.parent)[depth]
    for path in tmp_path.rglob("*"):
        path.chmod(0o755)
    run_ours("table", "backups", "verify", str(tmp_path))       # which imports all that the other user will need
    private.chmod(0)
    with as_another_user(tmp_path):
        assert len(chain_to_restore(Path(), "counted", None)) == 3
        for name in ("salaries", None):
            with pytest.raises(DiskError, match="Permission denied"):
                chain_to_restore(Path(), name, None)
        for command in ("list", "verify"):
            assert run_ours("table", "backups", command, ".", "--tables=counted").returncode == 0
            done = run_ours("table", "backups", command, ".")
            assert done.returncode == 1 and done.stdout.count(" ok") == 3 and "Permission denied" in done.stderr
    private.chmod(0o755)
    private = backup.parent.rename(tmp_path / f"{chain[0].parent.name[:32]}-renamed")
    private.chmod(0)
    with as_another_user(tmp_path), pytest.raises(DiskError, match="Permission denied"):
        chain_to_restore(Path(), "counted", None)       # which may have later backups under that name
    private.chmod(0o755)


def test_the_first_users_backup_does_not_lock_others_out_of_a_shared_directory(tmp_path):
    tmp_path.chmod(0o1777)
    with staging_in(tmp_path, "a" * 32), as_another_user(tmp_path), staging_in(Path(), "b" * 32) as staging:
        assert staging.begin("theirs", 1000).is_dir()
    assert (tmp_path / ".unfinished").stat().st_mode == tmp_path.stat().st_mode


@pytest.mark.parametrize("is_sealed", [False, True])
def test_no_change_of_a_manifest_passes_or_is_taken_for_a_wrong_key(is_sealed):
    keys = Keys(ClusterKey(KEY))
    manifest = Manifest({"part": Summer(b"rows").sum()}, {}, [], {}, 0, {"tablet": AppliedPoint(77, 88)})
    stored = keys.new_key().seal(manifest.encode()) if is_sealed else manifest.encode()
    assert Manifest.decode(keys.unseal(stored)[0]) == manifest
    for offset in (offset for offset in range(len(stored)) if stored[offset:offset + 1].isalnum()):
        with pytest.raises(CorruptionError):
            Manifest.decode(keys.unseal(stored[:offset] + bytes([stored[offset] ^ 1]) + stored[offset + 1:])[0])


@pytest.mark.real_time
def test_a_kms_with_another_key_is_recognized():
    with key_service() as url, key_service(OTHER_KEY) as other_url:
        keys, other = (Keys(KmsProvider([one], "kudu_cluster_key")) for one in (url, other_url))
        sealed = keys.new_key().seal(b"a manifest")
        assert keys.unseal(sealed)[0] == b"a manifest"
        with pytest.raises(WrongKey, match="the KMS that has 'kudu_cluster_key@0'"):
            other.unseal(sealed)


def test_files_that_are_not_parts_are_ignored_unless_they_may_have_replaced_them(chain):
    parts = open_backup(chain[0]).parts
    for name in ("SHA256SUMS", "README.txt", f"{parts[0].name}.sha256"):
        (chain[0] / name).touch()
    (chain[0] / "@eaDir").mkdir()
    assert open_backup(chain[0]).parts == parts
    for path in (*chain[0].glob(".part-*"), *chain[0].glob("part-*")):
        path.unlink()
    with pytest.raises(CorruptionError, match="no Parquet file"):
        open_backup(chain[0])


@pytest.mark.parametrize("text", ["20261123145924", "20261123145924123", "1795399200412000", "2026-11-23+02:00",
                                  "2026-11-23-14:59", "yesterday"])
def test_a_time_that_could_be_misread_is_refused(tmp_path, chain, text):
    done = restore(tmp_path, f"--at={text}")
    assert done.returncode and "is neither a time such as" in done.stderr


@pytest.mark.parametrize("text", ["1795399200412", "2026-11-23T02:00:00.412Z", "2026-11-23 04:00:00.412+02:00",
                                  "20261123T020000.412Z", str(1795399200412000 << 12)])
def test_the_forms_of_a_time(text):
    assert BackupTime().convert(text, None, None) == (1795399200412, 1795399200412)


def test_a_time_without_a_zone_is_refused_if_the_local_time_means_another_backup(tmp_path, chain):
    local = layout.time_text(int(chain[0].name) + 7_200_000).removesuffix("Z")
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "EET-2")
            time.tzset()
            done = restore(tmp_path, f"--at={local}")
    finally:
        time.tzset()
    assert done.returncode == 1 and "has no time zone" in done.stderr


@pytest.mark.parametrize("address", ["ftp://x.invalid/b", "s3:/backups", "file:///backups", "me@x.invalid:/backups"])
def test_an_unsupported_address_is_not_a_local_directory(address):
    for given in (address, Path(address)):
        with pytest.raises(InvalidArgument, match="mounted file system"):
            root_of(given)
    assert "mounted file system" in restore(address).stderr
    assert root_of(f"/mnt/{address}").is_absolute()


def test_an_unset_variable_is_not_the_current_directory():
    assert "is empty" in restore("").stderr


def test_the_applied_points_of_a_manifest_have_a_checksum():
    manifest = Manifest({}, {}, [], {}, 0, {"tablet": AppliedPoint(77, 88)})
    assert Manifest.decode(manifest.encode()) == manifest
    for old, new in ((b" 77,", b" 76,"), (b'"applied"', b'"applies"'), (b'"applied_crc32c"', b'"applied_crc32d"')):
        with pytest.raises(BadChecksum):
            Manifest.decode(manifest.encode().replace(old, new))


@pytest.mark.parametrize(("heading", "tables", "failing", "calls"), [
    ("Backing up all tables", "a b\n-c", "none", ["list", "backup", "backup"]),
    ("Backing up all tables", "a b\n-c", "a b", ["list", "backup", "backup"]),
    ("Backing up all tables", "a b\n-c", "list", ["list"]),
    ("Backing up all tables", "", "none", ["list"]),
    ("Replacing a table with its backup", "", "none", ["restore", "scan", "rename_table", "rename_table"]),
    ("Replacing a table with its backup", "", "restore", ["restore"])])
def test_the_scripts_of_the_guide_report_each_failure(heading, tables, failing, calls):
    """The command is a stand-in that fails if it has a certain argument."""
    page = (REPOSITORY / "docs/backup.md").read_text()
    script = re.search(rf"^### {heading}\n.*?^```sh\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)[1]
    stand_in = """kudu-storage() {
        echo "$2" >&3
        for word; do [ "$word" != "$FAILING" ] || return 1; done
        [ "$2" != list ] || echo "$LISTED"
    }
    exec 3>&1
    """
    variables = {"LISTED": tables, "FAILING": failing, "MASTERS": "m", "BACKUPS": "/b", "TABLE": "t"}
    done = subprocess.run([shutil.which("bash"), "-c", stand_in + script], env=variables, stdin=subprocess.DEVNULL,
                          capture_output=True, text=True)
    assert (done.stdout.split(), done.returncode) == (calls, int(failing != "none"))
