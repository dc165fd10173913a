"""`wal repair` fills a log from other copies of it, and never from another log or history."""
import json
import os
import random
import shutil

import pytest
from support.commands import run_ours
from support.wal.stored_faults import drop_manifests

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, LogLocked
from kudu_storage.keys import readable_with
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.tools.offline_log import OfflineLog
from kudu_storage.wal.tools.repair import repair
from kudu_storage.wal.tools.verify import verify

ID = "ab" * 16
KEY = b"k" * 32
OPTIONS = {"segment_size": "16KiB", "durability": "os"}
SCHEMA = schema_of({"id": "int64 key", "value": "binary"})


def opened(path, **options):
    return Log.open(path, **{"create": True, "tablet_id": ID, **OPTIONS, **options})


def value(name):
    return random.Random(name).randbytes(1500)


def append(log, history, count):
    for _ in range(count):
        log.append(value(f"{history} {log.last.index + 1}")).wait()


def copy(source, target):
    return shutil.copytree(source, target, ignore=shutil.ignore_patterns("index.*", ".kudutmp*"))


def segments(path):
    return sorted(path.glob("wal-*"))


def payloads(path, **options):
    if not segments(path):
        return {}
    assert not verify(path).problems
    with Log.open(path, read_only=True, **options) as log:
        return {entry.index: bytes(entry.payload) for entry in log.read()}


def overwrite(path, offset, data):
    with open(path, "r+b") as file:
        os.pwrite(file.fileno(), data[:max(path.stat().st_size - offset, 0)], offset)


def corrupt(path, name):
    """Corrupt the entry with this value."""
    [(segment, at)] = [(one, at) for one in segments(path) if (at := one.read_bytes().find(value(name)[700:730])) > 0]
    overwrite(segment, at, b"corrupt")


def ranges(found):
    return [(one.first_index, one.last_index) for one in found]


FAULTS = {
    "missing": lambda path: path.unlink(),
    "empty": lambda path: os.truncate(path, 0),
    "cut": lambda path: os.truncate(path, path.stat().st_size // 2),
    "zeroed start": lambda path: overwrite(path, 0, bytes(4096)),
    "zeroed middle": lambda path: overwrite(path, 4096, bytes(4096)),
    "zeroed end": lambda path: overwrite(path, max(path.stat().st_size - 2000, 0), bytes(2000)),
    "garbage": lambda path: overwrite(path, 1000, value("garbage")),
}


# -- backups and archives ----------------------------------------------------------------------------------------------
@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
@pytest.mark.parametrize("place", [0, 1, -1])
@pytest.mark.parametrize("fault", FAULTS)
def test_an_archive_fills_any_segment(tmp_path, fault, place, key):
    path, out = tmp_path / "log", tmp_path / "out"
    with opened(path, archive=tmp_path / "archive", key=key) as log:
        append(log, "a", 38)
    expected, intact = payloads(path, key=key), [one.read_bytes() for one in segments(path)]
    FAULTS[fault](segments(path)[place])
    report = repair(path, out, sources=[tmp_path / "archive"])
    assert report.complete and report.filled and payloads(out, key=key) == expected
    assert sorted(piece.action for piece in report.pieces) == ["copied"] * 3 + ["repaired"]
    assert key or [one.read_bytes() for one in segments(out)] == intact


@pytest.mark.slow
def test_each_flipped_bit_in_a_header_or_footer_is_repaired(tmp_path):
    with opened(path := tmp_path / "log", archive=tmp_path / "archive") as log:
        append(log, "a", 25)
    expected, segment = payloads(path), segments(path)[1]
    intact = segment.read_bytes()
    for at in (*range(130), *range(len(intact) - 30, len(intact))):
        segment.write_bytes(intact)
        overwrite(segment, at, bytes([intact[at] ^ 1 << at % 8]))
        assert repair(path, out := tmp_path / str(at), sources=[tmp_path / "archive"]).complete, at
        assert payloads(out) == expected and (out / segment.name).read_bytes()[:-30] == intact[:-30], at


def test_the_command_says_what_it_has_filled_and_what_is_missing(tmp_path):
    with opened(path := tmp_path / "log") as log:
        append(log, "a", 15)
        log.backup(tmp_path / "backup")
        append(log, "a", 15)
    command = "wal", "repair", str(path), "--from", str(tmp_path / "backup"), "--out"
    corrupt(path, "a 13")
    done = run_ours(*command, str(tmp_path / "complete"))
    assert done.returncode == 0 and len(payloads(tmp_path / "complete")) == 30
    assert f"filled: operations 13 to 13 in wal-000000002, from {tmp_path}/backup/wal-000000002" in done.stdout
    corrupt(path, "a 18")
    done = run_ours(*command, str(tmp_path / "short"), "--report", "json")
    assert done.returncode == 1 and max(payloads(tmp_path / "short")) == 17
    assert [(one["first_index"], one["last_index"]) for one in json.loads(done.stdout)["missing"]] == \
        [(18, 18), (19, 30)]


@pytest.mark.parametrize("shared", [False, True])
def test_a_log_that_is_being_written_is_not_filled(tmp_path, shared):
    with opened(tmp_path / "log", shared=shared) as log:
        append(log, "own", 2)
        log.backup(tmp_path / "backup")
        with pytest.raises(LogLocked):
            repair(tmp_path / "log", tmp_path / "out", sources=[tmp_path / "backup"])
    assert repair(tmp_path / "log", tmp_path / "out", sources=[tmp_path / "backup"]).complete


def test_unusable_sources_are_refused_before_anything_is_written(tmp_path):
    for name, tablet_id in ("log", ID), ("other", "cd" * 16):
        with opened(tmp_path / name, tablet_id=tablet_id) as log:
            append(log, "a", 1)
    for name, text in ("other", "another log"), ("log", "being repaired"):
        with pytest.raises(InvalidArgument, match=text):
            repair(tmp_path / "log", tmp_path / "out", sources=[tmp_path / name])
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("lost", [1, -1])
def test_a_copy_that_was_written_on_its_own_fills_nothing_after_the_fork(tmp_path, lost):
    with opened(path := tmp_path / "log") as log:
        append(log, "a", 5)
    for one, history in (copy(path, tmp_path / "fork"), "b"), (path, "a"):
        with opened(one) as log:
            append(log, history, 15)
    segments(path)[lost].unlink()
    report = repair(path, tmp_path / "out", sources=[tmp_path / "fork"])
    assert not report.filled and ranges(report.missing)[0] == ((6, 15) if lost == 1 else (16, 20))


def test_truncated_entries_do_not_come_back(tmp_path):
    with opened(path := tmp_path / "log") as log:
        log.append_many([value(number) for number in range(8)]).wait()
        log.backup(tmp_path / "backup")
        log.truncate_after(4)
        append(log, "b", 3)
    expected = payloads(path)
    segments(path)[0].unlink()
    report = repair(path, tmp_path / "out", sources=[tmp_path / "backup"])
    assert report.complete and ranges(report.filled) == [(1, 4)] and payloads(tmp_path / "out") == expected


def test_a_log_entry_within_a_payload_is_not_taken_for_the_lost_one(tmp_path):
    with opened(tmp_path / "inner", compression="none") as log:
        append(log, "inner", 2)
    with open_segment(segments(tmp_path / "inner")[0]) as inner:
        start = next(inner.scan()).refs()[1][0]
        entry = inner.read(start, inner.end_offset - start)
    with opened(path := tmp_path / "log", compression="none") as log:
        append(log, "a", 1)
        log.backup(tmp_path / "backup")
        log.append(entry).wait()
        append(log, "a", 1)
    overwrite(segments(path)[0], start + 4, bytes(12))
    assert not repair(path, tmp_path / "out", sources=[tmp_path / "backup"]).complete
    assert list(payloads(tmp_path / "out")) == [1]


# -- other members -----------------------------------------------------------------------------------------------------
def member(path, *terms, committed=0, batch=1, **options):
    """Write a member's log. Each of `terms` is a term with its first and last index, and replaces what it overlaps."""
    with opened(path, **options) as log:
        for place, (term, first, last) in enumerate(terms):
            stays = min([committed, *(later[1] - 1 for later in terms[place + 1:])])
            for start in range(first, last + 1, batch):
                indexes = range(start, min(start + batch, last + 1))
                log.append_replicate(*(
                    pb.ReplicateMsg(id={"term": term, "index": index}, timestamp=term * 1000 + index, op_type=1,
                                    noop_request={"payload_for_tests": value(f"{term}.{index}")})
                    for index in indexes), replace=True).wait()
                for index in range(start, min(indexes[-1], stays) + 1):
                    log.append_commit(pb.CommitMsg(op_type=1, commited_op_id={"term": term, "index": index})).wait()
    return path


@pytest.mark.parametrize("place", [0, 1, -1])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_member_with_other_segments_codec_and_key_fills_any_segment(tmp_path, fault, place):
    path = member(tmp_path / "a", (1, 1, 14), (2, 15, 38), committed=38)
    other = member(tmp_path / "b", (1, 1, 20), (2, 15, 45), committed=45, batch=3, segment_size="24KiB",
                   compression="zlib", key=KEY)
    expected = payloads(path)
    FAULTS[fault](segments(path)[place])
    with readable_with(KEY):
        report = repair(path, tmp_path / "out", sources=[other])
    assert report.complete and payloads(tmp_path / "out") == expected
    assert not any(filled.commits for filled in report.filled)


def test_a_term_of_which_the_log_has_nothing_is_not_taken_from_what_may_be_a_copy_of_the_group(tmp_path):
    path, other = member(tmp_path / "a", (1, 1, 2), committed=2), member(tmp_path / "b", (1, 1, 2), (2, 3, 5))
    member(path, (2, 3, 4))
    segments(path)[-1].unlink()
    assert ranges(repair(path, tmp_path / "out", sources=[other]).missing) == [(3, 4)]


def test_corrupt_members_fill_a_log_together(tmp_path):
    a, b, c = (member(tmp_path / name, (1, 1, 8), committed=8) for name in "abc")
    expected = payloads(a)
    for path, indexes in (a, (3, 4, 5)), (b, (2, 4, 6)), (c, (3, 5)):
        for index in indexes:
            corrupt(path, f"1.{index}")
    assert ranges(repair(a, tmp_path / "short", sources=[b]).missing) == [(4, 4), (5, 8)]
    report = repair(a, tmp_path / "out", sources=[b, c])
    assert report.complete and payloads(tmp_path / "out") == expected
    assert [os.path.dirname(filled.source) for filled in report.filled] == [str(b), str(c), str(b)]


def test_a_lost_replacement_is_filled_from_its_start_and_not_by_a_deposed_leader(tmp_path):
    path = member(tmp_path / "a", (1, 1, 5), (2, 4, 8), committed=3)
    deposed, current = member(tmp_path / "b", (1, 1, 8), committed=3), member(tmp_path / "c", (1, 1, 3), (2, 4, 8))
    expected = payloads(path)
    for index in 4, 5:
        corrupt(path, f"2.{index}")
    assert not repair(path, tmp_path / "short", sources=[deposed]).complete
    report = repair(path, tmp_path / "out", sources=[deposed, current])
    assert report.complete and ranges(report.filled) == [(4, 5)] and payloads(tmp_path / "out") == expected


# -- tablets -----------------------------------------------------------------------------------------------------------
def upsert(tablet, numbers):
    for number in numbers:
        tablet.upsert((number % 17, value(number)))


def rows_after_repair(root, source):
    [log] = root.glob("wals/*")
    done = run_ours("wal", "repair", str(log), "--from", str(source), "--out", str(root.with_name("out")))
    if done.returncode:
        return done.stdout + done.stderr
    shutil.rmtree(log)
    root.with_name("out").rename(log)
    with Tablet.open(root, maintenance="manual", **OPTIONS) as tablet:
        return sorted(tablet.scan().read_all_tuples())


@pytest.mark.parametrize(("source", "lost"), [("backup", 1), ("member", 1), ("member", 4)])
def test_a_tablet_gets_flushed_writes_only_with_its_own_commits(tmp_path, source, lost):
    with Tablet.open(root := tmp_path / "t", create=SCHEMA, maintenance="manual", **OPTIONS) as tablet:
        anchor = tablet.log.anchor(1, "the test")
        upsert(tablet, range(22))
        tablet.flush()
        upsert(tablet, range(22, 42))
        tablet.backup(tmp_path / "backup")
        expected = sorted(tablet.scan().read_all_tuples())
        del anchor
    [path] = root.glob("wals/*")
    with OfflineLog(path) as own, opened(tmp_path / "member", tablet_id=path.name) as log:
        log.append_replicate(*(one.message.replicate for one in own.entries() if one.message.HasField("replicate")))
    segments(path)[lost].unlink()
    found = rows_after_repair(root, tmp_path / source)
    assert "only this replica's backup or archive" in found if (source, lost) == ("member", 1) else found == expected


def test_a_restored_tablet_takes_from_its_original_only_what_the_backup_had(tmp_path):
    with Tablet.open(tmp_path / "original", create=SCHEMA, maintenance="manual", **OPTIONS) as tablet:
        upsert(tablet, range(3))
        tablet.backup(root := tmp_path / "restored")
        upsert(tablet, range(3, 6))
    shared = max(root.glob("wals/*/wal-*"))
    with Tablet.open(root, maintenance="manual", **OPTIONS) as tablet:
        upsert(tablet, range(10, 12))
        expected = sorted(tablet.scan().read_all_tuples())
    shared.unlink()
    assert rows_after_repair(root, tmp_path / "original") == expected


# -- drawn faults ------------------------------------------------------------------------------------------------------
def forked_logs(directory, rng):
    """Return a plain log with its backups, its archive and its other histories."""
    path, sources = directory / "log", [directory / "archive"]
    for step in range(3):
        with opened(path, archive=sources[0]) as log:
            append(log, step, rng.randint(1, 15))
            sources.append(copy(path, directory / f"copy{step}"))
            append(log, step, rng.randint(0, 12))
            if rng.random() < 0.4:
                log.truncate_after(rng.randint(1, log.last.index))
        if rng.random() < 0.4:
            with opened(sources[-1]) as log:
                append(log, f"fork {step}", rng.randint(0, 20))
            if rng.random() < 0.5:
                path, sources[-1] = sources[-1], path
    return path, rng.sample(sources, rng.randint(1, 4))


def raft_logs(directory, rng):
    """Return a member that has all three terms, and others that may lag. All have operations that were replaced."""
    starts = [1, *sorted(rng.sample(range(2, 30), 2)), 31]
    paths = []
    for name in "abc":
        count = 3 if name == "a" else rng.randint(1, 3)
        terms = [(term + 1, starts[term], starts[term + 1] - 1 + rng.choice((0, 2, 9))) for term in range(count)]
        paths.append(member(directory / name, *terms, committed=starts[count] - 1, batch=rng.randint(1, 3)))
    return paths[0], paths[1:]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("make", [forked_logs, raft_logs])
def test_a_filled_log_has_only_its_own_entries_and_a_truthful_report(tmp_path, make, seed):
    rng = random.Random(seed)
    path, sources = make(tmp_path, rng)
    expected, has_manifest = payloads(path), seed % 4
    if not has_manifest:
        drop_manifests(path)
    with OfflineLog(path) as log:
        logged = {entry.message.replicate.noop_request.payload_for_tests for entry in log.entries()}
    for directory in path, *sources:
        files = sorted(directory.rglob("wal-*"))
        for file in rng.sample(files, min(rng.randint(directory == path, 2), len(files) - 1)):
            rng.choice(list(FAULTS.values()))(file)
    report = repair(path, tmp_path / "out", sources=sources)
    found = payloads(tmp_path / "out")
    assert set(found.values()) <= logged
    if has_manifest:
        assert report.complete == (found == expected), report
        assert all(any((first or 0) <= index <= (last or index) for first, last in ranges(report.missing))
                   for index in expected.keys() - found.keys()), report


def test_a_tablet_whose_repaired_log_lacks_a_schema_change_keeps_new_writes(tmp_path):
    with Tablet.create(root := tmp_path / "t", schema_of({"id": "int64 key", "x": "int32"})) as tablet:
        tablet.insert((1, 1))
    with Tablet.open(root, maintenance="manual") as tablet:
        tablet.new_table_alterer().drop_column("x").alter()
        (alterer := tablet.new_table_alterer()).add_column("x", "int32")
        alterer.alter()
    segments(path := root / "wals" / tablet.tablet_id)[-1].unlink()
    assert not repair(path, tmp_path / "out").complete
    assert (tmp_path / "out/.kudu-storage.superblock-generation").exists()
    shutil.rmtree(path)
    os.rename(tmp_path / "out", path)
    with Tablet.open(root, maintenance="manual") as tablet:
        tablet.insert((2, 42))
    with Tablet.open(root) as tablet:
        assert tuple(tablet.get(2)) == (2, 42)
