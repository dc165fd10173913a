"""A crash behind every file call of scripted runs: what was acknowledged is there, and only what was appended."""
import itertools
import os
import random
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from support.effort import one_in, tries
from support.files.crash_disk import CrashedDirectory, Fate, each_state, fates
from support.wal.fast_logs import enter_filled_segment, pretend_cores
from support.wal.log_history import LogScript, Moment, check_reopens, scripted

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import CorruptionError, MissingSegment
from kudu_storage.wal.manifest import read_log_manifest, record_start

if TYPE_CHECKING:
    from support.plugins.crash_counts import Counts

pytestmark = pytest.mark.also_encrypted


def busy_run(script: LogScript) -> None:
    """Waits, groups, segments that roll, some made ahead, COMMITs, collection, truncation inside a batch, reopening."""
    script.prepare()
    for size in (1, 100, 3000, 20, 600):
        script.append(size)
    script.commit(2)
    tokens = [script.append(*sizes, wait=False) for sizes in ((700,) * 4, (9,), (5000, 1, 1))]
    for token in tokens:
        script.wait(token)
    for number in range(5):
        script.append(4000, 30)
        if number != 2:
            script.prepare()
    script.commit(15)
    script.append(2500)
    script.prepare()
    script.reopen()
    assert script.gc() > 0
    script.append(300, 300, 300, 300, 300)
    script.append(50)
    script.truncate_after(script.log.last.index - 3)            # inside the batch of five
    script.append(200)
    script.append(6000, wait=False)
    script.wait(script.append(6000, wait=False))
    script.prepare()
    script.append(9000)


def cutting_run(script: LogScript) -> None:
    """Truncations over several segments, to the beginning, and of nothing."""
    for _ in range(6):
        script.append(5000, 700, 4000)
    script.prepare()
    script.truncate_after(18)
    script.prepare()
    script.truncate_after(8)
    script.prepare()
    script.append(10, 8000, 20)
    script.append(9000)
    script.reopen()
    script.truncate_after(10)
    script.append(40)
    script.truncate_after(0)
    script.append(3000, 3000)
    script.append(30)


def full_run(script: LogScript) -> None:
    """The disk is full now and then: while writing, allocating, closing a segment, making the next one, also ahead."""
    script.append(3000, 20)
    for partial in (0, 10, 2000, 3500):
        script.refused("write", partial, 1500, 700, 700)
        script.append(40, 400)
    script.append(9000)
    # Two of these never fit into one segment.
    script.refused("write", 5, 9000)                         # the footer
    script.cannot_prepare("allocate")
    script.append(9000)
    script.prepare()
    script.refused("write", 5, 9000)                         # the footer: the segment made ahead goes
    script.prepare()
    script.append(9000)
    script.refused("rename", 0, 9000, 10)
    script.append(50)
    script.append(9000)
    script.refused("allocate", 0, 9000, 10)
    script.append(100, 9000)


RUNS = {"busy": busy_run, "cutting": cutting_run, "full": full_run}


def crash_everywhere(script: LogScript, counts: Counts, states_per_call: int, start: dict[str, bytes] | None = None,
                     *, may_refuse: bool = False, **reopen: Any) -> None:
    """Every crash point, several fates each. The same directory with the same promises is opened once.

    may_refuse: when not all that was written is there, the log may also be refused as corrupt.
    """
    seen: set[tuple[bytes, Moment]] = set()
    calls = script.disk.calls()
    for made in one_in(1, range(len(calls) + 1), seed=len(calls)):      # The first tier takes every fourth.
        moment = script.at(made)

        def check(path: Path, digest: bytes, fate: Fate, moment: Moment = moment, made: int = made) -> None:
            all_kept = fate.data == "kept" and fate.names == "new"
            promise = moment.after_kill() if all_kept else moment
            if may_refuse and not all_kept:
                # Without syncs the names of the first segments can be gone, which looks like a collection.
                promise = replace(promise, first=len(promise.entries) + 1)
            counts.tried += 1
            counts.states.add(digest)
            if (digest, replace(promise, calls=0)) in seen:
                return
            seen.add((digest, replace(promise, calls=0)))
            try:
                check_reopens(path, promise, **reopen)
            except CorruptionError as error:
                if all_kept or not may_refuse:
                    error.add_note(describe(made, fate))
                    raise
            except BaseException as error:
                error.add_note(describe(made, fate))
                raise

        def describe(made: int, fate: Fate) -> str:
            return f"crash behind call {made} ({calls[made - 1][:6] if made else 'none'}), {fate}"

        each_state(CrashedDirectory(script.path, calls[:made], start), fates(made, states_per_call), check)


@pytest.mark.parametrize("codec", ["none", "lz4", "zlib"])
@pytest.mark.parametrize("run", list(RUNS))
def test_fsync_loses_nothing_acknowledged_at_any_call(run: str, codec: str, tmp_path: Path, counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": codec}
    with scripted(tmp_path / "log", **options) as script:
        RUNS[run](script)
    crash_everywhere(script, counts, max(tries(2), 2), **options)       # With fewer, there are no thousand states.
    counts.runs.add(f"{run} {codec}")


@pytest.mark.slow
def test_zero_fill_loses_no_entry_in_a_crash_at_any_call(tmp_path: Path, counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": "none"}
    with scripted(tmp_path / "log", **options) as script:
        for _ in range(22):
            script.append(800)
    assert sum(kind == "write" and data == bytes(size) for kind, *_, size, data in script.disk.calls()) == 2
    crash_everywhere(script, counts, tries(2), **options)


@pytest.mark.slow
@pytest.mark.parametrize("durability", ["os", "interval:10s"])
def test_zero_fill_without_syncs_invents_no_entry_in_a_crash(durability: str, tmp_path: Path, counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "256KiB", "compression": "none", "durability": durability}
    with scripted(tmp_path / "log", **options) as script:
        for _ in range(20):
            script.append(7500)
    assert sum(kind == "write" and data == bytes(size) for kind, *_, size, data in script.disk.calls()) == 1
    crash_everywhere(script, counts, tries(2), may_refuse=durability == "os", **options)


@pytest.mark.slow
def test_a_segment_that_was_filled_ahead_invents_no_entry_in_a_crash(tmp_path: Path, counts: Counts,
                                                                     monkeypatch: pytest.MonkeyPatch) -> None:
    pretend_cores(monkeypatch, 2)
    options: dict[str, Any] = {"segment_size": "160KiB", "compression": "none", "durability": "os"}
    with scripted(tmp_path / "log", **options) as script:
        enter_filled_segment(script.log, script.disk, lambda: script.append(35_000))
        script.append(100, 3000)
    crash_everywhere(script, counts, tries(2), may_refuse=True, **options)


@pytest.mark.slow
@pytest.mark.parametrize("codec", ["none", "lz4"])
@pytest.mark.parametrize("run", list(RUNS))
def test_interval_loses_nothing_that_was_said_to_be_durable(run: str, codec: str, tmp_path: Path,
                                                            counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": codec, "durability": "interval:10s"}
    with scripted(tmp_path / "log", **options) as script:
        RUNS[run](script)
    crash_everywhere(script, counts, tries(2), **options)


@pytest.mark.slow
@pytest.mark.parametrize("run", list(RUNS))
def test_os_durability_survives_process_death_and_invents_nothing_on_power_loss(run: str, tmp_path: Path,
                                                                                counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": "lz4", "durability": "os"}
    with scripted(tmp_path / "log", **options) as script:
        RUNS[run](script)
    crash_everywhere(script, counts, tries(1), may_refuse=True, **options)


@pytest.mark.slow
@pytest.mark.parametrize("durability", ["fsync", "interval:10s", "os"])
def test_log_gc_never_lets_a_power_loss_take_the_log_back(durability: str, tmp_path: Path) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": "none", "durability": durability}
    with scripted(tmp_path / "log", **options) as script:
        for entry_count in 5, 1, 3:
            for _ in range(entry_count):
                script.append(7000)
            script.gc()
            script.reopen()
        assert script.log.first_index >= 6
    calls, seen = script.disk.calls(), set()
    for made in range(len(calls) + 1):
        moment = script.at(made)

        def check(path: Path, digest: bytes, fate: Fate, moment: Moment = moment) -> None:
            if (key := (digest, replace(moment, calls=0))) not in seen:
                seen.add(key)
                check_reopens(path, moment, **options)

        # With these fates nothing reaches the disk out of order, so the log must open with any durability.
        each_state(CrashedDirectory(script.path, calls[:made]),
                   iter([Fate("old", "lost"), Fate("new", "lost"), Fate("new", "lost", "new")]), check)


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("durability", ["interval:10s", "os"])
def test_the_recorded_start_never_passes_the_synced_end(durability: str, shared: bool, tmp_path: Path) -> None:
    for opening in range(3):
        with Log.open(tmp_path, create=True, segment_size="16KiB", compression="none", durability=durability,
                      shared=shared) as log:
            for _ in range(5):
                log.append(bytes(7000)).wait()
            if log.gc().segments:       # With an interval, the last durable operation may retain all.
                manifest = read_log_manifest(tmp_path)
                assert manifest is not None and manifest.synced.op_index >= manifest.first_index == log.first_index
            assert log.first_index > opening


def test_a_log_whose_retained_segments_were_never_synced_does_not_start_again(tmp_path: Path) -> None:
    """Log GC of release 0.6 could leave this after a power loss."""
    with Log.open(tmp_path, create=True, durability="os") as log:
        log.append(b"first").wait()
    record_start(str(tmp_path), 2, 2, RecordingDisk())
    (tmp_path / "wal-000000001").unlink()
    with pytest.raises(MissingSegment, match="operations from 2 on"):
        Log.open(tmp_path)


@pytest.mark.slow
def test_opening_syncs_what_a_log_without_syncs_left(tmp_path: Path, counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": "none", "durability": "os"}
    with scripted(tmp_path / "log", **options) as script:
        for _ in range(6):
            script.append(5000, 700)
        script.reopen(durability="fsync")
        opened = len(script.disk)
        script.append(20)
    calls = script.disk.calls()
    for made in range(opened, len(calls) + 1):
        moment = script.at(made)
        each_state(CrashedDirectory(script.path, calls[:made]), fates(made, 8),
                   lambda path, digest, fate, moment=moment: check_reopens(path, moment))  # type: ignore[misc]
        counts.tried += 12


@pytest.mark.parametrize("seed", range(6))
def test_a_crash_during_recovery_loses_nothing(seed: int, tmp_path: Path, counts: Counts) -> None:
    options: dict[str, Any] = {"segment_size": "16KiB", "compression": "none"}
    with scripted(tmp_path / "log", **options) as script:
        busy_run(script)
    calls = script.disk.calls()
    rng = random.Random(seed)
    for _ in range(tries(2)):
        made = rng.randrange(len(calls) + 1)
        moment = script.at(made)
        (fate,) = itertools.islice(fates(rng.randrange(1 << 30), 8), 4 + rng.randrange(8), None, 100)

        def check(path: Path, digest: bytes, fate: Fate, moment: Moment = moment) -> None:
            crash_again(path, moment, counts, options)

        each_state(CrashedDirectory(script.path, calls[:made]), iter([fate]), check)


def crash_again(path: Path, moment: Moment, counts: Counts, options: dict[str, Any]) -> None:
    """Open what a crash left, append a little, and crash behind each call of that."""
    start = {file.name: file.read_bytes() for file in path.iterdir() if not file.name.startswith("index.")}
    again = LogScript(path, RecordingDisk(), moment, **options)
    again.append(700, 20)
    again.append(5000)
    again.close()
    crash_everywhere(again, counts, 4, start, **options)


def test_the_crash_tests_cover_a_thousand_states(counts: Counts) -> None:
    wanted = {f"{run} {codec}" for run, codec in itertools.product(RUNS, ("none", "lz4", "zlib"))}
    if not wanted <= counts.runs:
        pytest.skip("not all of the scripted runs were selected")
    assert len(counts.states) >= 1000


@pytest.mark.slow
@pytest.mark.parametrize("codec", [pytest.param("none", marks=pytest.mark.slow), "lz4"])
def test_a_crash_during_a_split_group_commit_leaves_a_prefix_of_its_entries(codec: str, tmp_path: Path) -> None:
    """Each of these entries is a piece, written while the disk may be at work with the one before."""
    disk = RecordingDisk()
    payloads = [b"first", b"held up", *(os.urandom(513 << 10) for _ in range(3))]
    with Log.open(tmp_path / "log", create=True, queue_size="16MiB", compression=codec, disk=disk) as log:
        log.append(payloads[0]).wait()
        disk.hold("sync", calls=1)
        tokens = [log.append(payload) for payload in payloads[1:]]
        disk.release()
        begun = len(disk)
        tokens[-1].wait()
        durable = len(disk)
        calls = disk.calls()
    for made in range(begun, len(calls) + 1):
        expected = len(payloads) if made >= durable else 1

        def check(path: Path, digest: bytes, fate: Fate, made: int = made, expected: int = expected) -> None:
            with Log.open(path) as log:
                found = list(log.payloads())
            assert len(found) >= expected and found == payloads[:len(found)], (made, fate)

        each_state(CrashedDirectory(tmp_path / "log", calls[:made]), fates(made, 12), check)
