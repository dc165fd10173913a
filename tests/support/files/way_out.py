"""Small logs and tablets with a known content, and the rule that each of them works or says how to go on."""
import os
import random
import re
import shlex
import shutil
from dataclasses import dataclass, field
from pathlib import Path

from support.commands import Ended, run_ours
from support.wal.stored_faults import inject

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.files.kinds import FileKind, Place, kind_of

KEY = bytes(range(32))
SCHEMA = schema_of({"id": "int64 key", "value": "binary"})
SHAPES = ("log", "tablet", "young tablet")      # The log of a young tablet still has its first operation.
CONFIGURATIONS = ("plain", "shared", "encrypted", "archived")
DURABILITIES = ("fsync", "os", "interval:10s")
COMMITTED = 50


def value_of(key: int, version: int = 0) -> bytes:
    return random.Random(2 * key + version).randbytes(600)


def command_in(text: str) -> list[str] | None:
    found = re.search(r"`kudu-storage (repair [^`]+)`", text)
    return found and shlex.split(found[1])


def strike(path: Path, fault: str, earlier: Path, luck: random.Random | None = None) -> None:
    """Give a file one fault. A stale file is replaced by `earlier`."""
    luck = luck or random.Random(f"{path.name[:12]} {fault}")
    if fault == "overwritten":
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(luck.randbytes(min(path.stat().st_size, 1 << 16) or 600 if path.exists() else 600))
    elif fault == "stale":
        if earlier.exists():
            copy_sparse(earlier, path)
    elif path.stat().st_size:
        os.truncate(path, min(path.stat().st_size, 1 << 20))
        inject(fault, path, luck)


def kind_of_file(path: Path, root: Path) -> FileKind | None:
    """The kind of a file below the directory of a log or of tablets."""
    parts = path.relative_to(root).parts
    if not (root / "wals").is_dir():
        return kind_of(Place.LOG, "/".join(parts))
    return kind_of(Place.LOG, "/".join(parts[2:])) if parts[0] == "wals" else kind_of(Place.ROOT, "/".join(parts))


def make_equal(source: Path, target: Path) -> None:
    """Give `target` the files of `source`. Its directories keep their inodes, by which an archive knows its log."""
    target.mkdir(exist_ok=True)
    for path in target.iterdir():
        if not path.is_dir():
            path.unlink()
        elif not (source / path.name).is_dir():
            shutil.rmtree(path)
    for path in source.iterdir():
        if path.is_dir():
            make_equal(path, target / path.name)
        elif path.is_file():
            copy_sparse(path, target / path.name)


def copy_sparse(source: Path, target: Path) -> None:
    with source.open("rb") as file:
        data = file.read(1 << 20)       # Whatever follows was only allocated.
    target.unlink(missing_ok=True)      # It may be read-only.
    target.write_bytes(data.rstrip(b"\0"))
    os.truncate(target, source.stat().st_size)
    shutil.copymode(source, target)


@dataclass
class Store:
    """`earlier` is a copy and `backup` a backup of the store when it had half of its data. Its path needs quoting."""

    base: Path
    shape: str = "log"
    configuration: str = "plain"
    durability: str = "fsync"
    acknowledged: dict[int, bytes] = field(default_factory=dict)
    former: dict[int, bytes] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.live = self.base / "live"
        self.path, self.archive = self.live / "the store's", self.live / "archive"
        self.earlier, self.backup, self.key_file = (self.base / name for name in ("earlier", "backup", "key"))
        self.live.mkdir(parents=True)
        self.key_file.touch(0o600)
        self.key_file.write_text(KEY.hex())
        self._write(range(1, 81))
        make_equal(self.path, self.earlier)
        self.former = dict(self.acknowledged)
        self._write(range(81, 161))
        make_equal(self.live, self.base / "intact")

    @property
    def is_log(self) -> bool:
        return self.shape == "log"

    @property
    def log_directory(self) -> Path:
        return self.path if self.is_log else next((self.path / "wals").iterdir())

    @property
    def key_options(self) -> list[str]:
        return ["--encryption_key_file", str(self.key_file)] * (self.configuration == "encrypted")

    def open(self, path: Path | None = None, **changed):
        options = {"durability": self.durability, "segment_size": "16KiB", **{
            "plain": {}, "shared": {"shared": True}, "encrypted": {"key": KEY},
            "archived": {"archive": self.archive}}[self.configuration]}
        if self.is_log:
            return Log.open(path or self.path, **{"create": True, **options, **changed})
        return Tablet.open(path or self.path, **{"create": SCHEMA, "table_name": "people", "maintenance": "manual",
                                                 **options, **changed})

    def _write(self, keys: range) -> None:
        with self.open() as store:
            (self._append if self.is_log else self._upsert)(store, keys)
            if keys.start == 1:
                store.backup(self.backup)
            (store if self.is_log else store.log).sync()

    def _append(self, log: Log, keys: range) -> None:
        log.consumer("delivery").close()
        for key in keys[::5]:
            log.append_many([value_of(index) for index in range(key, key + 5)]).wait()
        log.append(b"taken back").wait()
        log.truncate_after(keys[-1])
        log.reset_consumer("delivery", min(keys.start, COMMITTED) + 1)
        if self.configuration == "archived":
            log.flush_archive()
        log.gc()
        self.acknowledged = {key: value_of(key) for key in range(log.first_index, keys.stop)}

    def _upsert(self, table: Tablet, keys: range) -> None:
        for key in keys[::5]:
            rows = {**{one: value_of(one) for one in range(key, key + 4)}, key // 2: value_of(key // 2, 1)}
            table.upsert_many(list(rows.items()))
            self.acknowledged.update(rows)
            if key == keys[25]:
                table.flush()
        table.now()
        if self.configuration == "archived":
            table.log.flush_archive()
        if self.shape == "tablet":
            table.log.gc()

    def reset(self) -> None:
        make_equal(self.base / "intact", self.live)

    def files(self, kind: FileKind) -> list[Path]:
        return [path for path in sorted(self.path.rglob("*"))
                if path.is_file() and kind_of_file(path, self.path) == kind]

    def content(self, path: Path | None = None, **changed) -> dict[int, bytes]:
        with self.open(path, **changed) as store:
            if not self.is_log:
                rows = {row["id"]: row["value"] for row in store.to_dicts()}
                assert len(rows) == len(store.to_dicts()) == store.count()
                return rows
            found = {entry.index: bytes(entry.payload) for entry in store.read()}
            # The consumer has lost no entry, but it may get some again.
            assert not found or min(found) <= store.consumers()["delivery"].position <= max(COMMITTED + 1, min(found))
            return found

    def run(self, *arguments: str | Path) -> Ended:
        return run_ours(*map(str, arguments), *self.key_options)

    def go_on(self, path: Path | None = None, *, has_two_faults: bool = False) -> str:
        """Assert that it works or says how to go on, and do so. Returns "works", "repaired", "lost" or "gone".

        A second fault may show only once the first is repaired. The repair then states its loss, and the command.
        """
        path, outcome = path or self.path, "works"
        try:
            found = self.content(path)
        except KuduStorageError as error:
            if (command := command_in(str(error))) is None:
                assert "restore" in error.advice, error
                assert self.content(shutil.copytree(self.backup, self.live / "restored"), archive=None)
                return "gone"
            assert command[1] == str(path), error
            stated = error.advice
            if has_two_faults and "--accept-loss" not in command and (first := self.run(*command)).returncode:
                command, stated = command_in(first.stderr), first.stderr
            stated = self.repair(command, stated)
            found = self.content(path)
            outcome = "lost" if self._lacked(found) else "repaired"
            if outcome == "lost":
                assert "--accept-loss" in command and re.search("gives? up", stated), error
                assert not self.is_log or self._lacked(found) <= _operations_in(stated), (error, found.keys())
        assert outcome == "lost" or not self._lacked(found), sorted(self._lacked(found))
        assert all(value in (value_of(key), value_of(key, 1)) for key, value in found.items())
        self._serve(path, found)
        return outcome

    def repair(self, command: list[str], advice: str) -> str:
        """Run a command as it was printed. Returns what was said about its loss before that was accepted."""
        if "says how much that is" in advice:
            advice = self.run(*command[:-1]).stderr
        done = self.run(*command)
        assert done.returncode == 0, (advice, done)
        return advice

    def _lacked(self, found: dict[int, bytes]) -> set[int]:
        return {key for key, value in self.acknowledged.items() if found.get(key) != value}

    def _serve(self, path: Path, found: dict[int, bytes]) -> None:
        """It takes a write and archives it, and is then intact, at the latest after a repair that loses no row."""
        with self.open(path) as store:
            key = store.append(b"later").wait().last.index if self.is_log else 1000
            if not self.is_log:
                store.upsert((key, b"later"))
            if self.configuration == "archived":
                (store if self.is_log else store.log).flush_archive()
        if (scrub := self.run("scrub", path)).returncode:
            if (done := self.run(*command_in(scrub.stderr))).returncode:
                assert re.search("give up the earlier snapshots", done.stderr), (scrub, done)
                self.repair(command_in(done.stderr), "")
            assert self.run("scrub", path).returncode == 0, scrub
        assert self.content(path) == {**found, key: b"later"}


def _operations_in(text: str) -> set[int]:
    ranges = re.findall(r"operations? (?:from |up to )?(\d+)(?: to (\d+)|( on))?", text)
    return {index for first, last, is_open in ranges for index in range(
        1 if f"up to {first}" in text else int(first), 1000 if is_open else int(last or first) + 1)}
