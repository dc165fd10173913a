"""The offline tools on encrypted directories, the servers' flags, and the KMS."""
import os
import shutil
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.files.encryption import (
    KEY,
    MARKER,
    OTHER_KEY,
    TABLET_ID,
    contents,
    files_with_marker,
    filled_tablet,
    forget_keys,
    key_file,
    key_service,
)
from support.servers.secured import SERVICE, running_realm

from kudu_servers.local import LocalCluster
from kudu_servers.security.kms import KmsProvider
from kudu_storage import Log, Tablet
from kudu_storage.errors import MissingKey, ServerFailed
from kudu_storage.rpc.negotiation import Keytab

pytestmark = pytest.mark.slow
DEFAULT = "--encryption_key_provider=default"
WAL = f"root/wals/{TABLET_ID}"
RIGHT, WRONG = "--encryption_key_file=right", "--encryption_key_file=wrong"


@pytest.fixture(autouse=True)
def checksum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> int:
    """Of the encrypted tablet in `root`, in the working directory."""
    monkeypatch.chdir(tmp_path)
    key_file(Path("right"), KEY)
    key_file(Path("wrong"), OTHER_KEY)
    with filled_tablet(Path("root"), key=KEY) as tablet:
        return tablet.checksum()


def works(command: str) -> str:
    forget_keys()
    return succeeds(*command.split())


def fails(command: str) -> str:
    forget_keys()
    before, done = contents(Path()), run_ours(*command.split())
    assert done.returncode != 0 and contents(Path()) == before
    return done.stderr


@pytest.mark.parametrize(("command", "expected"), [
    ("fs check root", "missing blocks: 0"), ("fs check --repair --force root", "missing blocks: 0"),
    ("fs list root", TABLET_ID), ("fs dump cfile 1 root", "Footer"), ("fs dump block 1 root", "kuducfl2"),
    ("fs update_dirs root --fs_data_dirs=root,more", "added"), ("fs rotate_key root", "replaced"),
    (f"pbc dump root/tablet-meta/{TABLET_ID}", MARKER), (f"wal dump {WAL}/wal-000000002", MARKER),
    (f"wal verify {WAL}", "closed"), (f"wal stat {WAL}", "WRITE_OP"), (f"wal grep {WAL}", "WRITE_OP"),
    (f"wal export {WAL}", MARKER), (f"wal tail --from-start --no-follow {WAL}", "WRITE_OP"),
    ("replay root --format csv", MARKER), (f"local_replica export {TABLET_ID} root", MARKER),
    (f"local_replica dump rowset {TABLET_ID} root", MARKER), (f"local_replica info {TABLET_ID} root", TABLET_ID),
    ("local_replica compare root copy", TABLET_ID), ('sql root FROM"t"', MARKER)])
def test_a_tool_reads_with_the_key_and_names_a_wrong_or_missing_one(command: str, expected: str) -> None:
    if "copy" in command:
        shutil.copytree("root", "copy")
    assert fails(command).startswith("MissingKey") and fails(f"{command} {WRONG}").startswith("WrongKey")
    assert expected in works(f"{command} {RIGHT}")


def test_what_tools_write_is_encrypted_too(checksum: int) -> None:
    works(f"local_replica cmeta set_term {TABLET_ID} 9 --fs_wal_dir=root {RIGHT}")
    works(f"wal repair {WAL} --out repaired {RIGHT}")
    works(f"replay root --rebuild rebuilt {RIGHT}")
    works(f"replay root --rebuild renamed --new-identity {RIGHT}")
    works(f"fs format --fs_wal_dir=copied {RIGHT}")
    copy = f"local_replica copy_from_local * --src_fs_wal_dir=root {RIGHT}"
    works(f"{copy} --dst_fs_wal_dir=copied")
    for name in ("root", "rebuilt", "renamed", "copied"):
        with Tablet.open(name, key=KEY, read_only=True) as tablet:
            assert tablet.checksum() == checksum
    with Log.open("repaired", key=KEY) as log:
        assert log.last.index > 3
    works("fs format --fs_wal_dir=plain")
    assert "without it" in fails(f"{copy} --dst_fs_wal_dir=plain")
    fails(f"replay root --rebuild plain --new-identity {RIGHT}")
    assert not files_with_marker(Path())


def test_segments_outside_their_directory_need_its_instance_file() -> None:
    shutil.copytree(WAL, "moved")
    assert "--instance_file" in fails(f"wal verify moved {RIGHT}")
    assert MARKER in works(f"wal export moved --instance_file=root/instance {RIGHT}")


def test_a_rotation_that_would_make_files_unreadable_is_refused() -> None:
    with Tablet.open("root", key=KEY, maintenance="manual"):
        assert "DirectoryLocked" in run_ours("fs", "rotate_key", "root", RIGHT).stderr
    os.link(f"{WAL}/wal-000000001", "link")
    assert "hard link" in fails(f"fs rotate_key root {RIGHT}")
    os.unlink("link")
    works(f"fs update_dirs root --fs_data_dirs=root,more {RIGHT}")
    assert "only 1 of" in fails(f"fs rotate_key root {RIGHT}")
    assert "must not be empty" in fails(f"fs rotate_key root {RIGHT} --new_encryption_key_file=")


def test_a_kms_with_another_cluster_key_is_recognized() -> None:
    kms = "--encryption_key_provider=ranger-kms --ranger_kms_url="
    with key_service() as url, key_service(OTHER_KEY) as other:
        works(f"fs rotate_key root {RIGHT} {kms.replace('--', '--new_')}{url}")
        assert TABLET_ID in works(f"fs list root {kms}{other}/missing,{url}")
        assert "WrongKey" in fails(f"fs list root {kms}{other}")
        assert "HTTP status 404" in fails(f"fs list root {kms}{url}/missing")
        assert "ranger-kms" in fails("fs list root")


def test_a_kms_gets_the_ticket_of_the_user_or_of_the_keytab(tmp_path: Path) -> None:
    with running_realm(tmp_path / "realm") as realm:
        import gssapi

        keys = gssapi.Credentials(usage="accept",
                                  store={"keytab": str(realm.keytab("HTTP/127.0.0.1")), "rcache": "none:"})
        callers = []

        def check_ticket(ticket: bytes) -> None:
            context = gssapi.SecurityContext(creds=keys, usage="accept")
            context.step(ticket)
            callers.append(str(context.initiator_name).partition("@")[0])

        with key_service(check_ticket=check_ticket) as url:
            with pytest.raises(MissingKey, match="Kerberos ticket"):
                KmsProvider([url], "kudu_cluster_key").generate()
            wrapped = KmsProvider([url], "kudu_cluster_key", Keytab(str(realm.servers), SERVICE)).generate()
            realm.log_in()
            assert len(KmsProvider([url], "kudu_cluster_key").unwrap(wrapped)) == 32
        assert callers == [SERVICE, "alice"]


def test_a_command_formats_with_the_default_provider_only_if_it_is_named() -> None:
    refused = run_ours("fs", "format", "--fs_wal_dir=server", "--encrypt_data_at_rest")
    assert refused.returncode == 2 and DEFAULT in refused.stderr
    assert run_ours("fs", "format", "--fs_wal_dir=server", "--encrypt_data_at_rest", DEFAULT).returncode == 0
    for command in "check", "rotate_key":
        assert run_ours("fs", command, "server", "--encrypt_data_at_rest").returncode == 0


def test_a_server_starts_only_with_the_flags_that_fit_its_directories(tmp_path: Path) -> None:
    on, right = "--encrypt_data_at_rest", f"--encryption_key_file={tmp_path}/right"
    for name, flags in (("plain", []), ("keyed", [on, right]), ("default", [on, DEFAULT]), ("default", [on]),
                        ("keyed", [on, f"--encryption_key_cmd=cat {tmp_path}/right"])):
        with LocalCluster(1, folder=name, flags=flags) as cluster:
            assert ("protects nothing" in cluster.masters[0].log()) == (name == "default")
    for name, flags, message in (
            ("plain", [on, right], "created without it"), ("default", [], "are encrypted"),
            ("keyed", [on], "no key was given"), ("keyed", [on, right[:-5] + "wrong"], "another key"),
            ("new", [right], "requires --encrypt_data_at_rest"), ("new", [on, "--encryption_key_file="], "empty"),
            ("new", [on], f"would protect nothing.*{DEFAULT}")):
        with pytest.raises(ServerFailed, match=message):
            LocalCluster(1, folder=name, flags=flags).start()
