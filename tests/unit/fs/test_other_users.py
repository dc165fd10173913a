"""Under the usual umask, other users can read no rows in anything new, and the group can."""
import asyncio
import os
import stat
from pathlib import Path

import pytest
from support.commands import succeeds
from support.replicas.replica_process import free_addresses

from consensus import RaftReplica, StateMachine
from kudu_storage import Log, Tablet, archive, rebuild, schema_of
from kudu_storage.directories import Directories

SECRET = "s3cr3t"
SCHEMA = schema_of({"id": "int64 key", "text": "string"})
PLAIN = {"compression": "none"}


@pytest.fixture(autouse=True)
def usual_umask(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = os.umask(0o022)
    yield
    os.umask(before)


def readers_of(top: str) -> set[str]:
    """Return who besides the owner can read a file with the secret, at or below a path in the working directory."""
    files = [file for file in (Path(top), *Path(top).rglob("*"))
             if file.is_file() and SECRET.encode() in file.read_bytes()]
    assert files
    return {who for who, read, search in [("group", stat.S_IRGRP, stat.S_IXGRP), ("others", stat.S_IROTH, stat.S_IXOTH)]
            for file in files
            if file.stat().st_mode & read and all(one.stat().st_mode & search for one in file.parents[:-1])}


def write_log(path: str, **options) -> None:
    with Log.open(path, create=True, **PLAIN, **options) as log:
        log.append(SECRET.encode()).wait()


def write_tablet(path: str, **options) -> None:
    with Tablet.open(path, create=SCHEMA, **PLAIN, **options) as tablet:
        tablet.upsert((1, SECRET))


class Idle(StateMachine):
    def apply(self, op):
        pass


def write_replica(path: str) -> None:
    async def main() -> None:
        async with RaftReplica(path, me="a", peers=free_addresses("a"), sm=Idle()) as replica:
            await replica.wait_for_leader()
            await replica.propose(SECRET.encode())

    asyncio.run(main())


@pytest.mark.parametrize("exists", [False, True], ids=["new", "empty"])
@pytest.mark.parametrize("write", [write_log, write_tablet, write_replica, lambda path: write_log(path, shared=True),
                                   lambda path: write_tablet(path, shared=True)])
def test_a_new_store(write, exists):
    if exists:
        os.makedirs("data/store")
    write("data/store")
    assert readers_of("data") == {"group"}


def test_a_tablets_data_directories():
    with Tablet.open("wal", create=SCHEMA, fs_data_dirs=["rows"]) as tablet:
        tablet.upsert((1, SECRET))
        tablet.flush()
    assert readers_of("rows") == {"group"}


def test_a_log_beside_other_files_leaves_their_directory_open():
    os.mkdir("site")
    Path("site/index.html").touch()
    for _ in range(2):
        write_log("site")
    assert readers_of("site") == {"group"} and os.stat("site").st_mode & 0o777 == 0o755


@pytest.mark.parametrize("write", [write_log, write_tablet])
def test_a_store_that_its_owner_has_opened_stays_open_but_its_copies_do_not(write):
    write("store")
    os.chmod("store", 0o755)
    write("store", archive="safe")
    assert readers_of("store") == {"group", "others"}
    with (Log if write is write_log else Tablet).open("store", archive="safe", **PLAIN) as store:
        store.backup("copy")
    archive.backup("store", "safe")
    archive.restore("safe", "store", "restored")
    assert readers_of("safe") == readers_of("copy") == {"group"} and "others" not in readers_of("restored")


def test_a_rebuilt_tablet_and_exports():
    write_tablet("store")
    os.chmod("store", 0o755)
    rebuild("store", "rebuilt")
    succeeds("replay", "store", "--out", "rows.csv")
    assert readers_of("rebuilt") == readers_of("rows.csv") == {"group"}


@pytest.mark.frames
@pytest.mark.slow
def test_what_sql_spills(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    write_tablet("store")
    with Directories("store") as found, found.duckdb() as connection:
        connection.execute("SET memory_limit = '20MB'; SET threads = 1")
        connection.execute("CREATE TEMP TABLE large AS SELECT md5(range::VARCHAR) AS text FROM range(1_000_000)")
        (spilled,) = tmp_path.glob("kudu-storage.*")
        assert list(spilled.glob("*/*.tmp")) and spilled.stat().st_mode & 0o777 == 0o700
    assert sorted(os.listdir()) == [spilled.name, "store"]
