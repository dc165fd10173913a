"""Copies between this package and real servers: the same rows and the same checksum, whoever is the source."""
import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.files.copies import copy_until, cutting
from support.real_kudu import oracle
from support.taking_turns import ours, people, running, theirs, write_some
from support.waiting import wait_until

from consensus.transport import Endpoint
from kudu_servers.tablet_copy import (
    CopyOptions,
    CopyReport,
    FolderCopier,
    TabletCopyService,
    copy_tablet,
    service,
)
from kudu_servers.tablet_copy.remote import Patience
from kudu_storage import Tablet
from kudu_storage.errors import CopyRefused
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.consensus_metadata import Peer, rewrite_config
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.files.layout import CONSENSUS_META
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.tablet.bootstrap.log_replay import replay_files

OPTIONS = {"segment_size": "64KiB", "rowset_size": 6000, "maintenance": "manual"}
Rows = dict[int, tuple[str | None, int, int | None]]


def place(root: Path) -> list[str]:
    return [f"--fs_wal_dir={root}", f"--fs_data_dirs={root}"]


@asynccontextmanager
async def serving(tablet: Tablet) -> AsyncIterator[Endpoint]:
    """An endpoint whose other servers may copy the tablet."""
    endpoint = Endpoint("a", "127.0.0.1:0")
    copies = TabletCopyService({tablet.tablet_id: tablet}.get, endpoint.uuid)
    endpoint.registry.add(copies.service())
    await endpoint.start()
    try:
        yield endpoint
    finally:
        await copies.close()
        await endpoint.stop()


async def beside(function: Callable[..., Any], *arguments: Any) -> Any:
    return await asyncio.get_running_loop().run_in_executor(None, function, *arguments)


def filled(root: Path, model: Rows) -> Tablet:
    """Flushed rowsets with deltas, and operations that are in the log only."""
    tablet = Tablet.create(root, people(), table_name="people", **OPTIONS)
    for seed in range(4):
        write_some(tablet, model, seed)
        if seed < 3:
            tablet.flush()
    tablet.compact()
    write_some(tablet, model, 9)
    return tablet


def make_sole_voter(roots: ServerRoots, tablet_id: str) -> None:
    peer = Peer(server_instance(roots).uuid, "VOTER", "127.0.0.1", 7050)
    rewrite_config(roots.metadata_root / CONSENSUS_META / tablet_id, [peer])


@pytest.mark.parametrize("superblock", ["in the answer", "as a file"])
def test_the_real_tool_copies_from_us_and_a_real_server_serves_it(
        superblock: str, kudu: oracle.KuduBinaries, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if superblock == "as a file":
        monkeypatch.setattr(service, "_SUPERBLOCK_BYTES", 1)
    model: Rows = {}
    root = tmp_path / "theirs" / "fs"
    root.parent.mkdir()
    kudu.run("fs", "format", *place(root), check=True)
    with filled(tmp_path / "ours", model) as tablet:
        async def run() -> None:
            async with serving(tablet) as endpoint:
                await beside(lambda: kudu.run("local_replica", "copy_from_remote", tablet.tablet_id, endpoint.address,
                                              *place(root), check=True))
        asyncio.run(run())
        checksum, tablet_id = tablet.checksum(), tablet.tablet_id
    uuid = server_instance(server_roots(root)).uuid
    kudu.run("local_replica", "cmeta", "rewrite_raft_config", tablet_id, f"{uuid}:127.0.0.1:7050", *place(root),
             check=True)
    with running(kudu, tmp_path / "theirs") as server:
        assert server.bootstrap(tablet_id).complete
        assert theirs(server.dump_rows(tablet_id)) == model
    with Tablet.open(root, **OPTIONS) as again:
        assert again.checksum() == checksum


@pytest.fixture
def flushed(one_server_cluster: oracle.MiniCluster) -> tuple[oracle.MiniCluster, str]:
    """A cluster with a tablet that has a flushed rowset, deltas in memory and newer rows."""
    cluster = one_server_cluster
    columns = [{"column_name": "key", "column_type": "INT64", "is_nullable": False},
               {"column_name": "int_val", "column_type": "INT32"},
               {"column_name": "string_val", "column_type": "STRING"}]
    cluster.create_table("t", columns, ["key"])
    load = ("--table_name=t", "--num_threads=1", "--flush_per_n_rows=50")
    cluster.loadgen(*load, "--num_rows_per_thread=3000")
    # Another schema has the rows in memory flushed.
    cluster.binaries.run("table", "add_column", cluster.master_address, "t", "more", "INT32", check=True)
    cluster.loadgen(*load, "--num_rows_per_thread=500", "--seq_start=100000", "--use_upsert=true")
    (tablet_id,) = cluster.tablet_ids("t")
    return cluster, tablet_id


def copy(tablet_id: str, address: str | None, roots: ServerRoots) -> CopyReport:
    assert address is not None
    return asyncio.run(copy_tablet(tablet_id, address, roots))


def test_what_we_copy_from_a_real_server_has_its_rows(flushed: tuple[oracle.MiniCluster, str], tmp_path: Path) -> None:
    cluster, tablet_id = flushed
    checksum = cluster.checksums()[tablet_id]
    roots = server_roots(tmp_path / "copy")
    format_file_system(roots)
    report = copy(tablet_id, cluster.tservers[0].address, roots)
    assert report.files > 5 and report.files_kept == 0 and report.sessions == 1
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        found = replay_files(roots.tablet(tablet_id), blocks=blocks).report
    assert (found.checksum, found.problems) == (checksum, [])
    checked = cluster.binaries.run("fs", "check", *place(tmp_path / "copy"), check=True).stdout
    assert "orphaned blocks: 0" in checked and "missing blocks: 0" in checked
    make_sole_voter(roots, tablet_id)
    with Tablet.open(tmp_path / "copy", maintenance="manual") as tablet:
        assert tablet.checksum() == checksum


def test_a_real_source_keeps_the_session_of_a_client_whose_connection_is_cut(
        flushed: tuple[oracle.MiniCluster, str], tmp_path: Path) -> None:
    cluster, tablet_id = flushed
    checksum = cluster.checksums()[tablet_id]
    roots = server_roots(tmp_path / "copy")
    format_file_system(roots)

    async def run() -> None:
        async with cutting(str(cluster.tservers[0].address), 30_000) as relay:
            options = CopyOptions(piece_bytes=8192, patience=Patience(pause_s=0.001))
            report = await copy_tablet(tablet_id, relay.address, roots, options=options)
            assert report.sessions == 1 and relay.cuts > 3
    asyncio.run(run())
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        found = replay_files(roots.tablet(tablet_id), blocks=blocks).report
    assert (found.checksum, found.problems) == (checksum, [])


def test_a_real_source_refuses_a_tablet_that_it_lacks(flushed: tuple[oracle.MiniCluster, str], tmp_path: Path) -> None:
    cluster, _ = flushed
    roots = server_roots(tmp_path / "copy")
    format_file_system(roots)
    with pytest.raises(CopyRefused, match="not found") as caught:
        copy("f" * 32, cluster.tservers[0].address, roots)
    assert caught.value.code == 3
    assert list((tmp_path / "copy" / "tablet-meta").iterdir()) == []


# -- StartTabletCopy ---------------------------------------------------------------------------------------------------
def test_a_real_server_copies_from_us_on_request(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    model: Rows = {}
    with filled(tmp_path / "ours", model) as tablet, running(kudu, tmp_path / "theirs") as server:
        their_address = str(server.server.address)

        def tool() -> list[str]:
            kudu.run("remote_replica", "copy", tablet.tablet_id, address[0], their_address, check=True)
            assert server.bootstrap(tablet.tablet_id).complete
            return server.dump_rows(tablet.tablet_id)

        async def run() -> list[str]:
            async with serving(tablet) as endpoint:
                address.append(endpoint.address)
                lines: list[str] = await beside(tool)
                return lines

        address: list[str] = []
        assert theirs(asyncio.run(run())) == model


def test_the_real_tool_makes_us_copy_from_a_real_server(flushed: tuple[oracle.MiniCluster, str],
                                                        tmp_path: Path) -> None:
    cluster, tablet_id = flushed
    source = str(cluster.tservers[0].address)
    checksum = cluster.checksums()[tablet_id]

    def lay_out(name: str) -> ServerRoots:
        roots = server_roots(tmp_path / name)
        format_file_system(roots)
        return roots

    async def run() -> Any:
        ended: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        copier = FolderCopier(lay_out, on_end=lambda _, outcome: ended.set_result(outcome))
        endpoint = Endpoint("a", "127.0.0.1:0", copier=copier)
        await endpoint.start()
        try:
            await beside(lambda: cluster.binaries.run("remote_replica", "copy", tablet_id, source, endpoint.address,
                                                      check=True))
            return await asyncio.wait_for(ended, 60)
        finally:
            await copier.close()
            await endpoint.stop()

    assert isinstance(asyncio.run(run()), CopyReport)
    make_sole_voter(server_roots(tmp_path / tablet_id), tablet_id)
    with Tablet.open(tmp_path / tablet_id, maintenance="manual") as tablet:
        assert tablet.checksum() == checksum


# -- a copy that was given up ------------------------------------------------------------------------------------------
def test_a_real_server_tombstones_a_copy_that_was_killed(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    """It starts, deletes what came, and leaves a tombstone; then the tablet can be copied again."""
    root = tmp_path / "theirs" / "fs"
    roots = server_roots(root)
    root.parent.mkdir()
    format_file_system(roots)
    model: Rows = {}
    with filled(tmp_path / "ours", model) as tablet:
        tablet_id = tablet.tablet_id

        async def run(last: int | None) -> None:
            async with serving(tablet) as endpoint:
                await copy_until(tablet_id, endpoint.address, roots, last)

        asyncio.run(run(5))
        assert len(list((root / "tablet-meta").iterdir())) == 2         # the superblock and the journal
        with running(kudu, tmp_path / "theirs") as server:
            wait_until(lambda: "TOMBSTONED" in server.list_replicas(), "the tombstone")
        assert [path.name for path in (root / "tablet-meta").iterdir()] == [tablet_id]
        checked = kudu.run("fs", "check", *place(root), check=True).stdout
        assert "orphaned blocks: 0" in checked and "missing blocks: 0" in checked
        asyncio.run(run(None))
    make_sole_voter(roots, tablet_id)
    with Tablet.open(root, maintenance="manual") as again:
        assert ours(again) == model
