"""`table backups check`, `verify` and `expire` notice each kind of harm, to plain and to encrypted backups."""
import shutil

import pytest
from support.commands import refusal, run_ours, succeeds
from support.files.backups import flip_bit
from support.files.encryption import KEY, key_file
from support.models.table_histories import write

from kudu_servers.local.tables import create_table
from kudu_storage._native.base import crc32c
from kudu_storage.backup import backup_table
from kudu_storage.client.backup.layout import MANIFEST, METADATA
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_backup_commands import new_table
from sim.cluster.scripted.test_changed_past import copy_directories
from sim.cluster.scripted.test_retention import skip_days

# The polynomial of CRC-32C. Added to a file at any offset, it leaves the checksum as it is.
POLYNOMIAL = (0x1_05EC_76F1).to_bytes(5, "little")
plain_and_encrypted = pytest.mark.parametrize("key", [None, pytest.param(KEY, marks=pytest.mark.slow)],
                                              ids=["plain", "encrypted"])


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def rewrite(path, change):
    path.write_bytes(change(path.read_bytes()))


def add_polynomial(data, offset):
    changed = data[:offset] + bytes(a ^ b for a, b in zip(data[offset:], POLYNOMIAL, strict=False)) + data[offset + 5:]
    assert crc32c(changed) == crc32c(data)
    return changed


def exchange(one, other):
    spare = one.rename(one.with_name("spare"))
    other.rename(one)
    spare.rename(other)


def parts(backup):
    return sorted(backup.glob("*.parquet"))


def emptied(backup):
    shutil.rmtree(backup)
    backup.mkdir()


# Each gets the directories of a full backup and of two incremental ones.
VISIBLE_HARMS = {
    "a part is lost": lambda chain: parts(chain[0])[0].unlink(),
    "every part is lost": lambda chain: [part.unlink() for backup in chain for part in parts(backup)],
    "a part is cut": lambda chain: rewrite(parts(chain[1])[0], lambda data: data[:-1]),
    "a part has grown": lambda chain: rewrite(parts(chain[2])[0], lambda data: data * 2),
    "a part is added": lambda chain: shutil.copy(parts(chain[0])[0], chain[2] / "part-9.parquet"),
    "a manifest is lost": lambda chain: (chain[2] / MANIFEST).unlink(),
    "a manifest is changed": lambda chain: flip_bit(chain[0] / MANIFEST, 200),
    "metadata is lost": lambda chain: (chain[2] / METADATA).unlink(),
    "metadata keeps its CRC": lambda chain: rewrite(chain[1] / METADATA, lambda data: add_polynomial(data, 100)),
    "the full backup is lost": lambda chain: shutil.rmtree(chain[0]),
    "a link of the chain is lost": lambda chain: shutil.rmtree(chain[1]),
    "the newest backup is empty": lambda chain: emptied(chain[2]),
    "two backups are exchanged": lambda chain: exchange(chain[1], chain[2])}
HARMS_TO_ROWS = {
    "a bit is flipped": lambda chain: flip_bit(parts(chain[0])[0], 90),
    "the same bit in each part": lambda chain: [flip_bit(part, 90) for backup in chain for part in parts(backup)],
    "every eighth byte": lambda chain: rewrite(parts(chain[2])[0], lambda data: bytes(
        byte ^ (offset % 8 == 0) for offset, byte in enumerate(data))),
    "two blocks are exchanged": lambda chain: rewrite(
        parts(chain[0])[0], lambda data: data[:64] + data[96:128] + data[64:96] + data[128:]),
    "a part is zeroed": lambda chain: rewrite(parts(chain[1])[0], lambda data: bytes(len(data))),
    # The name of the writer in Parquet's footer, whose change no decoder notices.
    "a part keeps its CRC": lambda chain: rewrite(parts(chain[0])[0], lambda data: add_polynomial(
        data, data.find(b"parquet-cpp") if b"parquet-cpp" in data else 100))}


def harmed_copies(client, tmp_path, key, harms):
    """Yield the name of each harm, and the arguments for a directory that has it. An older chain is there too."""
    table, original, root = new_table(client), tmp_path / "original", tmp_path / "root"
    options = [] if key is None else [f"--encryption_key_file={key_file(tmp_path / 'key', key)}"]
    backup_table(table, original, key=key)
    chain = []
    for number in range(3):
        write(table, "upsert", (number, "changed"))
        chain.append(backup_table(table, original, full=not number, key=key).path.relative_to(original))
    for name, harm in {None: len, **harms}.items():
        shutil.rmtree(root, ignore_errors=True)
        shutil.copytree(original, root)
        harm([root / path for path in chain])
        yield name, (str(root), *options)


@pytest.mark.slow
@plain_and_encrypted
def test_verify_and_expire_notice_each_harm(client, tmp_path, key):
    for harm, arguments in harmed_copies(client, tmp_path, key, VISIBLE_HARMS | HARMS_TO_ROWS):
        assert run_ours("table", "backups", "verify", *arguments).returncode == bool(harm), harm
        done = run_ours("table", "backups", "expire", *arguments, "--keep_full=1")
        assert (done.returncode, done.stdout.count(": deleted")) == ((1, 0) if harm else (0, 1)), harm


@pytest.mark.slow
@plain_and_encrypted
def test_check_and_list_notice_each_harm_that_needs_no_reading_of_rows(cluster, client, tmp_path, key):
    for harm, arguments in harmed_copies(client, tmp_path, key, VISIBLE_HARMS):
        done = run_ours("table", "backups", "check", cluster.master_addresses, *arguments)
        assert done.returncode == bool(harm), harm
        assert ("warning" in run_ours("table", "backups", "list", *arguments).stderr) == bool(harm), harm


@pytest.mark.slow
def test_check_fails_as_the_next_backup_would(cluster, client, tmp_path):
    table, root = new_table(client), tmp_path / "backups"
    check = ("table", "backups", "check", cluster.master_addresses, str(root))
    copy_directories(cluster, tmp_path / "physical")
    write(table, "upsert", (0, "lost"))
    backup_table(table, root)
    succeeds(*check)
    copy_directories(cluster, tmp_path / "physical", back=True)
    said = refusal(*check)
    assert "has lost writes" in said and "try: --full in `table backup`" in said
    backup_table(table, root, full=True)
    succeeds(*check, "--max_age=26h")
    skip_days(1.5)
    assert "has no backup within 1d2h" in refusal(*check, "--max_age=26h") and succeeds(*check).endswith(": ok\n")
    client.delete_table("t")
    create_table(client, "t", {"id": "int64 key"})
    assert "no backup of table 't'" in refusal(*check)
