"""Ctrl-C at any line of a tablet's calls: the tablet goes on or is closed, opens again, and each row is there once.
Calls of signal handlers and finalizers from there finish, or are refused.

Some lines of each call by default. KUDU_STORAGE_INTERRUPTS=200 takes as many, "all" every line; KUDU_STORAGE_SEED=2
others.
"""
import contextlib
import faulthandler
import os
import random
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pyarrow
import pytest
from support.interrupts import interrupted, line_count, with_call_within
from support.waiting import WAIT_S, wait_until

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import KuduStorageError, TabletClosed, WaitTimeout

SAMPLE = os.environ.get("KUDU_STORAGE_INTERRUPTS", "6")
SEED = int(os.environ.get("KUDU_STORAGE_SEED", "1"))
OPTIONS = {"maintenance": "manual", "durability": "os", "block_cache_size": "1MiB"}

ROWS = pyarrow.table({"id": pyarrow.array(range(100, 130)), "v": ["a"] * 30})


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("v", kudu.string)
    return builder.build()


def insert(tablet: Tablet, ids: range, mode: str = "manual") -> None:
    session = tablet.new_session(mode)
    try:
        for number in ids:
            session.apply(session.new_insert({"id": number, "v": str(number)}))
        session.flush()
    except BaseException:
        if mode == "manual":
            session.discard()       # Closing the tablet would raise for the rows of a dropped session.
        raise


def change(tablet: Tablet, ids: range) -> None:
    session = tablet.new_session()
    for number in ids:
        session.apply(session.new_update({"id": number, "v": "changed"}))
    session.flush()


@dataclass
class Case:
    """`before` was acknowledged; a call may add some of `may`, and each row has `v` or what a change made of it."""

    prepare: Callable[[Tablet], object]
    call: Callable[[Tablet], object]
    before: int
    may: range = range(0)


def rowsets(tablet: Tablet) -> None:
    """Two that overlap, the first with changes in files and in memory."""
    insert(tablet, range(0, 40, 2))
    tablet.flush()
    insert(tablet, range(1, 40, 2))
    tablet.flush()
    change(tablet, range(0, 40, 4))
    tablet.flush()
    change(tablet, range(0, 40, 8))


def alter(tablet: Tablet) -> None:
    alterer = tablet.new_table_alterer()
    alterer.add_column("n", kudu.int32, nullable=False, default=7)
    alterer.alter()


def upsert_arrow(tablet: Tablet) -> None:
    tablet.insert_arrow(ROWS)


CASES = {
    "flush of a session": Case(lambda t: insert(t, range(5)), lambda t: insert(t, range(100, 110)), 5, range(100, 110)),
    "synchronous writes": Case(lambda t: None, lambda t: insert(t, range(100, 103), "sync"), 0, range(100, 103)),
    "writes in the background": Case(lambda t: None, lambda t: insert(t, range(100, 103), "background"), 0,
                                     range(100, 103)),
    "single rows": Case(lambda t: None, lambda t: [t.insert((key, "v")) for key in (100, 101)], 0, range(100, 102)),
    "a list": Case(lambda t: None, lambda t: t.insert_many([(100, "v"), (101, "v")]), 0, range(100, 102)),
    "rows of Arrow": Case(lambda t: insert(t, range(5)), upsert_arrow, 5, range(100, 130)),
    "flush of rows": Case(lambda t: insert(t, range(20)), Tablet.flush, 20),
    "flush of changes": Case(rowsets, Tablet.flush, 40),
    "compaction": Case(rowsets, Tablet.compact, 40),
    "schema change": Case(lambda t: insert(t, range(10)), alter, 10),
    "close": Case(lambda t: insert(t, range(10)), Tablet.close, 10),
}

WRITES = ("flush of a session", "synchronous writes", "writes in the background", "single rows", "a list",
          "rows of Arrow")


@pytest.fixture
def directory() -> Iterator[Path]:
    """In memory where that is possible: there are many small tablets."""
    made = tempfile.mkdtemp(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)
    yield Path(made)
    shutil.rmtree(made, ignore_errors=True)


def lines(count: int, name: str) -> list[int]:
    wanted = count if SAMPLE == "all" else min(count, int(SAMPLE))
    return sorted(random.Random(f"{SEED} {name}").sample(range(1, count + 1), wanted))


def check(path: Path, case: Case, where: str) -> None:
    with Tablet.open(path, **OPTIONS) as tablet:
        found = [row[0] for row in tablet.scanner().ordered().open().read_all_tuples()]
        assert found[:case.before] == list(range(case.before)), where
        assert found[case.before:] == sorted(set(found) & set(case.may)), where
        assert tablet.count() == len(found), where


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_ctrl_c_at_any_line_leaves_the_tablet_intact(name: str, directory: Path) -> None:
    case = CASES[name]
    with Tablet.create(directory / "prepared", schema(), **OPTIONS) as tablet:
        case.prepare(tablet)
    shutil.copytree(directory / "prepared", directory / "counted")
    with Tablet.open(directory / "counted", **OPTIONS) as tablet:
        count = line_count(lambda: case.call(tablet))
    for at in lines(count, name):
        path = directory / str(at)
        shutil.copytree(directory / "prepared", path)
        tablet = Tablet.open(path, **OPTIONS)
        where = f"line {at} of {count}, {interrupted(partial(case.call, tablet), at).where}"
        try:
            insert(tablet, range(1000, 1003))       # it goes on
        except TabletClosed:
            assert name == "close", where
        except KuduStorageError as error:
            raise AssertionError(f"{where}: {error}") from error
        else:
            with tablet:
                session = tablet.new_session()
                for number in range(1000, 1003):
                    session.apply(session.new_delete({"id": number}))
                session.flush()
                tablet.flush()
                tablet.compact()
        check(path, case, where)
        shutil.rmtree(path)


@pytest.mark.real_time
def test_a_timeout_and_ctrl_c_end_the_wait_for_another_threads_sync(directory: Path) -> None:
    def interrupt_the_third_write() -> None:
        wait_until(lambda: tablet._backend.leader.in_flight == 3)
        os.kill(os.getpid(), signal.SIGINT)

    disk = RecordingDisk()
    with Tablet.create(directory, schema(), disk=disk, maintenance="manual") as tablet, ThreadPoolExecutor() as pool:
        tablet.insert((0, "v"))
        disk.hold("sync")
        try:
            first = pool.submit(tablet.insert, (1, "v"))
            wait_until(lambda: disk.waiting > 0 and tablet._backend.leader.in_flight == 1)
            with pytest.raises(WaitTimeout):
                tablet.insert((2, "v"), timeout=0.01)
            pool.submit(interrupt_the_third_write)
            with pytest.raises(KeyboardInterrupt):
                tablet.insert((3, "v"), timeout=WAIT_S)
            assert not first.done()
        finally:
            disk.release()
        tablet.insert((4, "v"))
        assert (first.result(WAIT_S), tablet.count()) == (None, 5)


@contextlib.contextmanager
def ends() -> Iterator[None]:
    """Not a wait for one's own thread, which no timeout of Python would end."""
    faulthandler.dump_traceback_later(60, exit=True)
    yield
    faulthandler.cancel_dump_traceback_later()


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["signal handler", "finalizer"])
@pytest.mark.parametrize("name", CASES)
def test_reentrant_calls_from_any_line_do_not_hang(name: str, caller: str, directory: Path,
                                                   capfd: pytest.CaptureFixture[str]) -> None:
    case = CASES[name]
    with Tablet.create(directory / "prepared", schema(), **OPTIONS) as tablet:
        case.prepare(tablet)
    shutil.copytree(directory / "prepared", directory / "counted")
    with Tablet.open(directory / "counted", **OPTIONS) as tablet:
        count = line_count(lambda: case.call(tablet))
    for number, at in enumerate(lines(count, f"{name} {caller}")):
        path = directory / str(at)
        shutil.copytree(directory / "prepared", path)
        tablet = Tablet.open(path, **OPTIONS)
        inner = (partial(insert, tablet, range(1000, 1002)), tablet.flush, tablet.close)[number % 3]
        said: list[str] = []

        def use(inner: Callable[[], object] = inner, said: list[str] = said) -> None:
            try:
                inner()
                said.append("done")
            except KuduStorageError as error:
                said.append(type(error).__name__)
        # A run may have fewer lines than the counted one: the size of a write depends on the disk's measured speed.
        was_reached = True
        with capfd.disabled(), ends():          # what hangs is shown
            with contextlib.suppress(KuduStorageError):         # the tablet may be closed by now
                if caller == "finalizer":
                    was_reached = with_call_within(partial(case.call, tablet), at, use)
                else:
                    before = signal.signal(signal.SIGUSR1, lambda *_, use=use: use())
                    was_reached = interrupted(partial(case.call, tablet), at, signal.SIGUSR1).lines >= at
                    signal.signal(signal.SIGUSR1, before)
            # Only in the middle of a step that writes files there is anything that a handler must not do.
            refused = () if caller == "signal handler" and name in WRITES else ("CalledWithin", "LogBackpressure")
            expected = (["done"], ["TabletClosed"], *([kind] for kind in refused)) if was_reached else ([],)
            assert said in expected, f"line {at} of {count}: {said}"
            tablet.close()
        check(path, replace(case, may=range(case.before, 2000)), f"line {at} of {count}, {said}")
        shutil.rmtree(path)


def test_ctrl_c_at_any_line_of_open_leaves_no_lock(directory: Path) -> None:
    path = directory / "tablet"
    with Tablet.create(path, schema(), **OPTIONS) as tablet:
        rowsets(tablet)
    case = Case(lambda t: None, lambda t: None, 40)
    for at in lines(line_count(lambda: Tablet.open(path, **OPTIONS).close()), "open"):
        tablets: list[Tablet] = []
        where = interrupted(lambda tablets=tablets: tablets.append(Tablet.open(path, **OPTIONS)), at).where
        for tablet in tablets:
            tablet.close()
        check(path, case, f"line {at}, {where}")


def test_ctrl_c_at_any_line_of_create_leaves_a_table_or_none(directory: Path) -> None:
    for at in lines(line_count(lambda: Tablet.create(directory / "counted", schema(), **OPTIONS).close()), "create"):
        path = directory / str(at)
        where = interrupted(lambda path=path: Tablet.create(path, schema(), **OPTIONS).close(), at).where
        with contextlib.ExitStack() as stack:
            try:
                tablet = stack.enter_context(Tablet.create(path, schema(), **OPTIONS))
            except KuduStorageError:
                tablet = stack.enter_context(Tablet.open(path, **OPTIONS))
            insert(tablet, range(3))
            assert tablet.count() == 3, f"line {at}, {where}"
        shutil.rmtree(path)
