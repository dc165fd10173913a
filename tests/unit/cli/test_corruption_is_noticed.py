"""Each offline command that checks, compares or verifies notices many unrelated corruptions of what it vouches for."""
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.commands import Ended, run_ours
from support.corruptions import (
    CORRUPT_CSV,
    CORRUPT_ROWS,
    CSV,
    FILE_CORRUPTIONS,
    ROWS,
    SCHEMA,
    Row,
    corrupt_file,
    frame_of,
)

import kudu_storage
from kudu_storage import Log, Tablet
from kudu_storage.errors import BlankSegment, Contradiction, InternalError
from kudu_storage.recovery.rebuilds import new_tablet, rebuild

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual"}
# For each file of a replica, the commands that read it.
READERS = {
    "wals/*/wal-*4": ("wal verify", "wal repair", "replay", "rebuild", "compare", "backup"),
    "tablet-meta/*": ("fs check", "replay", "rebuild", "compare", "backup"),
    "consensus-meta/*": ("replay", "rebuild", "compare", "backup"),
    "data/*.data": ("replay", "rebuild", "compare", "backup"),
    "data/*.metadata": ("fs check",),
    "data/block_manager_instance": ("fs check", "backup"),
    "instance": ("fs check", "backup"),
}


def run(*arguments: object) -> Ended:
    return run_ours(*map(str, arguments))


def copied(source: Path, target: Path) -> Path:
    return Path(shutil.copytree(source, target, ignore=shutil.ignore_patterns("index.*")))


def with_rows(directory: Path, rows: list[Row], *, flush: bool = False) -> Path:
    with Tablet.open(directory, create=SCHEMA, **OPTIONS) as tablet:
        tablet.insert_arrow(frame_of(rows))
        if flush:
            tablet.flush()
    return directory


@pytest.fixture(scope="module")
def intact(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A tablet with a rowset, and further rows in its segments 3 to 5."""
    directory = with_rows(tmp_path_factory.mktemp("intact") / "tablet", ROWS[:500], flush=True)
    for rows in (ROWS[500:600], ROWS[600:700], ROWS[700:]):
        with_rows(directory, rows)
    return directory


def objects(name: str, replica: Path, intact: Path) -> bool:
    """Run a command on the replica, and return whether it reports a problem."""
    [log], out = replica.glob("wals/*"), replica.with_name(name)
    done = run(*{"wal verify": ("wal", "verify", log), "wal repair": ("wal", "repair", log, "--out", out),
                 "fs check": ("fs", "check", replica), "replay": ("replay", replica, "--quiet"),
                 "rebuild": ("replay", replica, "--rebuild", out, "--quiet"), "backup": ("backup", replica, out),
                 "compare": ("local_replica", "compare", intact, replica)}[name])
    return done.returncode != 0 or "have a log and no superblock" in done.stderr     # Kudu's tool exits with 0 too.


# -- files -------------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_an_intact_replica_passes_all_commands(intact: Path, tmp_path: Path) -> None:
    replica = copied(intact, tmp_path / "replica")
    assert not [name for name in set().union(*READERS.values()) if objects(name, replica, intact)]


@pytest.mark.parametrize("corruption", FILE_CORRUPTIONS)
@pytest.mark.parametrize("pattern", READERS)
def test_a_corrupt_file_is_noticed(pattern: str, corruption: str, intact: Path, tmp_path: Path) -> None:
    replica = copied(intact, tmp_path / "replica")
    [path] = replica.glob(pattern)
    corrupt_file(path, corruption)
    assert not [name for name in READERS[pattern] if not objects(name, replica, intact)]


@pytest.mark.parametrize(("number", "corruption"), [(4, "only zeros"), (5, "zeros at the start")])
def test_a_zeroed_segment_is_not_taken_for_an_unused_one(number: int, corruption: str, intact: Path,
                                                         tmp_path: Path) -> None:
    replica = copied(intact, tmp_path / "replica")
    [path] = replica.glob(f"wals/*/wal-*{number}")
    corrupt_file(path, corruption)
    assert all(objects(name, replica, intact) for name in READERS["wals/*/wal-*4"])
    assert f"blank_segment: {path.name}" in run("replay", replica).stdout
    for read_only in (False, True):
        with pytest.raises(BlankSegment, match="its entries are missing"):
            Tablet.open(replica, read_only=read_only)
    run("fs", "format", f"--fs_wal_dir={tmp_path / 'other'}")
    assert "its entries are missing" in run("local_replica", "copy_from_local", "*", f"--src_fs_wal_dir={replica}",
                                            f"--dst_fs_wal_dir={tmp_path / 'other'}").stderr


def test_a_log_is_rebuilt_without_an_unused_segment_but_not_without_a_zeroed_one(tmp_path: Path) -> None:
    for _ in range(2):
        with Log.open(tmp_path / "log", create=True, durability="os") as log:
            log.append(b"entry")
    (tmp_path / "log" / "wal-000000003").write_bytes(bytes(4096))
    kudu_storage.rebuild(tmp_path / "log", tmp_path / "complete")
    corrupt_file(tmp_path / "log" / "wal-000000002", "zeros at the start")
    with pytest.raises(BlankSegment, match="its entries are missing"):
        kudu_storage.rebuild(tmp_path / "log", tmp_path / "short")


# -- rows --------------------------------------------------------------------------------------------------------------
def twins(tmp_path: Path, corruption: str, *, flush: bool = False) -> tuple[Path, Path]:
    """Two replicas of a tablet with as many operations, of which the second has corrupt rows."""
    Tablet.create(tmp_path / "first", SCHEMA, **OPTIONS).close()
    second = copied(tmp_path / "first", tmp_path / "second")
    return with_rows(tmp_path / "first", ROWS, flush=flush), with_rows(second, CORRUPT_ROWS[corruption], flush=flush)


@pytest.mark.parametrize("corruption", CORRUPT_ROWS)
def test_replicas_with_other_rows_differ(corruption: str, tmp_path: Path) -> None:
    done = run("local_replica", "compare", *twins(tmp_path, corruption))
    assert done.returncode == 1 and done.lines[-1].startswith("different: ")


@pytest.mark.parametrize("new_identity", [False, True])
@pytest.mark.parametrize("corruption", CORRUPT_ROWS)
def test_a_rebuild_refuses_rowsets_that_contradict_the_log(corruption: str, new_identity: bool, tmp_path: Path) -> None:
    first, second = twins(tmp_path, corruption, flush=True)
    shutil.rmtree(first / "wals")
    copied(second / "wals", first / "wals")
    with pytest.raises(Contradiction, match="the log alone gives"):
        kudu_storage.rebuild(first, tmp_path / "out", new_identity=new_identity)


@pytest.mark.parametrize("module", [rebuild, new_tablet], ids=["same identity", "new identity"])
@pytest.mark.parametrize("corruption", [*CORRUPT_ROWS, *FILE_CORRUPTIONS])
def test_a_rebuild_removes_a_corrupt_output(corruption: str, module: Any, intact: Path, tmp_path: Path,
                                            monkeypatch: pytest.MonkeyPatch) -> None:
    write_replica: Callable[..., rebuild.Rebuilt] = module.write_replica

    def write_corrupt(*arguments: Any, **options: Any) -> rebuild.Rebuilt:
        done = write_replica(*arguments, **options)
        if corruption in FILE_CORRUPTIONS:
            corrupt_file(next(Path(done.path).glob("tablet-meta/*")), corruption)
            return done
        with Tablet.open(done.path, **OPTIONS) as tablet:
            tablet.delete_where(tablet["id"] >= 0)
            tablet.insert_arrow(frame_of(CORRUPT_ROWS[corruption]))
        return done

    monkeypatch.setattr(module, "write_replica", write_corrupt)
    with pytest.raises(InternalError, match="the rebuilt replica"):
        kudu_storage.rebuild(intact, tmp_path / "out", new_identity=module is new_tablet)
    assert not list(tmp_path.rglob("tablet-meta/*"))


# -- text, which has no checksum ---------------------------------------------------------------------------------------
POLICY = '''[groups]
staff = ["ann"]
[grants.read]
groups = ["staff"]
tables = ["orders"]
actions = ["select"]
columns = ["id"]
'''


def test_a_corrupt_policy_is_not_valid(tmp_path: Path) -> None:
    def exit_code(text: str) -> int:
        (tmp_path / "policy.toml").write_text(text)
        return run("privileges", "validate", tmp_path / "policy.toml").returncode

    assert exit_code(POLICY) == 0
    lines = POLICY.splitlines(keepends=True)
    for text in ("", POLICY * 2, POLICY[:-4], POLICY.upper(), POLICY.replace('"', ""), POLICY.replace("\n", "\0\n"),
                 POLICY.replace("select", "selcet"), POLICY.replace('["id"]', '"id"'), POLICY.replace("ann", "a*"),
                 "".join(lines[::2]), "".join(lines[::-1]),
                 *("".join(lines[:number] + lines[number + 1:]) for number in range(len(lines)))):
        assert exit_code(text), text


def test_a_corrupt_file_of_rows_is_not_accepted(intact: Path, tmp_path: Path) -> None:
    def exit_code(data: bytes) -> int:
        (tmp_path / "rows.csv").write_bytes(data)
        return run("local_replica", "check_rows", tmp_path / "rows.csv", intact, "--quiet").returncode

    assert exit_code(CSV) == 0
    assert [name for name, data in CORRUPT_CSV.items() if exit_code(data) == 0] == []
