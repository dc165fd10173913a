"""Kudu's servers and ours take over each other's encrypted directories, and copy tablets from each other."""
import errno
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.commands import succeeds
from support.files.encryption import MARKER, TABLET_ID, files_with_marker, filled_tablet, key_service, write_rows
from support.ports import reserve_address
from support.real_kudu.oracle import KuduBinaries, MiniCluster, OracleError, OurMaster, OurTabletServer, Server
from support.waiting import wait_until

from kudu_storage._native.testing import RecordingDisk
from kudu_storage.client import Client
from kudu_storage.errors import DiskError, KuduStorageError
from kudu_storage.fs.files.key_providers import DefaultProvider
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.replica.key_rotation import rotate_key
from kudu_storage.wal.tools.verify import verify

COLUMNS = [{"column_name": "key", "column_type": "INT64", "is_nullable": False},
           {"column_name": "value", "column_type": "STRING", "is_nullable": True, "comment": MARKER}]
FLUSHING = ["--flush_threshold_secs=1", "--flush_threshold_mb=0", "--maintenance_manager_polling_interval_ms=100"]


@pytest.fixture
def key_flags(provider: str) -> Iterator[list[str]]:
    with key_service() as url:
        yield ["--encrypt_data_at_rest", f"--encryption_key_provider={provider}",
               *([f"--ranger_kms_url={url}"] if provider == "ranger-kms" else [])]


def write(cluster: MiniCluster, keys: range) -> None:
    with Client(cluster.master_address) as client:
        table, session = client.table("t"), client.new_session(timeout_ms=60_000)
        for key in keys:
            session.apply(table.new_upsert((key, f"{MARKER}{keys}{key}")))
        session.flush()


def write_and_flush(cluster: MiniCluster, superblock: Path, first: int) -> None:
    flushed = read_superblock(superblock).last_durable_mrs_id
    write(cluster, range(first, first + 1000))
    wait_until(lambda: read_superblock(superblock).last_durable_mrs_id > flushed, "a flush")
    write(cluster, range(first + 900, first + 1100))


def of_other_engine(server: Server) -> Server:
    engine, kind = server.name.split("-")
    other = Server(server.binaries, f"kudu-{kind}", server.folder, server.flags) if engine == "our" else \
        {"master": OurMaster, "tserver": OurTabletServer}[kind](server.binaries, server.folder, server.flags)
    other.address = server.address
    return other


@pytest.mark.parametrize(("ours_first", "provider", "block_manager", "bits"), [
    (True, "ranger-kms", "log", 256), (False, "default", "log", 192), (False, "ranger-kms", "file", 128)])
def test_each_engine_serves_what_the_other_encrypted_and_we_rotated(
        ours_first: bool, block_manager: str, bits: int, key_flags: list[str], kudu: KuduBinaries,
        tmp_path: Path) -> None:
    flags = [*key_flags, f"--block_manager={block_manager}", f"--encryption_key_length={bits}",
             "--log_compression_codec=no_compression"]
    with MiniCluster(kudu, tmp_path, tservers=int(not ours_first), ours=int(ours_first), our_master=ours_first,
                     master_flags=flags, tserver_flags=[*flags, *FLUSHING]) as cluster:
        cluster.create_table("t", COLUMNS, ["key"])
        (tablet_id,) = cluster.tablet_ids("t")
        root = cluster.tservers[0].root
        for first in (0, 500):
            assert tablet_id in succeeds("local_replica", "list", str(root), *key_flags)     # It unlocks the root here.
            write_and_flush(cluster, root / "tablet-meta" / tablet_id, first)
            checksums = cluster.checksums()
            cluster.kill()
            assert (root / "tablet-meta" / tablet_id).read_bytes()[:8] == b"kuduenc" + bytes([bits // 64 - 2])
            for server in cluster.servers:
                assert not files_with_marker(server.root)
                succeeds("fs", "rotate_key", str(server.root), *key_flags)
            cluster.master, *cluster.tservers = map(of_other_engine, cluster.servers)
            cluster.start()
            cluster.wait_healthy()
            assert cluster.checksums() == checksums


def test_a_tablet_moves_between_encrypted_servers_of_both_engines(kudu: KuduBinaries, tmp_path: Path) -> None:
    flags = ["--encrypt_data_at_rest", "--encryption_key_provider=default", "--log_compression_codec=no_compression",
             *FLUSHING]
    with MiniCluster(kudu, tmp_path, tservers=1, ours=1, tserver_flags=flags) as cluster:
        cluster.create_table("t", COLUMNS, ["key"])
        (tablet_id,) = cluster.tablet_ids("t")
        target, source = sorted(cluster.tservers, key=lambda server: (server.root / "wals" / tablet_id).exists())
        for first in (0, 500):
            write_and_flush(cluster, source.root / "tablet-meta" / tablet_id, first)
            checksums = cluster.checksums()
            succeeds("tablet", "change_config", "move_replica", cluster.master_address, tablet_id, source.uuid,
                     target.uuid)
            cluster.wait_healthy()
            assert cluster.checksums() == checksums
            source, target = target, source
    assert not any(files_with_marker(server.root) for server in cluster.tservers)


def test_kudu_refuses_an_unfinished_rotation_and_replays_a_log_that_ran_out_of_space(kudu: KuduBinaries,
                                                                                     tmp_path: Path) -> None:
    server = Server(kudu, "kudu-tserver", tmp_path,
                    ["--encrypt_data_at_rest", f"--tserver_master_addrs={reserve_address()}"])
    succeeds("fs", "format", f"--fs_wal_dir={server.root}", "--encryption_key_provider=default")
    with filled_tablet(server.root, disk=(disk := RecordingDisk())) as tablet:
        tablet.log.flush()
        disk.fail("write", 1, errno.ENOSPC, partial=20)
        with pytest.raises(KuduStorageError, match="space"):
            write_rows(tablet, range(100, 120))
        write_rows(tablet, range(100, 120))
    assert [segment.footer for segment in verify(server.root / "wals" / TABLET_ID).segments][-2:] == [False, True]
    (disk := RecordingDisk()).fail("write", 3, errno.EIO)      # that of the first header
    with pytest.raises(DiskError):
        rotate_key(server_roots(server.root), None, DefaultProvider(), disk=disk)
    try:
        with pytest.raises(OracleError, match="ended with"):
            server.start()
        server.kill()
        succeeds("fs", "rotate_key", str(server.root))
        server.start()
        dump = "remote_replica", "dump", server.address, TABLET_ID
        wait_until(lambda: len(kudu.run(*dump).stdout.splitlines()) == 120, "Kudu to serve all rows")
    finally:
        server.kill()
