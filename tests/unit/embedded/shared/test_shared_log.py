"""A shared log behaves like an unshared one. A second opening in one process is just like another process."""
import asyncio
import errno
import fcntl
import itertools
import os
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.effort import tries
from support.sharing import Watched, people_schema, public_names
from support.waiting import WAIT_S, in_loop, wait_until
from support.wal.typed_entries import commit, replicate

from kudu_storage import Log, Tablet
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    Collected,
    InvalidArgument,
    KuduStorageError,
    LogClosed,
    LogLocked,
    LogPoisoned,
    NotFound,
    NotYetWritten,
    Unsupported,
)
from kudu_storage.wal.log_batches import entry_bytes
from kudu_storage.wal.missing_log import LOCK_NAME
from kudu_storage.wal.options import CODECS
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.retention import RetentionPolicy
from kudu_storage.wal.shared import files
from kudu_storage.wal.shared.anchors import SharedAnchors
from kudu_storage.wal.tools.verify import verify

SMALL = {"segment_size": "16KiB", "compression": "none"}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "log"


@pytest.fixture
def first(path):
    with Log.open(path, create=True, shared=True, **SMALL) as log:
        yield log


@pytest.fixture
def second(path, first):
    with Log.open(path, shared=True, **SMALL) as log:
        yield log


def outcome_of(act):
    try:
        return act()
    except KuduStorageError as error:
        return type(error)


def use_everything(log):
    """Yield the results of all methods, without what depends on the time or the path."""
    async def append_in_a_loop():
        tokens = await log.aappend(b"4"), await log.aappend_many([b"5", b"6"]), await log.append(b"7")
        return [(token.first, token.last) for token in tokens]

    token = log.append(bytearray(b"1")).wait()
    yield token.first, token.last, token.done, repr(token)
    yield log.append_many(memoryview(b"23").cast("B", (2, 1))).wait(WAIT_S).last
    yield asyncio.run(append_in_a_loop())
    yield asyncio.run(log.alast()), asyncio.run(log.aconsumer("mail", from_index=8)).name
    log.term = 2
    yield log.append_replicate(replicate(2, 8, payload=b"8")).wait().last, log.append_commit(commit(2, 8)).wait().last
    yield log.append_entries(entry_bytes(1, replicate(2, 9, payload=b"9").SerializeToString())).wait().last
    log.flush(), log.sync(), log.refresh(), log.set_schema(people_schema(), 1)
    yield log.first_index, log.last, log.durable, log.term, log.may_have_lost_tail, os.path.basename(log.path)
    yield [(entry.term, entry.index, bytes(entry)) for entry in log.read(2, max_bytes=3)], bytes(log.get(9))
    yield list(log.payloads(7)), [bytes(entry) for entry in log.tail(8, timeout=0)], len(log.read_batches(1, 3, 1000))
    yield [(block.first_index, block.data, list(block.offsets)) for block in log.payload_blocks(7)]
    with log.consumer("mail", from_index=8, timeout=0) as mail:
        yield next(mail).index, mail.commit(), log.consumers(), log.stats()["consumers"]
    yield log.backup(f"{log.path}.backup").last, asyncio.run(log.abackup(f"{log.path}.backup")).copied_bytes
    log.reset_consumer("mail", 2)
    yield log.consumers(), outcome_of(lambda: log.reset_consumer("mail", 99))
    log.truncate_after(7)
    log.drop_consumer("mail")
    for _ in range(4):
        log.append(random.Random(1).randbytes(10_000)).wait()
    with log.anchor(2, "audit") as anchor:
        yield len(log.gc_plan().remove), "audit" in log.gc().blocked_by, anchor.index
    yield log.gc().blocked_by, log.first_index, len(log.segments()), log.bytes_from([log.last.index])[0] > 0
    for refused in (lambda: log.append("text"), lambda: log.append_many([]), lambda: log.get(1), lambda: log.get(99),
                    lambda: log.get("1"), lambda: list(log.read(99)), lambda: next(log.tail(1)),
                    lambda: log.anchor(1, "late"), lambda: log.drop_consumer("mail"), lambda: log.append(b"").wait("1"),
                    lambda: log.append_replicate(replicate(2, 99)), lambda: setattr(log, "term", 1),
                    lambda: log.flush_archive(60)):
        yield outcome_of(refused)
    yield outcome_of(lambda: log.reset_archive())
    log.close(), asyncio.run(log.aclose())
    yield [outcome_of(act) for act in (lambda: log.append(b"x"), lambda: log.get(11), log.flush, log.close)]


@pytest.mark.parametrize("role", ["first", "second"])
def test_every_method_does_what_it_does_on_an_unshared_log(role, request, tmp_path):
    shared = request.getfixturevalue(role)
    for refused in lambda: shared.writer, lambda: shared.prepare_batches(1, 1, 1, None):
        with pytest.raises(Unsupported, match="shared=True"):
            refused()
    watched = Watched(shared)
    assert list(use_everything(watched)) == list(use_everything(Log.open(tmp_path / "b/log", create=True, **SMALL)))
    assert public_names(Log) - watched.used == {"open", "aopen", "writer", "prepare_batches"}


class Alternating:
    """Passes each call to the other of two openings."""

    def __init__(self, *logs) -> None:
        vars(self).update(logs=logs, turns=itertools.cycle(logs))

    def __getattr__(self, name):
        return getattr(next(self.turns), name)

    def __setattr__(self, name, value):
        setattr(next(self.turns), name, value)

    def close(self):
        for log in self.logs:
            log.close()


@pytest.mark.parametrize("options", [{}, {"compression": "zlib"}, {"compression": "snappy"}, {"key": bytes(32)}])
def test_it_makes_no_difference_which_process_is_asked(path, tmp_path, options):
    logs = [Log.open(path, create=True, shared=True, **SMALL | options) for _ in range(2)]
    unshared = Log.open(tmp_path / "b/log", create=True, **SMALL | options)
    assert list(use_everything(Alternating(*logs))) == list(use_everything(unshared))


# -- opening and closing -----------------------------------------------------------------------------------------------
def test_shared_and_unshared_openings_exclude_each_other_and_name_the_option(path):
    for first, second in (True, False), (False, True):
        with Log.open(path, create=True, shared=first), pytest.raises(LogLocked, match="shared=True"):
            Log.open(path, shared=second)


def test_an_opening_that_does_not_fit_the_others_is_refused(path, first):
    with pytest.raises(InvalidArgument, match="durability 'fsync'"):
        Log.open(path, shared=True, durability="os")
    with pytest.raises(InvalidArgument, match="belongs to tablet"):
        Log.open(path, shared=True, tablet_id="f" * 32)
    with pytest.raises(InvalidArgument, match="not empty"):
        Tablet.open(path, create=people_schema(), shared=True)
    with pytest.raises(InvalidArgument, match="exclude each other"):
        Log.open(path, shared=True, read_only=True)
    assert first.append(b"still open").wait().last.index == 1


def test_a_shared_tablets_directory_is_refused(path):
    with Tablet.create(path, people_schema(), shared=True), pytest.raises(InvalidArgument, match="to tablets"):
        Log.open(path, create=True, shared=True)


def test_another_format_of_the_page_is_refused(path, first, monkeypatch):
    monkeypatch.setattr(files, "FORMAT", 1)
    with pytest.raises(Unsupported, match="incompatible release"):
        Log.open(path, shared=True)


def test_a_directory_without_a_log_is_left_empty(tmp_path):
    with pytest.raises(NotFound):
        Log.open(tmp_path, shared=True)
    assert not os.listdir(tmp_path)


def test_the_first_process_trusts_nothing_in_the_lock_file(path):
    luck = random.Random(1)
    Log.open(path, create=True).close()
    for count in range(1, tries(20)):
        (path / LOCK_NAME).write_bytes(luck.randbytes(luck.choice([1, 2000, 5000, 600_000])))
        with Log.open(path, shared=True) as first, Log.open(path, shared=True) as second:
            assert first.append(b"x").wait().last == second.last == (1, count) and not first.stats()["anchors"]


def test_no_second_set_of_writers_arises_from_a_removed_or_linked_lock_file(path, tmp_path, first):
    first.append(b"1").wait()
    shutil.copytree(path, tmp_path / "linked", copy_function=os.link)
    with pytest.raises(LogLocked, match="hard links"):
        Log.open(tmp_path / "linked", shared=True)
    (path / LOCK_NAME).unlink()
    for shared in (False, True, False):
        with pytest.raises(LogLocked, match="was removed"):
            Log.open(path, shared=shared)
    assert first.append(b"2").wait().last.index == 2


def test_only_the_last_process_closes_the_segment(path, first, second):
    first.append(b"1").wait()
    first.close()
    assert [segment.is_open for segment in second.segments()] == [True]
    second.close()
    assert [bool(segment.footer) for segment in verify(path).segments] == [True]


def test_the_segment_is_closed_if_the_last_two_processes_leave_at_once(path, first, second, monkeypatch):
    first.append(b"1").wait()
    participants = first._backend.writable()._files.participants
    monkeypatch.setattr(participants, "leave", lambda leave=participants.leave: second.close() or leave())
    first.close()
    assert [bool(segment.footer) for segment in verify(path).segments] == [True]


def test_a_backup_that_was_shared_for_reading_is_brought_up_to_date(path, first):
    first.append(b"1").wait()
    first.backup(copy := f"{path}.backup")
    Log.open(copy, shared=True).close()
    first.append(b"2").wait()
    assert first.backup(copy).last.index == 2


def test_a_dropped_log_leaves_no_thread_and_no_anchor(path, first):
    for _ in range(4):
        first.append(bytes(10_000)).wait()
    before = len(os.listdir("/proc/self/fd"))
    second = Log.open(path, shared=True)
    anchor = second.anchor(1, "forgotten")
    assert "forgotten" in str(first.gc_plan().blocked_by) and first.stats()["anchors"] == 1
    del second, anchor
    assert "forgotten" not in str(first.gc_plan().blocked_by) and len(os.listdir("/proc/self/fd")) == before


def test_closing_writes_the_appends_in_flight(first, second):
    tokens = [second.append(b"%d" % number) for number in range(2000)]
    second.close()
    assert all(token.done for token in tokens)
    assert list(first.payloads()) == [b"%d" % number for number in range(2000)]


# -- settings ----------------------------------------------------------------------------------------------------------
def codecs_in(path):
    def codec_of(file):
        with open_segment(file.path) as segment:
            return segment.codec

    return list(map(codec_of, list_segments(str(path))))


def test_the_first_process_sets_the_options_until_it_leaves(path):
    kept = RetentionPolicy(segments_min=9)
    with Log.open(path, create=True, shared=True, retention=kept, **SMALL) as first, \
            Log.open(path, shared=True, compression="zlib") as second:
        for _ in range(3):
            second.append(bytes(10_000)).wait()
        assert not second.gc().segments and codecs_in(path) == [CODECS["none"]] * 3
        first.close()
        assert second.gc().segments == 2
        second.append(bytes(10_000)).wait()
        assert codecs_in(path) == [CODECS["none"], CODECS["zlib"]] and len(list(second.payloads())) == 2


def test_a_schema_and_a_term_outlast_the_process_that_set_them_and_are_encrypted(path):
    first, second = (Log.open(path, create=True, shared=True, key=bytes(32)) for _ in range(2))
    first.set_schema(people_schema(), 7)
    first.term = 3
    first.close()
    assert second.append(b"x").wait().last == (3, 1) and b"name".hex().encode() not in (path / LOCK_NAME).read_bytes()
    with open_segment(list_segments(str(path))[0].path) as segment:
        assert segment.header.schema_version == 7
    second.close()


def test_an_empty_log_begins_where_its_first_process_says(path):
    with Log.open(path, create=True, shared=True, begin=OpId(4, 40)) as first, Log.open(path, shared=True) as second:
        first._backend.writable().writer.poison(errno.EIO)        # It is recovered before it has an entry.
        assert second.append(b"x").wait().last == (4, 41)


def test_any_process_runs_automatic_log_gc(path, first):
    with Log.open(path, shared=True, auto_gc=True):
        for _ in range(4):
            first.append(bytes(10_000)).wait()
        wait_until(lambda: first.first_index > 1)


# -- large and many ----------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("compression", ["none", "lz4", "zlib"])
@pytest.mark.parametrize("durability", ["fsync", "os", "interval:2ms"])
def test_threads_of_several_processes_keep_their_order(path, compression, durability):
    def write(name):
        with Log.open(path, create=True, shared=True, segment_size="16KiB", queue_size="16KiB", when_full="wait",
                      compression=compression, durability=durability) as log:
            all_open.wait(WAIT_S)
            batches = [[b"%d %d" % (name, n) * (n % 50 + 1), b""][:n % 2 + 1] for n in range(60 * (name + 1))]
            tokens = [log.append_many(batch).wait() if len(batch[0]) % 7 == 0 else log.append_many(batch)
                      for batch in batches]
            return [(token.first.index, token.last.index, batch) for token, batch in zip(tokens, batches, strict=True)]

    all_open = threading.Barrier(4)
    with ThreadPoolExecutor(4) as pool:
        written = list(pool.map(write, range(4)))
    with Log.open(path) as log:
        entries = [(bytes(entry), entry.timestamp) for entry in log.read()]
    assert len(entries) == 900 and [stamp for _, stamp in entries] == sorted(stamp for _, stamp in entries)
    for own in written:
        assert own == sorted(own)
        assert all([payload for payload, _ in entries[first - 1:last]] == batch for first, last, batch in own)
    assert not verify(path).problems


@in_loop
async def test_a_cancelled_task_leaves_its_append_and_its_reader_usable(first, second):
    follower = second.tail()
    for task in [asyncio.ensure_future(step) for step in (anext(follower), second.aappend(b"1"))]:
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
    await first.append(b"2")
    assert sorted([bytes(await anext(follower)) for _ in range(2)]) == [b"1", b"2"]


@pytest.mark.simulated
@pytest.mark.parametrize("durability", ["fsync", "os"])
@pytest.mark.parametrize("read", [next, lambda follower: asyncio.run(anext_of(follower))], ids=["thread", "task"])
def test_an_entry_of_another_process_wakes_a_reader_at_once(path, durability, read):
    with Log.open(path, create=True, shared=True, durability=durability) as first, \
            Log.open(path, shared=True, durability=durability) as second, ThreadPoolExecutor(1) as thread:
        follower = second.tail()
        for number in range(5):
            entry = thread.submit(read, follower)
            time.sleep(0.03)
            began = time.monotonic()
            first.append(b"%d" % number)
            assert bytes(entry.result()) == b"%d" % number and time.monotonic() - began < 0.02


async def anext_of(follower):
    return await anext(follower)


# -- what another process removes --------------------------------------------------------------------------------------
def fill(log, count):
    for number in range(count):
        log.append(b"%-5000d" % number)
    log.flush()


def test_readers_consumers_and_anchors_outlast_other_processes(path, first, second):
    fill(first, 300)
    reader, follower, mail = second.read(), second.tail(), second.consumer("mail")
    assert [next(iterator).index for iterator in (reader, follower, mail)] == [1, 1, 1]
    with second.anchor(1, "audit") as anchor, Log.open(path, shared=True) as third:
        first.close()
        third.append(b"after").wait()
        assert [entry.index for entry in reader] == list(range(2, 301))
        for iterator in follower, mail:
            assert [next(iterator).index for _ in range(300)] == list(range(2, 302))
        mail.commit()
        assert third.consumers()["mail"].lag == 0 and "audit" in third.gc().blocked_by and third.first_index == 1
        anchor.move_to(200)
        assert third.gc().segments and 190 < second.first_index <= 200
        with pytest.raises(Collected):
            anchor.move_to(100)
        assert anchor.index == 200 and not third.gc().segments


def test_a_reader_notices_the_log_gc_of_another_process(first, second):
    fill(first, 12)
    reader = second.read()
    assert next(reader).index == second.get(1).index == 1
    first.gc()
    for read in lambda: list(reader), lambda: second.get(1):
        with pytest.raises(Collected):
            read()


@pytest.mark.parametrize("replace", [False, True])
def test_no_reader_goes_on_in_another_history(first, second, replace):
    fill(second, 12)
    early, late, mail = second.tail(), second.read(), second.consumer("mail")
    assert [next(reader).index for reader in (early, *[late] * 5, *[mail] * 5)][-1] == second.get(5).index == 5
    if replace:
        first.append_replicate(replicate(2, 4, payload=b"new"), replace=True)
    else:
        mail.commit()
        first.truncate_after(3)
        assert second.consumers()["mail"].position == 4
        first.append(b"new").wait()
    first.append(b"newer").wait()
    for step in lambda: next(late), mail.commit:
        with pytest.raises(NotYetWritten):
            step()
    assert [bytes(next(early)) for _ in range(4)][2:] == [b"new", b"newer"] and bytes(second.get(5)) == b"newer"


@pytest.mark.parametrize(("call", "module", "name"), [("gc", os, "pread"), ("gc_plan", os, "pread"),
                                                      ("gc", fcntl, "fcntl"), ("stats", fcntl, "fcntl")])
def test_a_call_that_another_threads_close_overtakes_raises_log_closed(first, second, monkeypatch, call, module, name):
    def close_first(*arguments):
        monkeypatch.undo()
        first.close()
        return getattr(module, name)(*arguments)

    fill(first, 12)
    with second.anchor(1, "audit"):
        first.gc()
        monkeypatch.setattr(module, name, close_first)
        with pytest.raises(LogClosed):
            getattr(first, call)()


def test_an_anchor_that_comes_after_the_plan_of_log_gc_holds(first, second, monkeypatch):
    def raise_floor_late(registry, index):
        anchors.append(second.anchor(5, "late"))
        return raise_floor(registry, index)

    anchors, raise_floor = [], SharedAnchors.raise_floor
    monkeypatch.setattr(SharedAnchors, "raise_floor", raise_floor_late)
    fill(first, 12)
    assert "late" in first.gc().blocked_by and second.first_index == 4
    second.anchor(4, "early").release()


@pytest.mark.parametrize("shared", [False, True])
def test_a_reader_goes_on_after_a_truncation_of_entries_that_it_had_not_read(path, shared):
    with Log.open(path, create=True, shared=shared) as log:
        log.append_many([b"1", b"2", b"3"]).wait()
        follower = log.tail(timeout=0)
        assert bytes(next(follower)) == b"1"
        log.truncate_after(1)
        log.append_many([b"4", b"5", b"6"]).wait()
        assert list(map(bytes, follower)) == [b"4", b"5", b"6"]


def test_calls_fail_while_the_directory_is_away_and_succeed_afterwards(path, tmp_path, first):
    first.append(bytes(10_000)).wait()
    shutil.move(path, tmp_path / "elsewhere")
    for _ in range(2):
        with pytest.raises(KuduStorageError) as raised:
            first.append(bytes(10_000)).wait()
        assert not isinstance(raised.value, LogClosed) and not path.exists()
    shutil.move(tmp_path / "elsewhere", path)
    assert first.append(b"2").wait().last.index == 2
    with pytest.raises(LogPoisoned, match="deleted or replaced"):
        first.flush()
