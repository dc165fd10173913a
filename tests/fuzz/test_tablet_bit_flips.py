"""Corruption in any file of a small tablet: found and named, or harmless. Never a row that was not, never a crash.

Each corrupt copy is opened (Tablet.open), read at its snapshots, written on, flushed and compacted; replayed; and given
to the commands. What the rows must be is known from the tablet's own writes.

At full effort (effort.py) a bit of each byte is flipped; KUDU_STORAGE_SEED says which.
"""
import contextlib
import itertools
import os
import random
import resource
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.effort import EFFORT, FULL, tries
from support.files.crash_disk import scratch_root
from support.files.tablet_files import OPTIONS, SCHEMAS, Files, Rows, Sound, bits, make

from kudu_storage import Tablet
from kudu_storage.cli.main import root as command
from kudu_storage.errors import InternalError, KuduStorageError
from kudu_storage.replay import replay

EACH_BYTE = EFFORT >= FULL
SEED = int(os.environ.get("KUDU_STORAGE_SEED", "7"))
KINDS = [(kind, killed) for kind in SCHEMAS for killed in (False, True)]
MEMORY_KIB = 700 * 1024         # what the whole run may add to this process's peak


@pytest.fixture(scope="module")
def peak() -> Iterator[None]:
    """Memory stays bounded, whatever lengths a corrupt file claims."""
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    yield
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < MEMORY_KIB or "LD_PRELOAD" in os.environ


class Judge:
    """What becomes of one corrupt copy. `names`: the files that were corrupted; one of them must be named."""

    def __init__(self, sound: Sound, directory: Path) -> None:
        self.sound = sound
        self.folder = directory
        self.fates: Counter[str] = Counter()

    def judge(self, names: set[str], *, thorough: bool, tail_may_be_gone: bool = False) -> None:
        """thorough: also the commands, and writing on. tail_may_be_gone: of the log, and nobody can know."""
        self.names = names
        self.tail_may_be_gone = tail_may_be_gone or (self.sound.last_segment in names)
        self.replayed()
        if thorough:
            self.commands()
        self.fates[self.opened(thorough)] += 1

    # -- words ---------------------------------------------------------------------------------------------------------
    def is_named(self, text: str) -> bool:
        marks = {mark for name in self.names for mark in (Path(name).name, Path(name).stem)}
        if any(name.startswith("data/") for name in self.names):
            marks.add("/data: block ")      # If a container's records were cut short, none is known to have had it.
        if any("wal-" in name or "index." in name for name in self.names):
            marks |= {f"wals/{self.sound.tablet_id}", "segment wal-"}
        return any(mark in text for mark in marks)

    def named(self, error: KuduStorageError) -> str:
        if isinstance(error, InternalError):
            raise error
        assert self.is_named(str(error)), f"not named: {error!r}: {error}"
        return "named"

    # -- rows ----------------------------------------------------------------------------------------------------------
    def is_earlier(self, rows: Rows) -> bool:
        return self.tail_may_be_gone and (any(rows == state for _, state in self.sound.states) or not rows)

    def replayed(self) -> None:
        """The replay tool: a problem in its report, or all rows."""
        try:
            found = replay(self.folder, self.sound.tablet_id, data_dirs=[self.folder])
            rows = None if found.tablet is None else list(found.tablet.rows())
        except KuduStorageError as error:
            self.named(error)
            return
        problems = [str(problem) for problem in found.report.problems]
        if rows is None:
            assert problems
            return
        torn = any(segment.status not in ("ok", "blank") for segment in found.report.segments)
        if rows != self.sound.rows:
            assert problems or torn or self.tail_may_be_gone, "other rows, and no word of it"
            assert not rows or any(rows == state for _, state in self.sound.states), "rows that never were together"

    def opened(self, thorough: bool) -> str:
        before = Files.of(self.folder) if thorough else None
        try:
            tablet = Tablet.open(self.folder, **OPTIONS)
        except KuduStorageError as error:
            if before is not None:
                self.check_untouched(before)
            return self.named(error)
        with tablet:
            fate = self.read(tablet)
            if fate == "harmless" and thorough:
                fate = self.go_on(tablet)
        return fate

    def check_untouched(self, before: Files) -> None:
        """What was refused can be repaired: put back what was corrupted, and all is there."""
        for name in self.names:
            self.sound.files.put_back(self.folder, name)
        with Tablet.open(self.folder, **OPTIONS) as tablet:
            assert tablet.scanner().ordered().open().read_all_tuples() == self.sound.rows
        before.write(self.folder)

    def read(self, tablet: Tablet) -> str:
        """All rows now, by two kinds of scan and by key; then at every state."""
        fate, cut = "harmless", len(self.sound.states)
        try:
            rows = tablet.scanner().ordered().open().read_all_tuples()
        except KuduStorageError as error:
            return self.named(error)
        if rows != self.sound.rows:
            assert self.is_earlier(rows), "rows that never were together"
            assert tablet.log.stats()["cut_bytes"] or self.tail_may_be_gone
            fate = "cut"
            cut = max((i + 1 for i, (_, state) in enumerate(self.sound.states) if state == rows), default=0)
        keys = tablet.schema.key_column_count
        for row in (*rows[::7], *rows[-1:]):
            fate = self.either(fate, lambda row=row: tablet.get(row[:keys]), row)       # type: ignore[misc]
        fate = self.either(fate, lambda: sorted(map(repr, tablet.scanner().read_all_tuples())), sorted(map(repr, rows)))
        for at, state in self.sound.states[:cut][::3]:
            fate = self.either(fate, lambda at=at: tablet.scanner().set_snapshot(at).ordered().read_all_tuples(),  # type: ignore[misc]
                               state)
        return fate

    def either(self, fate: str, ask: Callable[[], object], truth: object) -> str:
        try:
            assert ask() == truth
        except KuduStorageError as error:
            return self.named(error)
        return fate

    def go_on(self, tablet: Tablet) -> str:
        """Written on, flushed and compacted, and opened again."""
        keys = tablet.schema.key_column_count
        gone = self.sound.rows[3]
        try:
            session = tablet.new_session()
            session.apply(session.new_delete(list(gone[:keys])))
            session.flush()
            tablet.flush()
            tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
            tablet.close()
            with Tablet.open(self.folder, **OPTIONS) as again:
                rows = again.scanner().ordered().open().read_all_tuples()
                assert rows == [row for row in self.sound.rows if row != gone]
                for at, state in self.sound.states[::2]:
                    assert again.scanner().set_snapshot(at).ordered().read_all_tuples() == state
        except KuduStorageError as error:
            return self.named(error)
        return "harmless"

    # -- commands ------------------------------------------------------------------------------------------------------
    def commands(self) -> None:
        tablet, directory = self.sound.tablet_id, str(self.folder)
        for arguments in (["local_replica", "info", tablet, directory],
                          ["local_replica", "dump", "meta", tablet, directory],
                          ["local_replica", "dump", "rowset", tablet, directory, "--dump_all_columns=true"],
                          ["local_replica", "dump", "block_ids", tablet, directory],
                          ["local_replica", "data_size", tablet, directory],
                          ["local_replica", "export", tablet, directory, "--format", "jsonl"],
                          ["fs", "check", directory], ["wal", "verify", f"{directory}/wals/{tablet}"]):
            result = CliRunner().invoke(command, arguments)
            error = result.exception
            if isinstance(error, InternalError) or not isinstance(error, KuduStorageError | SystemExit | None):
                raise AssertionError(f"{' '.join(arguments)}: {error!r}") from error
            assert result.exit_code in (0, 1, 2), (arguments, result.exit_code)


# -- bits --------------------------------------------------------------------------------------------------------------
@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="flips-", dir=scratch_root()) as scratch:
        yield Path(scratch) / "t"


@pytest.mark.slow
@pytest.mark.usefixtures("peak")
@pytest.mark.parametrize(("kind", "killed"), KINDS)
def test_a_flipped_bit_is_named_or_harmless(kind: str, killed: bool, directory: Path) -> None:
    sound = make(kind, SEED, killed=killed)
    rng = random.Random(f"{SEED} {kind} {killed}")
    judge = Judge(sound, directory)
    chosen = bits(sound.files, rng, each_byte=EACH_BYTE)
    for number, (name, offset, bit) in enumerate(chosen if EACH_BYTE else itertools.islice(chosen, tries(1000))):
        # The files differ from run to run and few of their bits are harmless, so a search goes on until it meets one.
        if not EACH_BYTE and number >= tries(40) and judge.fates["harmless"]:
            break
        sound.files.write(directory)
        sound.files.put(directory, name, flipped(sound.files.content[name], offset, bit))
        with noted(f"{name} offset {offset} bit {bit}"):
            judge.judge({name}, thorough=number % (64 if EACH_BYTE else 8) == 0)
    print(kind, "killed" if killed else "closed", dict(judge.fates))
    assert judge.fates["named"] > judge.fates.total() // 5 and judge.fates["harmless"], judge.fates


def flipped(data: bytes, offset: int, bit: int) -> bytes:
    changed = bytearray(data)
    changed[offset] ^= 1 << bit
    return bytes(changed)


@contextlib.contextmanager
def noted(corruption: str) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        error.add_note(f"{corruption}, seed {SEED}")
        raise


# -- larger corruption -------------------------------------------------------------------------------------------------
def cut(files: Files, directory: Path, rng: random.Random) -> set[str]:
    name = rng.choice([name for name, data in files.content.items() if data])
    data = files.content[name]
    (directory / name).write_bytes(
        data[:rng.randrange(min(len(data), rng.choice([len(data), len(data.rstrip(b"\0"))])))])
    return {name}


def lost(files: Files, directory: Path, rng: random.Random) -> set[str]:
    name = rng.choice(list(files.content))
    (directory / name).unlink()
    return {name}


def zeroed(files: Files, directory: Path, rng: random.Random) -> set[str]:
    name = rng.choice([name for name, data in files.content.items() if data])
    data, unit = bytearray(files.content[name]), rng.choice([512, 4096])
    at = rng.randrange(-(-len(data.rstrip(b"\0")) // unit)) * unit
    data[at:at + unit] = bytes(len(data[at:at + unit]))
    files.put(directory, name, bytes(data))
    return {name}


def swapped(files: Files, directory: Path, rng: random.Random) -> set[str]:
    one, other = rng.sample(list(files.content), 2)
    scratch = directory / "scratch"
    (directory / one).rename(scratch)
    (directory / other).rename(directory / one)
    scratch.rename(directory / other)
    return {one, other}


def garbled(files: Files, directory: Path, rng: random.Random) -> set[str]:
    """A run of random bytes, longer than what a checksum of 32 bits must find."""
    name = rng.choice([name for name, data in files.content.items() if data])
    data = bytearray(files.content[name])
    at = rng.randrange(len(data.rstrip(b"\0")))
    data[at:at + 40] = rng.randbytes(len(data[at:at + 40]))
    files.put(directory, name, bytes(data))
    return {name}


CORRUPTION = [cut, lost, zeroed, swapped, garbled]
TIMES = 120 if EACH_BYTE else tries(2)


@pytest.mark.usefixtures("peak")
@pytest.mark.parametrize(("kind", "killed"), KINDS)
@pytest.mark.parametrize("damage", CORRUPTION, ids=lambda damage: damage.__name__)
def test_larger_corruption_is_reported_or_harmless(damage: Callable[[Files, Path, random.Random], set[str]], kind: str,
                                                   killed: bool, directory: Path) -> None:
    sound = make(kind, SEED, killed=killed)
    rng = random.Random(f"{SEED} {damage.__name__} {kind} {killed}")
    judge = Judge(sound, directory)
    for number in range(TIMES):
        sound.files.write(directory)
        names = damage(sound.files, directory, rng)
        with noted(f"{damage.__name__} {number}: {', '.join(sorted(names))}"):
            judge.judge(names, thorough=number % 2 == 0)
    print(damage.__name__, kind, killed, dict(judge.fates))


def test_blocks_are_back_once_their_truncated_records_are_restored(directory: Path) -> None:
    sound = make("simple", SEED, killed=False)
    sound.files.write(directory)
    [name] = (name for name in sound.files.content if name.endswith(".metadata"))
    os.truncate(directory / name, len(sound.files.content[name]) - 500)
    judge = Judge(sound, directory)
    judge.judge({name}, thorough=True)
    assert judge.fates["named"]
