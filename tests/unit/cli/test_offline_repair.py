"""`local_replica delete`, `copy_from_local` and `cmeta`, and the dry run of `fs update_dirs`, on a stopped server."""
import shutil
import time
from typing import NamedTuple

import pytest
from support.commands import refusal, run_ours, succeeds
from support.files.copies import filled, rows_checksum

from kudu_storage import Tablet
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.file_system import check_file_system, format_file_system
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.replica.copy import copied_files

PEER = "a" * 32


class Stopped(NamedTuple):
    roots: ServerRoots
    tablet: str
    checksum: int
    last: tuple[int, int]

    @property
    def flag(self):
        return f"--fs_wal_dir={self.roots.wal_root}"

    @property
    def cmeta(self):
        return self.roots.wal_root / "consensus-meta" / self.tablet


@pytest.fixture
def server(tmp_path):
    with filled(tmp_path / "a", rounds=2) as tablet:
        return Stopped(server_roots(tmp_path / "a"), tablet.tablet_id, tablet.checksum(), tablet.log.last)


@pytest.fixture
def empty(tmp_path):
    roots = server_roots(tmp_path / "b")
    format_file_system(roots)
    return roots


def contents(roots):
    """Opening a block store for writing gives back the space that its containers have preallocated."""
    return {path: path.read_bytes().rstrip(b"\0") for path in roots.wal_root.rglob("*") if path.is_file()}


def copy(server, to, tablets=None):
    return ("local_replica", "copy_from_local", tablets or server.tablet, f"--src_fs_wal_dir={server.roots.wal_root}",
            f"--dst_fs_wal_dir={to.wal_root}")


@pytest.mark.slow
def test_a_tombstone_keeps_the_vote_and_the_last_op_id_until_it_is_cleaned(server):
    vote = server.cmeta.read_bytes()
    for _ in range(2):
        done = run_ours("local_replica", "delete", server.tablet[:5] + "*", server.flag)
        assert (done.returncode, done.stdout) == (0, "") and done.stderr.endswith("deleted 1 tablet replicas.\n")
        files = server.roots.tablet(server.tablet)
        superblock = read_superblock(files.superblock_path)
        last = superblock.message.tombstone_last_logged_opid
        assert superblock.tablet_data_state == "TABLET_DATA_TOMBSTONED" and (last.term, last.index) == server.last
        assert files.log_dir is None and server.cmeta.read_bytes() == vote
        assert not check_file_system(server.roots).orphaned
    succeeds("local_replica", "delete", server.tablet, server.flag, "--clean_unsafe")
    assert server.roots.tablets() == []
    assert "Not found: " in refusal("local_replica", "delete", server.tablet, server.flag)
    succeeds("local_replica", "delete", server.tablet, server.flag, "--ignore_nonexistent")


@pytest.mark.slow
def test_refusals_and_dry_runs_change_no_file(server, empty):
    before, tablet, flag = contents(server.roots), server.tablet, server.flag
    delete, recreate = ("local_replica", "delete", flag), ("local_replica", "cmeta", "unsafe_recreate", flag)
    set_term, peer = ("local_replica", "cmeta", "set_term", flag), f"{PEER}:host:7050"
    for arguments, reason in (
            ((*delete, f"{tablet},{PEER}"), "does not exist"), ((*delete, ","), "no tablet identifiers"),
            ((*delete, tablet, "--tables=other"), "does not exist"),
            ((*delete, tablet, f"--fs_metadata_dir={empty.wal_root}"), "uuid"),
            ((*set_term, tablet, "1"), "must be higher than current term"), ((*set_term, PEER, "9"), "no tablet"),
            ((*set_term, tablet, "x"), "TERM"), ((*recreate, tablet, "9", "1", peer), "Already present: "),
            ((*recreate, tablet, "0", "1", peer, "--force"), "lower than that of the replica's last logged"),
            ((*recreate, tablet, "9", "1", peer, f"{PEER}:other:1", "--force"), "listed twice"),
            ((*recreate, tablet, "9", "1", peer, f"{'b' * 32}:host:7050", "--force"), "Duplicate RPC address"),
            ((*recreate, tablet, "9", "1", "host:7050"), "UUID:HOST:PORT"),
            ((*recreate, "../instance", "9", "1", peer), "no tablet"),
            (copy(server, server.roots), "share a directory"), (copy(server, empty, f"{tablet},{PEER}"), PEER)):
        assert reason in refusal(*arguments), arguments
    assert "all rows of the tablet are lost" in succeeds(*delete, "*", "--dry_run")
    assert "dry run" in succeeds(*set_term, tablet, "9", "--dry_run")
    assert "forgets its vote" in succeeds(*recreate, tablet, "9", "1", peer, "--force", "--dry-run")
    assert contents(server.roots) == before and empty.tablets() == []


def test_a_corrupt_superblock_is_deleted_only_with_clean_unsafe(server):
    server.roots.tablet(server.tablet).superblock_path.write_bytes(b"not a superblock")
    assert "try: --clean_unsafe" in refusal("local_replica", "delete", server.tablet, server.flag)
    succeeds("local_replica", "delete", server.tablet, server.flag, "--clean_unsafe")
    assert server.roots.tablets() == []


def test_new_consensus_metadata_has_no_vote_and_the_old_file_is_kept(server, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: 1_700_000_000 * 10**9)     # Both copies are made at the same time.
    succeeds("local_replica", "cmeta", "set_term", server.tablet, "7", server.flag)
    found = read_consensus_metadata(server.cmeta)
    assert (found.current_term, found.voted_for, len(found.peers)) == (7, None, 1)
    server.cmeta.write_bytes(b"corrupt")
    succeeds("local_replica", "cmeta", "unsafe_recreate", server.tablet, "8", "3", f"{PEER}:host:7050", server.flag,
             "--force")
    found = read_consensus_metadata(server.cmeta)
    assert (found.current_term, found.opid_index, [peer.uuid for peer in found.voters]) == (8, 3, [PEER])
    first, second = sorted(server.cmeta.parent.glob("*.pre_rewrite.*"))
    assert read_consensus_metadata(first).voted_for and second.read_bytes() == b"corrupt"


@pytest.mark.slow
def test_an_interrupted_local_copy_resumes_and_never_replaces_a_different_replica(server, empty, monkeypatch):
    before = contents(server.roots)
    with monkeypatch.context() as patch:
        def interrupt(*_):
            raise OSError("interrupted")

        patch.setattr(copied_files.CopiedFiles, "finish", interrupt)
        refusal(*copy(server, empty))
    assert "kept from an earlier attempt" in succeeds(*copy(server, empty, "*"))
    assert succeeds(*copy(server, empty)) == f"{server.tablet}: already copied\n"
    assert rows_checksum(empty, server.tablet) == server.checksum and contents(server.roots) == before
    with Tablet.open(server.roots.wal_root) as tablet:
        alterer = tablet.new_table_alterer()
        alterer.add_column("later", "string")
        alterer.alter()
    assert "already has a replica" in refusal(*copy(server, empty))


def test_update_dirs_names_the_tablets_on_a_lost_directory(server, tmp_path):
    wal, first, second, third = (tmp_path / name for name in ("wal", "first", "second", "third"))
    model = Tablet.open(server.roots.wal_root, read_only=True)
    with model, Tablet.create(wal, model.schema, fs_data_dirs=[first, second]) as tablet:
        tablet_id = tablet.tablet_id
    shutil.rmtree(second)
    update = ("fs", "update_dirs", f"--fs_wal_dir={wal}", f"--fs_data_dirs={first},{third}")
    assert run_ours(*update, "--dry_run").returncode == 2
    said = succeeds(*update, "--force", "--dry_run")
    assert f"Adding {third}." in said and f"Tablet {tablet_id} uses a directory that is lost" in said
    assert not third.exists()
    done = run_ours(*update, "--force")
    assert done.stdout == f"added {third}\n" and tablet_id in done.stderr
