"""The table of files is complete and true, and all who read a log agree on the verdict about its files."""
import asyncio
import itertools
import re
import runpy
import zlib
from pathlib import Path

import pytest
from support.commands import run_ours
from support.files.way_out import CONFIGURATIONS, Store, kind_of_file
from support.waiting import wait_until
from tidy.sources import ROOT, SOURCES, name_of

from consensus import MemoryNetwork, RaftReplica, StateMachine
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import Log, archive, repair
from kudu_storage.errors import MissingSegment, NewerVersion
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import FORMAT_VERSION, KINDS, Carried, Encoding, Loss, Place, kind_of
from kudu_storage.fs.files.verdict import FileState, State, judge
from kudu_storage.wal.number_file import NumberFile


def kinds_in(directory: Path, find=kind_of_file) -> set:
    found = {path: find(path, directory) for path in directory.rglob("*") if not path.is_dir()}
    assert found and not [path for path, kind in found.items() if kind is None], "These files are not declared."
    return set(found.values())


@pytest.mark.parametrize(("shape", "configuration"), [*itertools.product(["log", "tablet"], CONFIGURATIONS)])
def test_a_store_and_its_copies_have_only_the_files_that_are_declared_for_them(tmp_path, shape, configuration):
    store = Store(tmp_path, shape, configuration)
    with store.open(scrub=True, **{"auto_gc": True} if store.is_log else {"maintenance": "background"}) as opened:
        (opened if store.is_log else opened.log).anchor(10_000, "test")
        wait_until(lambda: opened.stats()["scrub"]["last_pass"])
        kinds_in(store.path)
    own = kinds_in(store.path)
    repository, restored, repaired = store.archive, tmp_path / "restored", tmp_path / "repaired"
    for command in (["archive", "backup", store.path, repository, "--name", "n"], ["backup", store.path, store.backup],
                    ["archive", "restore", repository, "n", restored],
                    ["wal", "repair", store.log_directory, "--out", repaired]):
        done = store.run(*command)
        assert done.returncode == 0, done
    kinds_in(repository, lambda path, root: kind_of(Place.ARCHIVE, str(path.relative_to(root))))

    # A copy makes its own locks, indexes and records. The generation is copied only if it shows a fault.
    made = {kinds.LOCK, kinds.INDEX, kinds.BACKUP, kinds.STANDING, kinds.TRUNCATIONS, kinds.GENERATION, kinds.LOG_KEY}
    for copy, carried in (store.backup, Carried.BACKUP), (restored, Carried.RESTORE), (repaired, Carried.REPAIR):
        expected = {kind for kind in own if carried in kind.carried and (copy != repaired or Place.LOG in kind.place)}
        assert kinds_in(copy) - made == expected - made, carried


def test_a_raft_replica_has_only_declared_files(tmp_path):
    class Empty(StateMachine):
        def apply(self, operation):
            return b""

        def snapshot(self):
            return b""

        def restore(self, data):
            pass

    async def run():
        transport = MemoryNetwork().transport("a")
        async with RaftReplica(tmp_path, me="a", peers={"a": "a:1"}, sm=Empty(), transport=transport) as replica:
            await replica.wait_for_leader()
            await replica.propose(b"operation")
            await replica.snapshot()

    asyncio.run(run())
    assert kinds.SNAPSHOT in kinds_in(tmp_path)


@pytest.mark.real_time
def test_servers_have_only_declared_files(tmp_path):
    with LocalCluster(1, folder=tmp_path) as cluster:
        create_table(cluster.connect(), "t", {"id": "int64 key"}, replicas=1).insert({"id": 1})
    roots = [path.parent for path in tmp_path.rglob("wals")]
    assert len(roots) == 2 and all(kinds.SEGMENT in kinds_in(root) for root in roots)


def test_no_module_names_a_file_of_ours_that_the_table_lacks():
    elsewhere = ("kudu_storage/client/backup/", "kudu_storage/fs/files/scratch.py")     # tables' backups, and TMPDIR
    names = {(name_of(path), name) for path in SOURCES if not name_of(path).startswith(elsewhere)
             for name in re.findall(r'["/](\.?kudu-storage\.[a-z][a-z.-]*[a-z])"', path.read_text())}
    assert not [(path, name) for path, name in names if not any(name in kind.name for kind in KINDS)]


def test_no_kind_joins_the_encodings_that_are_kept_for_release_0_6():
    kept = Encoding.MANIFEST, Encoding.CHECKED_LINES, Encoding.JSON, Encoding.TEXT
    assert sum(kind.encoding in kept for kind in KINDS) == 10


def test_the_manual_has_the_current_table():
    tool = runpy.run_path(str(ROOT / "docs/tools/file_table.py"))
    assert tool["PAGE"].read_text() == tool["files_page"](), "Run python docs/tools/file_table.py."


@pytest.mark.parametrize("manifest", [State.INTACT, State.STALE, State.MISSING, State.CORRUPT])
def test_the_list_of_hidden_files_counts_only_without_a_current_manifest(manifest):
    left_behind = FileState(kinds.CONSUMER, "c", State.MISSING, kinds.FORMAT)
    segments = FileState(kinds.SEGMENT, "s", State.INTACT)
    verdict = judge([segments, FileState(kinds.MANIFEST, "m", manifest), left_behind])
    assert (left_behind in verdict.faults) == (manifest is not State.INTACT) and not verdict.is_emptied


@pytest.mark.parametrize("kind", [kind for kind in KINDS if Place.LOG in kind.place and kind.loss > Loss.NOTHING
                                  and kind.encoding in (Encoding.SLOTS, Encoding.RECORD, Encoding.MANIFEST)],
                         ids=lambda kind: kind.name)
def test_the_scrub_reports_and_the_tools_warn_of_each_overwritten_small_file(tmp_path, kind):
    with Log.open(tmp_path, create=True) as log:
        log.append(b"entry").wait()
    (path := Path(kind.path(tmp_path, "name"))).write_bytes(b"garbage" * 600)
    scrub, verify = run_ours("scrub", str(tmp_path)), run_ours("wal", "verify", str(tmp_path))
    assert (scrub.returncode, verify.returncode) == (1, 0) and str(path) in scrub.stdout and str(path) in verify.stderr
    assert repair(tmp_path).losses == () and run_ours("scrub", str(tmp_path)).returncode == 0


def test_a_running_scrub_reports_an_overwritten_position(tmp_path):
    with Log.open(tmp_path, create=True, scrub=0.05) as log:
        log.consumer("reader").close()
        Path(kinds.CONSUMER.path(tmp_path, "reader")).write_bytes(b"garbage" * 600)
        wait_until(lambda: any("consumer.reader" in problem for problem in log.stats()["scrub"]["problems"]))


@pytest.mark.parametrize(("shape", "configuration"), [*itertools.product(["log", "tablet"], ["plain", "shared"])])
def test_a_later_format_is_refused_by_name(tmp_path, shape, configuration):
    store = Store(tmp_path, shape, configuration)
    NumberFile(kinds.FORMAT.path(store.log_directory)).write(FORMAT_VERSION + 1, Disk())
    before = {path: path.read_bytes() for path in store.path.rglob("wal-*")}
    for options in {}, {"read_only": True, "shared": False, "create": False if store.is_log else None}:
        with pytest.raises(NewerVersion, match=f"format version {FORMAT_VERSION + 1}"):
            store.open(**options)
    for command in (["repair", store.path, "--accept-loss"], ["scrub", store.path], ["replay", store.path],
                    ["wal", "verify", store.log_directory], ["backup", store.path, tmp_path / "new"]):
        done = store.run(*command)
        assert done.returncode == 1 and "format version" in done.stderr + done.stdout, done
    assert before == {path: path.read_bytes() for path in store.path.rglob("wal-*")}


def test_slots_of_a_later_version_are_refused_and_those_without_one_are_read(tmp_path):
    (path := tmp_path / "number").write_bytes(slot := (fields := (1).to_bytes(8, "little") + (7).to_bytes(8, "little"))
                                              + zlib.crc32(fields).to_bytes(4, "little"))
    assert NumberFile(str(path)).number == 7
    path.write_bytes(slot + b"\2\0\0\0" + zlib.crc32(fields + b"\2\0\0\0").to_bytes(4, "little"))
    with pytest.raises(NewerVersion):
        NumberFile(str(path))


def test_only_a_log_without_any_visible_file_counts_as_deleted(tmp_path):
    store = Store(tmp_path)
    for path in store.files(kinds.SEGMENT):
        path.unlink()
    with pytest.raises(MissingSegment):
        store.open()
    for path in store.path.glob("[!.]*"):
        path.unlink()
    with pytest.raises(MissingSegment, match="create=True"):
        store.open(create=False)
    with store.open() as log:
        assert log.consumers() == {} and log.append(b"first").wait().last.index == 1


def test_a_moved_log_keeps_what_its_archive_lacks(tmp_path):
    store = Store(tmp_path, configuration="archived")
    (moved := tmp_path / "moved").mkdir()
    for path in store.path.glob("[!.]*"):
        path.rename(moved / path.name)
    with Log.open(moved, read_only=True) as view:
        assert list(view.consumers()) == ["delivery"]
    with store.open(moved, archive=None) as log:
        log.drop_consumer("delivery")
        log.append(b"not archived").wait()
        assert log.gc().segments == 0
    assert archive.backup(moved, tmp_path / "repository")
