"""Root does not write into a service user's directories."""
import asyncio
import os
import pwd

import pytest
from support.commands import run_ours, succeeds
from support.files.encryption import KEY, key_file

from kudu_servers.master.server import Master
from kudu_servers.tserver.server import TabletServer
from kudu_storage import Log, Tablet, schema_of
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs import ownership
from kudu_storage.fs.roots import server_roots

TABLET, PEER = "a" * 32, f"{'b' * 32}:127.0.0.1:7050"
SERVICE_UID = 4242


@pytest.fixture
def as_root(monkeypatch):
    """Call it with a directory and the user's shell. The process is then root's, and the directory that user's."""
    def give(directory, shell="/usr/sbin/nologin"):
        if os.getuid() == 0:
            for path in (directory, *directory.rglob("*")):
                os.chown(path, SERVICE_UID, -1)
        else:
            monkeypatch.setattr(os, "geteuid", lambda: 0)
            monkeypatch.setattr(ownership, "_owner_of_new_files", lambda _: 0)
        monkeypatch.setattr(pwd, "getpwuid", lambda uid: pwd.struct_passwd(("kudu", "", uid, uid, "", "/", shell)))

    return give


def test_servers_and_commands_that_write_are_refused_and_those_that_read_are_not(tmp_path, as_root):
    own, other = tmp_path / "own", tmp_path / "other"
    for root in (own, other):
        succeeds("fs", "format", f"--fs_wal_dir={root}")
    as_root(own)
    before = set(own.rglob("*"))
    for command in ("fs check --repair", "fs update_dirs", "local_replica delete *",
                    f"local_replica cmeta set_term {TABLET} 5",
                    f"local_replica cmeta unsafe_recreate {TABLET} 5 0 {PEER}",
                    f"local_replica cmeta rewrite_raft_config {TABLET} {PEER}"):
        done = run_ours(*command.split(), f"--fs_wal_dir={own}")
        assert done.returncode and "runuser -u kudu --" in done.stderr, command
    assert "belongs to user kudu" in run_ours("local_replica", "copy_from_local", "*", f"--src_fs_wal_dir={other}",
                                              f"--dst_fs_wal_dir={own}").stderr
    for kind, flags in ((TabletServer, {"tserver_master_addrs": ""}), (Master, {})):
        with pytest.raises(InvalidArgument, match="belongs to user kudu"):
            asyncio.run(kind(fs_wal_dir=str(own), rpc_bind_addresses="127.0.0.1:0", webserver_enabled=False,
                             **flags).start())
    for command in ("fs check", "fs dump uuid", "local_replica list"):
        succeeds(*command.split(), f"--fs_wal_dir={own}")
    assert set(own.rglob("*")) == before


def test_the_key_of_another_users_log_is_not_rotated(tmp_path, as_root):
    Log.open(log := tmp_path / "log", create=True, key=KEY).close()
    as_root(log, shell="/bin/bash")
    done = run_ours("fs", "rotate_key", str(log), f"--encryption_key_file={key_file(tmp_path / 'key', KEY)}")
    assert done.returncode and "runuser -u kudu --" in done.stderr


@pytest.mark.parametrize("below", [".", "tserver/wal"])
def test_new_directories_are_refused_only_if_they_were_prepared_for_a_service_user(tmp_path, as_root, below):
    (state := tmp_path / "state").mkdir(0o755)
    as_root(state)
    assert "belongs to user kudu" in run_ours("fs", "format", f"--fs_wal_dir={state / below}").stderr
    assert not any(state.iterdir())
    as_root(state, shell="/bin/bash")
    ownership.check_owner(server_roots(state / below))


def test_a_file_system_that_gives_the_files_of_root_to_their_owner_is_accepted(tmp_path, as_root, monkeypatch):
    succeeds("fs", "format", f"--fs_wal_dir={tmp_path / 'own'}")
    as_root(tmp_path / "own")
    monkeypatch.setattr(ownership, "_owner_of_new_files", lambda directory: directory.stat().st_uid)
    assert run_ours("fs", "check", "--repair", f"--fs_wal_dir={tmp_path / 'own'}").returncode == 0


@pytest.mark.as_root
@pytest.mark.slow
@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
def test_what_root_adds_to_an_unshared_store_belongs_to_its_owner(tmp_path, as_root, key):
    schema = schema_of({"id": "int64 key"})
    Tablet.create(tmp_path / "t", schema, key=key).close()
    for name in ("log", "copy"):
        with Log.open(tmp_path / name, create=True, key=key) as log:
            log.append(b"a").wait()
    (tmp_path / "copy" / ".kudu-storage.lock").unlink()
    as_root(tmp_path)
    with Tablet.open(tmp_path / "t", key=key, archive=tmp_path / "archive", scrub=True) as first, \
            Tablet.create(tmp_path / "t", schema, table_name="second", key=key) as second:
        for table in (first, second):
            table.insert((1,))
            table.now()
            table.flush()
    for name in ("log", "copy"):
        with Log.open(tmp_path / name, key=key, scrub=True) as log:
            log.append(b"b").wait()
            log.consumer("reader")
    assert [path for path in tmp_path.rglob("*") if path.stat().st_uid != SERVICE_UID] == []
