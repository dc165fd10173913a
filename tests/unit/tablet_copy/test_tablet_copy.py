"""Copies of tablets from this package's source: whole, while the tablet lives on, and after whatever goes wrong."""
import asyncio
import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support.files.copies import OPTIONS, QUICK, SOURCE, Writer, copy_until, filled, new_target, rows_checksum, serving
from support.models.tablet_model import model_schema
from support.waiting import until

from consensus.transport.codes import CopyDenial
from consensus.transport.ports import CopyRequest
from kudu_servers.tablet_copy import CopyOptions, CopyReport, FolderCopier, SourceOptions, copy_tablet, service
from kudu_servers.tablet_copy.client import CopyProgress
from kudu_servers.tablet_copy.local import copy_local_tablet
from kudu_servers.tablet_copy.remote import Patience, RemoteSource
from kudu_storage import Log, Tablet
from kudu_storage.cli.local_replica.command import local_replica
from kudu_storage.cli.local_replica.copy import copy_from_remote
from kudu_storage.common.tablet_files import block, segment
from kudu_storage.errors import (
    ConnectionLost,
    CopyRefused,
    CopySessionLost,
    InvalidArgument,
    NotFound,
    ReplicaNewer,
    ReplicaPresent,
    ServerTooBusy,
    TabletClosed,
)
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.consensus_metadata import Peer, rewrite_config
from kudu_storage.fs.file_system import check_file_system, locked, server_instance
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock, write_superblock
from kudu_storage.rpc.services import Request
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles
from kudu_storage.tablet.replica.copy.held_files import StoppedReplica


def state_of(roots: ServerRoots, tablet_id: str) -> str:
    return read_superblock(roots.metadata_root / "tablet-meta" / tablet_id).tablet_data_state


def check_whole(roots: ServerRoots, tablet: Tablet, checksum: int) -> None:
    """The copy has these rows, all its blocks and no others, and can be opened."""
    assert rows_checksum(roots, tablet.tablet_id) == checksum
    report = check_file_system(roots)
    assert not report.missing and not report.orphaned
    assert [path.name for path in (roots.metadata_root / "tablet-meta").iterdir()] == [tablet.tablet_id]
    rewrite_config(roots.metadata_root / "consensus-meta" / tablet.tablet_id,
                   [Peer(server_instance(roots).uuid, "VOTER", "127.0.0.1", 7050)])
    with Tablet.open(roots.wal_root, **OPTIONS) as again:
        assert again.checksum() == checksum


def test_a_copy_has_the_rows_of_its_source(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                report = await copy_tablet(tablet.tablet_id, source.address, roots)
                assert report.files_kept == 0 and report.sessions == 1
                assert source.service.session_count == 0
        asyncio.run(run())
        assert not [anchor for anchor in tablet.stats()["anchors"] if anchor["kind"] == "copy"]
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_a_copy_of_a_stopped_replica_whose_superblock_is_too_large_for_a_message(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "_SUPERBLOCK_BYTES", 1)
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        checksum = tablet.checksum()

    async def run() -> None:
        async with serving(StoppedReplica(server_roots(tmp_path / "a"), tablet.tablet_id)) as source:
            await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
    asyncio.run(run())
    check_whole(roots, tablet, checksum)


def test_a_segment_that_a_killed_server_had_only_preallocated_is_not_copied(tmp_path: Path) -> None:
    roots, source = new_target(tmp_path / "b"), server_roots(tmp_path / "a")
    with filled(tmp_path / "a") as tablet:
        checksum = tablet.checksum()
    replica = StoppedReplica(source, tablet.tablet_id)
    last = replica.hold_files("a test").sequences[-1]
    (source.tablet(tablet.tablet_id).wal_dir / segment_name(last + 1)).write_bytes(bytes(4096))
    asyncio.run(copy_local_tablet(replica, "", roots))
    check_whole(roots, tablet, checksum)


def test_a_tablet_that_flushes_compacts_and_collects_meanwhile_is_copied_as_it_was(tmp_path: Path) -> None:
    """Of the moment when the session began: its blocks are gone from the tablet long before they are fetched."""
    roots = new_target(tmp_path / "b")
    writer = Writer()
    with filled(tmp_path / "a", writer) as tablet:
        checksum = tablet.checksum()
        before = {rowset["id"] for rowset in tablet.stats()["layout"]}

        def live_on(method: str, request: Request) -> bool:
            if method == "FetchData" and source.calls[method] in (1, 9):
                writer.write(tablet, 3)
                tablet.flush()
                tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
                tablet.log.gc()
            return False

        async def run() -> None:
            nonlocal source
            async with serving(tablet) as source:
                source.spoil = live_on
                await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
        source = None       # type: ignore[assignment]
        asyncio.run(run())
        assert not before & {rowset["id"] for rowset in tablet.stats()["layout"]}
    check_whole(roots, tablet, checksum)


@pytest.mark.real_time
def test_copies_of_a_tablet_that_never_stands_still_are_each_a_moment_of_its_history(tmp_path: Path) -> None:
    """Writes, flushes, compactions and collections go on in another thread: no copy has the log of one moment and the
    superblock of another."""
    writer, stop = Writer(3), threading.Event()
    with filled(tmp_path / "a", writer) as tablet:
        history = [writer.model.sorted()]

        def live() -> None:
            while not stop.is_set():
                writer.write(tablet, 1)
                history.append(writer.model.sorted())
                step = writer.rng.randrange(5)
                rowsets = [rowset["id"] for rowset in tablet.stats()["layout"]]
                if step == 0:
                    tablet.maintenance.flush_memory()
                elif step == 1:
                    tablet.maintenance.flush_deltas(writer.rng.choice(rowsets))
                elif step == 2 and len(rowsets) > 1:
                    tablet.maintenance.merge(rowsets)
                    tablet.log.gc()

        async def run() -> None:
            async with serving(tablet) as source:
                for number in range(5):
                    await copy_tablet(tablet.tablet_id, source.address, new_target(tmp_path / f"b{number}"))

        thread = threading.Thread(target=live)
        thread.start()
        try:
            asyncio.run(run())
        finally:
            stop.set()
            thread.join()
    moments = []
    for number in range(5):
        root = tmp_path / f"b{number}"
        rewrite_config(root / "consensus-meta" / tablet.tablet_id,
                       [Peer(server_instance(server_roots(root)).uuid, "VOTER", "127.0.0.1", 7050)])
        with Tablet.open(root, **OPTIONS) as copy:
            moments.append(history.index(copy.scanner().ordered().open().read_all_tuples()))
    assert moments == sorted(moments) and len(set(moments)) > 2


class Between:
    """A log before whose segments are listed something else happens, once."""

    def __init__(self, log: Log, happens: Callable[[], None]) -> None:
        self._log, self._happens = log, [happens]

    def segments(self) -> Any:
        if self._happens:
            self._happens.pop()()
        return self._log.segments()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)


def test_a_flush_between_reading_superblock_and_log_makes_both_be_read_again(tmp_path: Path) -> None:
    """Else changes of rows in the new rowset would be in the copied log, and the rowset in no copied superblock."""
    writer = Writer()
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a", writer) as tablet:
        def flush_and_write() -> None:
            tablet.maintenance.flush_memory()
            writer.write(tablet, 4)

        tablet._backend.holder._log = Between(tablet.log, flush_and_write)        # type: ignore[assignment]

        async def run() -> None:
            async with serving(tablet) as source:
                await copy_tablet(tablet.tablet_id, source.address, roots)
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


# -- what goes wrong on the way ----------------------------------------------------------------------------------------
@pytest.mark.slow
def test_a_connection_that_is_cut_at_every_piece_costs_no_piece_twice(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                plain = await copy_tablet(tablet.tablet_id, source.address, new_target(tmp_path / "c"), options=QUICK)
                pieces = source.calls.pop("FetchData")
                seen: set[bytes] = set()

                def cut(method: str, request: Request) -> bool:
                    message = bytes(request.message)
                    if method != "FetchData" or message in seen:
                        return False
                    seen.add(message)
                    request.peer.abort()        # type: ignore[attr-defined]  # a ServerConnection
                    return True

                source.spoil = cut
                one = CopyOptions(files_at_once=1, piece_bytes=QUICK.piece_bytes, patience=QUICK.patience)
                report = await copy_tablet(tablet.tablet_id, source.address, roots, options=one)
                assert report == plain and report.sessions == 1
                assert source.calls["FetchData"] == 2 * pieces
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_a_session_that_the_source_lost_is_restarted_and_keeps_complete_files(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                def forget(method: str, _: Request) -> bool:
                    if method == "FetchData" and source.calls[method] % 25 == 0:
                        source.service._sessions.clear()
                    return False

                source.spoil = forget
                report = await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
                assert report.sessions > 1 and report.files_kept > 0
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_a_new_session_fetches_a_segment_again_that_has_grown_since_the_lost_one(tmp_path: Path) -> None:
    roots, writer = new_target(tmp_path / "b"), Writer()
    with filled(tmp_path / "a", writer) as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                def write_and_forget(progress: CopyProgress) -> None:
                    if progress.files_done == progress.files_total - 1 and source.calls["BeginTabletCopySession"] == 1:
                        writer.write(tablet, 2)
                        source.service._sessions.clear()

                report = await copy_tablet(tablet.tablet_id, source.address, roots,
                                           options=CopyOptions(files_at_once=1), progress=write_and_forget)
                assert report.sessions == 2
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_an_interrupted_copy_resumes_from_its_complete_files(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    writer = Writer()
    with filled(tmp_path / "a", writer) as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                await copy_until(tablet.tablet_id, source.address, roots, 8)
                assert state_of(roots, tablet.tablet_id) == "TABLET_DATA_COPYING"
                writer.write(tablet, 2)         # the open segment grows, another rowset comes
                tablet.flush()
                report = await copy_until(tablet.tablet_id, source.address, roots, None)
                assert report is not None and report.files_kept >= 6
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_files_of_another_source_are_not_kept(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                await copy_until(tablet.tablet_id, source.address, roots, 8)
                source.service._uuid = b"e" * 32
                report = await copy_until(tablet.tablet_id, source.address, roots, None)
                assert report is not None and report.files_kept == 0
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_an_abandoned_copy_leaves_a_tombstone_and_no_block(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                options = CopyOptions(piece_bytes=4096, patience=QUICK.patience, keep=False)
                await copy_until(tablet.tablet_id, source.address, roots, 8, options)
                assert state_of(roots, tablet.tablet_id) == "TABLET_DATA_TOMBSTONED"
                assert not check_file_system(roots).orphaned
                await copy_until(tablet.tablet_id, source.address, roots, None)     # a tombstone may be replaced
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_a_source_that_always_loses_its_session_is_abandoned(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                def forget(method: str, _: Request) -> bool:
                    if method == "FetchData":
                        source.service._sessions.clear()
                    return False

                source.spoil = forget
                with pytest.raises(CopySessionLost, match="not found"):
                    await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
                assert source.calls["BeginTabletCopySession"] == QUICK.sessions_max
        asyncio.run(run())


def test_an_unreachable_source_is_reported(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with pytest.raises(ConnectionLost):
        asyncio.run(copy_tablet("a" * 32, "127.0.0.1:1", roots, options=CopyOptions(
            patience=Patience(pause_s=0.001, first_s=0.01))))


# -- what may be replaced ----------------------------------------------------------------------------------------------
def test_an_existing_replica_is_not_replaced(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
                with pytest.raises(ReplicaPresent, match="already has a replica"):
                    await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
                assert source.service.session_count == 0
        asyncio.run(run())
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def test_a_log_whose_metadata_lie_elsewhere_is_not_touched(tmp_path: Path) -> None:
    """Whoever names the wrong directories loses nothing."""
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        log = tmp_path / "b" / "wals" / tablet.tablet_id
        log.mkdir()
        (log / "wal-000000001").write_bytes(b"precious")

        async def run() -> None:
            async with serving(tablet) as source:
                with pytest.raises(ReplicaPresent, match="no tablet metadata"):
                    await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
        asyncio.run(run())
    assert (log / "wal-000000001").read_bytes() == b"precious"


# -- the source's own bounds -------------------------------------------------------------------------------------------
def test_source_sessions_are_limited_in_number_and_expire(tmp_path: Path) -> None:
    with filled(tmp_path / "a", rounds=1) as tablet:
        async def run() -> None:
            async with serving(tablet, options=SourceOptions(sessions_max=1, idle_s=600)) as source:
                remote = RemoteSource(source.address, Patience(first_s=0.01, all_s=0.01, pause_s=0.001))
                begun = await remote.begin("a" * 32, tablet.tablet_id)
                assert await remote.begin("a" * 32, tablet.tablet_id) == begun
                with pytest.raises(ServerTooBusy):
                    await remote.begin("b" * 32, tablet.tablet_id)
                (session,) = source.service._sessions.values()
                source.service._watch(session)
                assert source.service.session_count == 1
                session.used_at -= 600
                source.service._watch(session)
                assert source.service.session_count == 0
                with pytest.raises(CopySessionLost):
                    await remote.fetch(begun.session_id, segment(begun.sequences[0]), 0, 100)
                assert (await remote.begin("b" * 32, tablet.tablet_id)).session_id != begun.session_id
                await remote.close()
        asyncio.run(run())


def test_an_expired_session_releases_the_log(tmp_path: Path) -> None:
    with filled(tmp_path / "a", rounds=1) as tablet:
        async def run() -> None:
            async with serving(tablet, options=SourceOptions(idle_s=0.05)) as source:
                remote = RemoteSource(source.address, Patience())
                await remote.begin("a" * 32, tablet.tablet_id)
                await remote.close()
                await until(lambda: all(anchor["kind"] != "copy" for anchor in tablet.stats()["anchors"]))
        asyncio.run(run())


def test_the_log_is_released_segment_by_segment(tmp_path: Path) -> None:
    rng = random.Random(7)
    with Tablet.create(tmp_path / "a", model_schema(), **{**OPTIONS, "segment_size": "16KiB"}) as tablet:
        for b in range(200):
            session = tablet.new_session()
            session.apply(tablet.new_insert({"a": "a", "b": b, "v": rng.randbytes(500).hex()}))
            session.flush()
        held = tablet.hold_files("a copy")
        assert len(held.sequences) > 8
        tablet.flush()
        bytes_first = tablet.log.gc_plan().bytes
        kept = []
        for sequence in held.sequences:
            opened = held.open(segment(sequence))
            assert opened.read(0, 8) == b"kudulogf"
            held.note_read(segment(sequence))
            kept.append(sum(facts.bytes for facts in tablet.log.segments()))
            tablet.log.gc()
        assert bytes_first == 0 and kept[-1] < kept[0] / 2
        assert opened.read(0, 8) == b"kudulogf"
        held.release()
        assert not [anchor for anchor in tablet.stats()["anchors"] if anchor["kind"] == "copy"]


def test_a_tablet_that_is_not_there_is_refused_in_kudus_words(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")

    async def run() -> None:
        async with serving() as source:
            with pytest.raises(CopyRefused, match="Tablet not found") as caught:
                await copy_tablet("a" * 32, source.address, roots, options=QUICK)
            assert caught.value.code == 3
    asyncio.run(run())
    assert list((tmp_path / "b" / "tablet-meta").iterdir()) == []


# -- directories that others use, too ----------------------------------------------------------------------------------
@pytest.mark.slow
def test_a_copy_shares_directories_with_tablets_that_are_open(tmp_path: Path) -> None:
    roots = server_roots(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        with filled(tmp_path / "b") as other:
            async def run() -> None:
                async with serving(tablet) as source:
                    assert await copy_until(tablet.tablet_id, source.address, roots, 6) is None
                    with Tablet.create(tmp_path / "b", model_schema(), table_name="third", **OPTIONS):
                        report = await copy_until(tablet.tablet_id, source.address, roots, None)
                    assert report is not None and report.files_kept
            asyncio.run(run())
            other.flush()
            expected = other.checksum()
        checksum = tablet.checksum()
    with Tablet.open(tmp_path / "b", other.tablet_id, **OPTIONS) as again:
        assert again.checksum() == expected
    report = check_file_system(roots)
    assert not report.missing and not report.orphaned
    assert rows_checksum(roots, tablet.tablet_id) == checksum


def test_blocks_of_a_copy_that_was_cut_short_are_no_garbage(tmp_path: Path) -> None:
    """Another tablet is opened before the copy is taken up again."""
    roots = server_roots(tmp_path / "b")
    filled(tmp_path / "b").close()
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                assert await copy_until(tablet.tablet_id, source.address, roots, 9) is None
                there = check_file_system(roots).live_block_count
                Tablet.open(tmp_path / "b", table_name="table", **OPTIONS).close()
                assert check_file_system(roots).live_block_count == there
        asyncio.run(run())


def test_a_copy_takes_no_block_id_that_another_superblock_names(tmp_path: Path) -> None:
    """What recorded them may be gone. Their tablet would delete the copy's blocks as orphans of its own."""
    roots = server_roots(tmp_path / "b")
    with filled(tmp_path / "b") as other:
        pass
    path = roots.metadata_root / "tablet-meta" / other.tablet_id
    message = read_superblock(path).message
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        highest = max(blocks.live_blocks())
    for block_id in range(highest + 1, highest + 200):
        message.orphaned_blocks.add(id=block_id)
    write_superblock(path, message)
    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                await copy_tablet(tablet.tablet_id, source.address, roots, options=QUICK)
        asyncio.run(run())
        checksum = tablet.checksum()
    Tablet.open(tmp_path / "b", other.tablet_id, **OPTIONS).close()
    assert not check_file_system(roots).missing
    assert rows_checksum(roots, tablet.tablet_id) == checksum


def test_files_are_held_no_longer_than_their_tablet_is_open(tmp_path: Path) -> None:
    """Who opens it next gives the space of old blocks back: their bytes are other ones then."""
    with filled(tmp_path / "a") as tablet:
        held = tablet.hold_files("a reader")
        names = [block(reference.block_id) for reference in live_references(held.superblock)]
        assert all(held.open(name).length for name in names)
    for name in names:
        with pytest.raises(NotFound):
            held.open(name)
    with pytest.raises(TabletClosed):
        tablet.hold_files("another")


def test_a_copy_cancelled_while_opening_directories_releases_them(tmp_path: Path,
                                                                  monkeypatch: pytest.MonkeyPatch) -> None:
    roots = new_target(tmp_path / "b")
    begun, go_on = threading.Event(), threading.Event()
    plain = CopiedFiles.open

    def slow(*arguments: Any, **options: Any) -> CopiedFiles:
        begun.set()
        assert go_on.wait(60)
        return plain(*arguments, **options)

    async def run() -> None:
        monkeypatch.setattr(CopiedFiles, "open", slow)
        task = asyncio.ensure_future(copy_tablet("e" * 32, "127.0.0.1:1", roots, options=QUICK))
        assert await asyncio.to_thread(begun.wait, 60)
        task.cancel()
        go_on.set()
        await asyncio.wait([task])
        assert task.cancelled()

    asyncio.run(run())
    with locked(roots):
        pass


# -- copies that others ask for ----------------------------------------------------------------------------------------
def test_a_server_starts_a_requested_tablet_copy_or_reports_why_not(tmp_path: Path) -> None:
    ended: list[tuple[str, object]] = []

    def lay_out(name: str) -> ServerRoots:
        roots = server_roots(tmp_path / name)
        return roots if (tmp_path / name).exists() else new_target(tmp_path / name)

    with filled(tmp_path / "a") as tablet:
        async def run() -> None:
            async with serving(tablet) as source:
                copier = FolderCopier(lay_out, copies_max=1, options=QUICK,
                                      on_end=lambda tablet_id, outcome: ended.append((tablet_id, outcome)))
                request = CopyRequest(tablet.tablet_id, SOURCE, source.address, 1)
                with pytest.raises(InvalidArgument):
                    await copier.start_tablet_copy(request._replace(tablet_id="../elsewhere"))
                assert await copier.start_tablet_copy(request) is None
                assert await copier.start_tablet_copy(request) is CopyDenial.UNDER_WAY
                assert await copier.start_tablet_copy(request._replace(tablet_id="e" * 32)) is CopyDenial.TOO_MANY
                while not ended:
                    await asyncio.sleep(0)
                assert await copier.start_tablet_copy(request) is CopyDenial.PRESENT
                with locked(lay_out(tablet.tablet_id)):
                    assert await copier.start_tablet_copy(request) is CopyDenial.PRESENT
                bury(lay_out(tablet.tablet_id), tablet.tablet_id, term=5)
                assert await copier.start_tablet_copy(request) is CopyDenial.NEWER_TERM
                # The leader that asks has the term, its source has not: it was told a tale, or the source is behind.
                assert await copier.start_tablet_copy(request._replace(caller_term=5)) is None
                while len(ended) < 2:
                    await asyncio.sleep(0)
                await copier.close()
        asyncio.run(run())
    assert isinstance(ended[0][1], CopyReport) and isinstance(ended[1][1], ReplicaNewer)


def test_a_copy_does_not_end_with_the_call_that_asked_for_it(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")

    async def run(tablet: Tablet) -> None:
        ended: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        async with serving(tablet) as source:
            copier = FolderCopier(lambda _: roots, options=QUICK, on_end=lambda _, outcome: ended.set_result(outcome))
            request = CopyRequest(tablet.tablet_id, SOURCE, source.address, 1)
            call = asyncio.ensure_future(copier.start_tablet_copy(request))
            await asyncio.sleep(0)
            call.cancel()
            assert isinstance(await ended, CopyReport) and call.cancelled()

    with filled(tmp_path / "a") as tablet:
        asyncio.run(run(tablet))
        checksum = tablet.checksum()
    check_whole(roots, tablet, checksum)


def bury(roots: ServerRoots, tablet_id: str, term: int) -> None:
    """Make a tombstone of a replica whose last operation was of this term."""
    path = roots.metadata_root / "tablet-meta" / tablet_id
    message = read_superblock(path).message
    message.tablet_data_state = 3
    message.tombstone_last_logged_opid.term, message.tombstone_last_logged_opid.index = term, 9
    write_superblock(path, message)


# -- the commands ------------------------------------------------------------------------------------------------------
def test_the_commands_copy_a_tablet_and_make_it_a_replica_of_its_own(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    where = ["--fs_wal_dir", str(tmp_path / "b")]
    with filled(tmp_path / "a") as tablet:
        async def run() -> Result:
            async with serving(tablet) as source:
                return await asyncio.get_running_loop().run_in_executor(None, lambda: CliRunner().invoke(
                    copy_from_remote, [tablet.tablet_id, source.address, *where,
                                       "--tablet_copy_throttler_bytes_per_sec=1000000"]))
        result = asyncio.run(run())
        assert result.exit_code == 0 and result.stdout.startswith(f"{tablet.tablet_id}: "), result.exception
        checksum = tablet.checksum()
    uuid = server_instance(roots).uuid
    rewritten = CliRunner().invoke(local_replica, ["cmeta", "rewrite_raft_config", tablet.tablet_id,
                                                   f"{uuid}:127.0.0.1:7050", *where])
    assert rewritten.exit_code == 0 and Path(rewritten.stdout.split()[-1]).exists()
    with Tablet.open(tmp_path / "b", **OPTIONS) as again:
        assert again.checksum() == checksum
    for peer in ("nobody:h:1", f"{uuid}:h", f"{uuid}:h:65536", f"{uuid}:[::1:7050", f"{uuid}::7050"):
        assert CliRunner().invoke(local_replica, ["cmeta", "rewrite_raft_config", tablet.tablet_id, peer, *where]
                                  ).exit_code == 2, peer
    twice = CliRunner().invoke(local_replica, ["cmeta", "rewrite_raft_config", tablet.tablet_id,
                                               f"{uuid}:h:1", f"{uuid}:h:2", *where])
    assert isinstance(twice.exception, InvalidArgument)


def test_the_copy_commands_belong_to_local_replica() -> None:
    shown = CliRunner().invoke(local_replica, ["--help"]).stdout
    assert "copy_from_remote" in shown and "dump" in shown
    assert CliRunner().invoke(local_replica, ["copy_from_remote", "--help"]).exit_code == 0
    assert CliRunner().invoke(local_replica, ["fly"]).exit_code == 2
