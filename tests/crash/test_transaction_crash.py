"""Transactions and increments under power failures, a full disk, Ctrl-C, forks and killed processes."""
import contextlib
import errno
import functools
import multiprocessing
import os
import signal

import pytest
from support.effort import some
from support.files.crash_disk import CrashedDirectory, each_state, fates
from support.interrupts import interrupted, line_count
from support.tablet.accounts import balances, new_accounts, transfer
from support.waiting import WAIT_S

from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.embedded.shared import connection
from kudu_storage.errors import NoSpace, TabletClosed, TransactionAborted
from kudu_storage.tablet.writes.sole_leader import SoleLeader

pytestmark = pytest.mark.real_time
FORK = multiprocessing.get_context("fork")


@contextlib.contextmanager
def forked(function):
    process = FORK.Process(target=function)
    process.start()
    try:
        yield process
    finally:
        process.kill()
        process.join()


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


def test_a_crash_at_any_call_keeps_all_of_a_transaction_or_nothing(tmp_path):
    def check(acknowledged, path, *_):
        with Tablet.open(path, maintenance="manual") as again:
            assert balances(again) in ([n] * (2 + n) for n in (acknowledged, acknowledged + 1))

    disk, root, ends = RecordingDisk(), tmp_path / "t", []
    root.mkdir()
    with new_accounts(root, disk=disk, segment_size="16KiB", compression="none") as tablet:
        first = len(disk)
        for n in range(1, 4):
            with tablet.transaction() as t:
                for key in range(1, 3 + n):
                    t.upsert((key, n, "x" * 2000))
            ends.append(len(disk))
            if n < 3:       # The second flush has the new row of a transaction, but not its changes of older rows.
                tablet.maintenance.flush_memory()
    calls = disk.calls()
    for made in some(range(first, len(calls) + 1), 30):
        each_state(CrashedDirectory(root, calls[:made]), fates(made, 1),
                   functools.partial(check, sum(end <= made for end in ends)))


def test_a_full_disk_leaves_nothing(tmp_path):
    disk = RecordingDisk()
    with new_accounts(tmp_path, disk=disk) as tablet:
        disk.fail("write", 1, errno.ENOSPC, partial=9, onwards=True)
        with pytest.raises(NoSpace):
            transfer(tablet)
        disk.fail("write", 0, 0)
        transfer(tablet)
    with Tablet.open(tmp_path) as tablet:
        assert balances(tablet) == [-1, 1]


@pytest.mark.parametrize("shared", [False, True])
def test_ctrl_c_at_any_line_leaves_all_or_nothing_and_blocks_no_writer(tmp_path, shared):
    with new_accounts(tmp_path, durability="os", shared=shared) as owner, \
            Tablet.open(tmp_path, durability="os", shared=True) if shared else owner as tablet:
        run = functools.partial(transfer, tablet)
        for line in range(1, line_count(run) + 1):
            interrupted(run, line)
            assert tablet.increment(1, {"n": 0}, timeout=WAIT_S)["n"] == -tablet.get(2)["n"]


@pytest.mark.parametrize("shared", [False, True])
def test_a_forked_child_can_neither_commit_nor_abort(tmp_path, shared):
    def child():
        with pytest.raises(TabletClosed, match="fork"):
            t.__exit__(None, None, None)

    with new_accounts(tmp_path, shared=shared) as owner, Tablet.open(tmp_path, shared=True) if shared else owner as one:
        with one.transaction() as t:
            t.increment(1, {"n": 1})
            with forked(child) as process:
                process.join(WAIT_S)
            assert (process.exitcode, balances(one)) == (0, [0, 0])
        assert balances(one) == [1, 0]


def test_a_killed_guest_leaves_nothing_and_blocks_no_writer(tmp_path):
    def guest():
        with tablet.transaction() as t:
            t.delete(1)
            die()

    with new_accounts(tmp_path, shared=True) as tablet, forked(guest) as process:
        process.join(WAIT_S)
        assert (process.exitcode, tablet.increment(1, {"n": 1}, timeout=WAIT_S)) == (-signal.SIGKILL, {"n": 1})


@pytest.mark.parametrize("step", ["received", "announced", "written"])
@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_write_takes_effect_once_whenever_its_owner_is_killed(tmp_path, step, is_transaction):
    def own():
        with new_accounts(tmp_path, shared=True):
            send = connection.send_numbers
            connection.send_numbers = {"received": die, "announced": lambda *given: die(send(*given))}.get(step, send)
            SoleLeader.settle = die
            is_ready.set()
            signal.pause()

    is_ready = FORK.Event()
    with forked(own):
        assert is_ready.wait(WAIT_S)
        with Tablet.open(tmp_path, shared=True) as tablet:
            if is_transaction and step != "written":
                with pytest.raises(TransactionAborted):
                    transfer(tablet)
            if is_transaction:
                transfer(tablet)
            else:
                assert tablet.increment(2, {"n": 1}) == {"n": 1}
            assert balances(tablet) == [-is_transaction, 1]
