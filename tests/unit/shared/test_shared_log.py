"""A shared log in one process: a guest behaves like an unshared log, and goes on when its owner leaves."""
from __future__ import annotations

import asyncio
import errno
import gc
import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.sharing import Watched, is_owner, people_schema, public_names, responses_lost
from support.waiting import WAIT_S, in_loop, wait_until
from support.wal.typed_entries import commit, replicate

from kudu_storage import Log, Tablet
from kudu_storage.errors import (
    InvalidArgument,
    KuduStorageError,
    LogBackpressure,
    LogClosed,
    LogLocked,
    LogPoisoned,
    NotFound,
    OutcomeUnknown,
    Unsupported,
    WaitTimeout,
)
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME, OWNER_SOCKET_NAME
from kudu_storage.shared import election
from kudu_storage.wal.log_batches import entry_bytes

SMALL = {"segment_size": "16KiB", "compression": "none"}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "log"


@pytest.fixture
def owner(path):
    with Log.open(path, create=True, shared=True, **SMALL) as log:
        yield log


@pytest.fixture
def guest(path, owner):
    with Log.open(path, shared=True, **SMALL) as log:
        assert is_owner(owner) and not is_owner(log)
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
        log.append(bytes(10_000)).wait()
    with log.anchor(2, "audit") as anchor:
        yield len(log.gc_plan().remove), "audit" in log.gc().blocked_by, anchor.index
    yield log.gc().blocked_by, log.first_index, len(log.segments()), log.bytes_from([log.last.index])[0] > 0
    for refused in (lambda: log.append("text"), lambda: log.append_many([]), lambda: log.get(1), lambda: log.get(99),
                    lambda: log.get("1"), lambda: list(log.read(99)), lambda: next(log.tail(1)),
                    lambda: log.anchor(1, "late"), lambda: log.drop_consumer("mail"), lambda: log.append(b"").wait("1"),
                    lambda: log.append_replicate(replicate(2, 99)), lambda: setattr(log, "term", 1),
                    lambda: log.flush_archive(60)):
        yield outcome_of(refused)
    log.close()
    yield [outcome_of(act) for act in (lambda: log.append(b"x"), lambda: log.get(11), log.flush, log.close)]


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_every_method_does_what_it_does_on_an_unshared_log(role, request, tmp_path):
    shared = request.getfixturevalue(role)
    for refused in lambda: shared.writer, lambda: shared.prepare_batches(1, 1, 1, None):
        with pytest.raises(Unsupported, match="shared=True"):
            refused()
    watched = Watched(shared)
    assert list(use_everything(watched)) == list(use_everything(Log.open(tmp_path / "b/log", create=True, **SMALL)))
    assert public_names(Log) - watched.used == {"open", "aopen", "writer", "prepare_batches"}


# -- opening and closing -----------------------------------------------------------------------------------------------
def test_shared_and_unshared_openings_exclude_each_other_and_name_the_option(path):
    for first, second in (True, False), (False, True):
        with Log.open(path, create=True, shared=first), pytest.raises(LogLocked, match="shared=True"):
            Log.open(path, shared=second)
    assert not {OWNER_LOCK_NAME, OWNER_SOCKET_NAME} & set(os.listdir(path))


def test_an_opening_that_does_not_fit_the_owners_is_refused(path, owner):
    with pytest.raises(InvalidArgument, match="durability 'fsync'"):
        Log.open(path, shared=True, durability="os")
    with pytest.raises(InvalidArgument, match="belongs to tablet"):
        Log.open(path, shared=True, tablet_id="f" * 32)
    with pytest.raises(InvalidArgument, match="as a log, not as a tablet"):
        Tablet.open(path, create=people_schema(), shared=True)
    with pytest.raises(InvalidArgument, match="exclude each other"):
        Log.open(path, shared=True, read_only=True)
    assert owner.append(b"still open").wait().last.index == 1


def test_another_protocol_version_is_refused(path, owner, monkeypatch):
    monkeypatch.setattr(election, "PROTOCOL_VERSION", 0)
    with pytest.raises(Unsupported, match="incompatible release"):
        Log.open(path, shared=True)


def test_a_directory_without_a_log_is_left_empty(tmp_path):
    with pytest.raises(NotFound):
        Log.open(tmp_path, shared=True)
    assert not os.listdir(tmp_path)


def test_a_path_may_be_longer_than_a_socket_address(tmp_path):
    path = tmp_path / ("long" * 50)
    with Log.open(path, create=True, shared=True), Log.open(path, shared=True) as guest:
        assert guest.append(b"x").wait().last.index == 1 and not is_owner(guest)


@pytest.mark.parametrize(("directory_mode", "socket_mode"), [(0o755, 0o200), (0o775, 0o220), (0o777, 0o222)])
def test_the_socket_admits_those_who_may_write_the_directory(path, directory_mode, socket_mode):
    path.mkdir()
    path.chmod(directory_mode)
    with Log.open(path, create=True, shared=True):
        assert (path / OWNER_SOCKET_NAME).stat().st_mode & 0o777 == socket_mode


def test_a_default_timeout_of_sockets_has_no_effect(path, owner):
    socket.setdefaulttimeout(0)
    try:
        with Log.open(path, shared=True) as guest:
            assert guest.append(b"x").wait().last.index == 1
    finally:
        socket.setdefaulttimeout(None)


def test_a_dropped_guest_leaves_no_socket_and_no_anchor(path, owner):
    for _ in range(4):
        owner.append(bytes(10_000)).wait()
    guest = Log.open(path, shared=True)
    anchor = guest.anchor(1, "forgotten")
    assert "forgotten" in str(owner.gc_plan().blocked_by)
    del guest, anchor
    gc.collect()
    wait_until(lambda: not owner._membership.local.connections and "forgotten" not in str(owner.gc_plan().blocked_by))


def test_the_owner_runs_automatic_log_gc(path):
    with Log.open(path, create=True, shared=True, auto_gc=True, **SMALL), Log.open(path, shared=True) as guest:
        for _ in range(4):
            guest.append(bytes(10_000)).wait()
        wait_until(lambda: guest.first_index > 1)


def test_closing_writes_the_appends_in_flight(owner, guest):
    tokens = [guest.append(b"%d" % number) for number in range(2000)]
    guest.close()
    assert all(token.done for token in tokens)
    assert list(owner.payloads()) == [b"%d" % number for number in range(2000)]


# -- large and many ----------------------------------------------------------------------------------------------------
def test_messages_may_be_larger_than_the_socket_buffers(tmp_path):
    payloads = [bytes([number]) * (1 << 20) for number in range(6)]
    with Log.open(tmp_path, create=True, shared=True), Log.open(tmp_path, shared=True, when_full="wait") as guest:
        for payload in payloads:
            guest.append(payload)
        guest.flush()
        assert list(guest.payloads()) == payloads


def test_a_guests_queue_is_bounded(path, owner, monkeypatch):
    with Log.open(path, shared=True, queue_size="16KiB") as guest, responses_lost(monkeypatch) as was_lost:
        token = guest.append(bytes(10_000))
        assert was_lost.wait(WAIT_S)
        with pytest.raises(LogBackpressure):
            guest.append(bytes(10_000))
        with pytest.raises(WaitTimeout):
            token.wait(0)
        owner.close()
        assert token.wait().last.index == 1


def test_threads_of_several_guests_keep_their_order_while_owners_leave(path, owner):
    def write(name):
        with Log.open(path, shared=True) as log:
            tokens = [log.append(b"%d %d" % (name, number)) for number in range(40 * (name + 1))]
            owner.close()
            return [token.wait().last.index for token in tokens]

    with ThreadPoolExecutor(4) as pool:
        indexes = list(pool.map(write, range(4)))
    with Log.open(path) as log:
        assert log.last.index == 400
        for name, own in enumerate(indexes):
            assert own == sorted(own)
            assert [bytes(log.get(index)) for index in own] == [b"%d %d" % (name, n) for n in range(len(own))]


@in_loop
async def test_a_cancelled_task_leaves_its_append_and_its_reader_usable(owner, guest):
    follower = guest.tail()
    for task in [asyncio.ensure_future(step) for step in (anext(follower), guest.aappend(b"1"))]:
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
    await guest.append(b"2")
    assert [bytes(await anext(follower)) for _ in range(2)] == [b"1", b"2"]


# -- a change of the owner ---------------------------------------------------------------------------------------------
def test_a_write_whose_response_was_lost_is_not_repeated(owner, guest, monkeypatch):
    with responses_lost(monkeypatch) as was_lost:
        tokens = [guest.append_many([b"a", b"b"]), guest.append(b"c")]
        assert was_lost.wait(WAIT_S)
        owner.close()
        assert [(token.first.index, token.last.index) for token in tokens] == [(1, 2), (3, 3)]
    assert list(guest.payloads()) == [b"a", b"b", b"c"]
    wait_until(lambda: is_owner(guest))


def test_a_write_whose_index_went_to_another_entry_is_repeated(owner, guest, monkeypatch):
    with responses_lost(monkeypatch) as was_lost:
        token = guest.append(b"lost")
        assert was_lost.wait(WAIT_S)
        owner.truncate_after(0)
        owner.append(b"other").wait()
        owner.close()
        assert token.last.index == 2
    assert list(guest.payloads()) == [b"other", b"lost"]


def test_a_write_that_log_gc_has_removed_has_an_unknown_outcome(owner, guest, monkeypatch):
    with responses_lost(monkeypatch) as was_lost:
        token = guest.append(bytes(10_000))
        assert was_lost.wait(WAIT_S)
        for _ in range(4):
            owner.append(bytes(10_000)).wait()
        owner.gc()
        owner.close()
        with pytest.raises(OutcomeUnknown, match="log GC"):
            token.wait()
    assert guest.last.index == 5


def test_a_truncation_whose_response_was_lost_is_not_repeated(owner, guest, monkeypatch):
    owner.append_many([b"1", b"2"]).wait()
    with ThreadPoolExecutor(1) as pool, responses_lost(monkeypatch) as was_lost:
        truncation = pool.submit(guest.truncate_after, 1)
        assert was_lost.wait(WAIT_S)
        owner.append(b"3").wait()
        owner.close()
        assert isinstance(truncation.exception(), OutcomeUnknown)
    assert list(guest.payloads()) == [b"1", b"3"]


def test_readers_consumers_and_anchors_go_on_with_the_next_owner(path, owner, guest):
    for number in range(300):
        owner.append(b"%d" % number + bytes(5000))
    owner.flush()
    reader, follower, mail = guest.read(), guest.tail(), guest.consumer("mail")
    assert [next(iterator).index for iterator in (reader, follower, mail)] == [1, 1, 1]
    with guest.anchor(1, "audit"), Log.open(path, shared=True) as third:
        owner.close()
        third.append(b"after").wait()
        assert [entry.index for entry in reader] == list(range(2, 301))
        for iterator in follower, mail:
            assert [next(iterator).index for _ in range(300)] == list(range(2, 302))
        mail.commit()
        assert third.consumers()["mail"].lag == 0
        wait_until(lambda: "audit" in third.gc().blocked_by)
        assert third.first_index == 1


@pytest.mark.parametrize("durability", ["fsync", "os"])
@pytest.mark.parametrize("first", [0, 1])
def test_a_poisoned_log_is_reopened_and_reports_a_possible_loss_once(path, durability, first):
    owner, guest = logs = [Log.open(path, create=True, shared=True, durability=durability) for _ in range(2)]
    owner.append(b"1").wait(), guest.append(b"2").wait()
    owner._membership.local.log.writer.poison(errno.EIO)
    logs[first].append(b"3").wait(), logs[1 - first].append(b"4").wait()
    assert [outcome_of(log.sync) for log in logs] == [LogPoisoned, None if durability == "fsync" else LogPoisoned]
    assert list(guest.payloads()) == [b"1", b"2", b"3", b"4"]
    guest.close(), owner.close()


def test_calls_fail_while_the_log_cannot_be_opened_and_succeed_afterwards(path, tmp_path, owner, guest):
    guest.append(b"1").wait()
    shutil.move(path, tmp_path / "elsewhere")
    owner.close()
    with pytest.raises(KuduStorageError) as raised:
        guest.append(b"refused").wait()
    assert not isinstance(raised.value, LogClosed | OutcomeUnknown) and not path.exists()
    shutil.move(tmp_path / "elsewhere", path)
    guest.append(b"2").wait()
    assert list(guest.payloads()) == [b"1", b"2"]
