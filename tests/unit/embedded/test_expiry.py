"""Rows expire by a time column, and no others are deleted."""
import contextlib
import errno
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest
from support.models.interleaving import before_requests
from support.waiting import WAIT_S, wait_until

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.changes import Checkpoint, Deleted
from kudu_storage.common import retention_clock
from kudu_storage.errors import InvalidArgument, NoSpace, ReadOnly, TabletClosed, WrongType
from kudu_storage.table import row_changes
from kudu_storage.table.column_settings import Ttl
from kudu_storage.tablet.expiry import clock, passes, thread
from kudu_storage.tablet.scheduler import process_scheduler

TTL = "seen", "30d"


def days_ago(count):
    return datetime.now(UTC) - timedelta(days=count)


def rows(keys, seen):
    return pa.table({"id": list(keys), "seen": pa.array([seen] * len(keys), pa.timestamp("us", "UTC"))})


SCHEMA = kudu.schema_builder_from(rows([1], None), "id").build()


def ids(tablet):
    return [key for key, in tablet.scan(columns="id").ordered().read_all_tuples()]


def replace_column(tablet):
    alterer = tablet.new_table_alterer()
    alterer.alter_column("seen", rename_to="last")
    alterer.add_column("seen", kudu.unixtime_micros, default=days_ago(31))
    alterer.alter()


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(row_changes, "BATCH_BYTES", 16 * 19)      # a key, a time, a type and two bitmaps
    monkeypatch.setattr(passes, "INTERVAL_MAX_S", 0.02)


@pytest.fixture
def tablet(tmp_path):
    with Tablet.create(tmp_path, SCHEMA, ttl=TTL, maintenance="manual") as made:
        yield made


def test_old_rows_are_deleted_by_logged_operations(tablet):
    tablet.insert_arrow(rows(range(0, 90, 2), days_ago(31)))
    tablet.flush()
    tablet.upsert_arrow(pa.concat_tables([rows(range(1, 90, 2), days_ago(31)), rows([4], days_ago(0)),
                                          rows([7], None)]))
    since = [event for event in tablet.changes(follow=False) if isinstance(event, Checkpoint)][-1]
    assert (tablet.expire_rows(), tablet.expire_rows()) == (88, 0)
    assert sum(event.keys.num_rows for event in tablet.changes(since, follow=False) if isinstance(event, Deleted)) == 88
    assert tablet.stats()["ttl"] == {"column": "seen", "seconds": 30 * 86_400, "rows_expired": 88, "passes": 2,
                                     "error": None, "clock_ahead_seconds": 0}
    with Tablet.open(tablet.path, read_only=True) as view:
        assert ids(view) == [4, 7]
        with pytest.raises(ReadOnly):
            view.expire_rows()


def test_a_date_in_a_long_key_expires_after_its_day(tmp_path, monkeypatch):
    monkeypatch.setattr(clock, "wall_s", datetime(2020, 1, 3, 12, tzinfo=UTC).timestamp)
    frame = pa.table({"id": [f"{n:\0>500}" for n in range(40)],
                      "day": [datetime(2020, 1, 1 + n % 2, tzinfo=UTC).date() for n in range(40)]})
    schema = kudu.schema_builder_from(frame, ["id", "day"]).build()
    with Tablet.create(tmp_path, schema, ttl=("day", timedelta(days=1)), maintenance="manual") as tablet:
        tablet.insert_arrow(frame)
        assert tablet.expire_rows() == 20
        assert {day.day for _, day in tablet.to_arrow().tuples()} == {2}


@pytest.mark.parametrize("ttl", ["30d", ("seen",), ("id", 1), ("other", 1), ("seen", "3m"), ("seen", "30"),
                                 ("seen", -1), ("seen", True), ("seen", float("nan")), ("seen", 10**400)])
def test_an_invalid_ttl_creates_nothing(tmp_path, ttl):
    with pytest.raises((InvalidArgument, WrongType), match="ttl"):
        Tablet.create(tmp_path / "t", SCHEMA, ttl=ttl)
    assert not (tmp_path / "t").exists()


def test_any_text_is_an_age_or_is_refused():
    rng = random.Random(1)
    for _ in range(2000):
        with contextlib.suppress(InvalidArgument):
            assert Ttl.of(("seen", "".join(rng.choices("019.-e sdw²\n", k=rng.randrange(6))))).seconds >= 0


def test_a_refused_ttl_leaves_the_tablet_unlocked(tablet):
    tablet.close()
    for options in ({"ttl": TTL, "read_only": True}, {"ttl": ("id", 1)}, {"ttl": ("id", 1), "shared": True}):
        with pytest.raises(InvalidArgument, match="ttl"):
            Tablet.open(tablet.path, **options)
    with Tablet.open(tablet.path) as plain:
        assert plain.stats()["ttl"]["column"] == "seen"
    with Tablet.open(tablet.path, ttl=None) as plain, pytest.raises(InvalidArgument, match="no ttl"):
        plain.expire_rows()


def test_a_row_that_is_refreshed_after_the_search_stays(tablet, monkeypatch):
    tablet.insert_arrow(rows(range(5), days_ago(31)))
    before_requests(monkeypatch, lambda: tablet.upsert_many([(0, days_ago(0)), (2, days_ago(32)), (3, None)]))
    assert (tablet.expire_rows(), ids(tablet)) == (3, [0, 3])


def test_a_pass_begins_again_after_an_alteration(tablet, monkeypatch):
    tablet.insert_arrow(rows(range(40), days_ago(31)))
    before_requests(monkeypatch, lambda: None, lambda: (tablet.upsert((20, days_ago(0))), replace_column(tablet)))
    assert (tablet.expire_rows(), ids(tablet)) == (39, [20])


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
def test_passes_race_with_writers_and_alterations(tmp_path, shared):
    def write(key):
        for _ in range(100):
            writer.upsert_arrow(rows([key], days_ago(31)))
            writer.upsert_arrow(rows([key], days_ago(0)))
            writer.upsert_arrow(rows([-1], days_ago(31)))        # Any delete in flight is applied before this.
            assert writer.contains(key)

    with Tablet.create(tmp_path, SCHEMA, ttl=TTL, shared=shared) as tablet, \
            Tablet.open(tmp_path, shared=True) if shared else tablet as writer, ThreadPoolExecutor() as pool:
        running = [pool.submit(write, key) for key in range(3)]
        running.append(pool.submit(lambda: [tablet.set_history_seconds(100 + n) for n in range(10)]))
        while not all(future.done() for future in running):
            tablet.expire_rows()
        for future in running:
            future.result()
        wait_until(lambda: ids(tablet) == [0, 1, 2])


def test_expiry_follows_a_renamed_column_and_ends_with_a_dropped_one(tablet):
    tablet.insert_arrow(pa.concat_tables([rows([1], days_ago(31)), rows([2], days_ago(0))]))
    replace_column(tablet)
    assert tablet.expire_rows() == 1
    alterer = tablet.new_table_alterer()
    alterer.drop_column("last")
    alterer.alter()
    with pytest.raises(InvalidArgument, match="no ttl"):
        tablet.expire_rows()
    assert ids(tablet) == [2] and "ttl" not in tablet.stats()


def test_a_row_that_an_open_transaction_refreshes_stays(tablet):
    tablet.insert_arrow(rows([1, 2], days_ago(31)))
    with ThreadPoolExecutor(1) as pool, tablet.transaction() as t:
        expired = pool.submit(tablet.expire_rows)
        wait_until(lambda: tablet._backend.leader._quiet.ended is not None, "the expiry to wait for the transaction")
        t.update((1, days_ago(0)))
    assert (expired.result(), ids(tablet)) == (1, [1])


class Machine:
    """Its clocks. The wall clock is wrong by `error_days`."""

    def __init__(self, monkeypatch):
        self.days = self.error_days = self._started_days = self._start_count = 0
        self.is_synchronized, elapsed_s = False, retention_clock.elapsed_s
        monkeypatch.setattr(clock, "synchronized_s", lambda: (time.time() + self.days * 86_400) * self.is_synchronized)
        monkeypatch.setattr(clock, "wall_s", lambda: time.time() + (self.days + self.error_days) * 86_400)
        monkeypatch.setattr(clock, "boot_id", lambda: str(self._start_count))
        monkeypatch.setattr(retention_clock, "elapsed_s",
                            lambda: elapsed_s() + (self.days - self._started_days) * 86_400)

    def restart(self, days_off):
        self.days = self._started_days = self.days + days_off
        self._start_count += 1


@pytest.fixture
def machine(monkeypatch):
    return Machine(monkeypatch)


def ids_after_a_brief_opening(path):
    with Tablet.open(path, ttl=TTL, maintenance="manual") as tablet:
        tablet.expire_rows()
        return ids(tablet)


def test_only_elapsed_time_expires_rows(machine, tablet):
    tablet.insert_arrow(rows([1], days_ago(0)))
    machine.error_days = 1000
    assert tablet.expire_rows() == 0
    assert tablet.stats()["ttl"]["clock_ahead_seconds"] == pytest.approx(864e5)
    machine.days, machine.error_days = 31, 0
    assert tablet.expire_rows() == 1


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("first_ttl", [TTL, None])
def test_openings_under_a_clock_that_is_ahead_delete_no_live_row(machine, tmp_path, first_ttl, restarts):
    with Tablet.create(tmp_path, SCHEMA, ttl=first_ttl, maintenance="manual") as tablet:
        tablet.insert_many([(1, days_ago(31)), (2, days_ago(29))])
    for machine.error_days in [1000, 1000, 1000, 0] * 4:
        if restarts:
            machine.restart(0)
        assert ids_after_a_brief_opening(tmp_path) == [2]


def test_a_new_owner_whose_clock_is_ahead_deletes_no_live_row(machine, tmp_path):
    with Tablet.create(tmp_path, SCHEMA, shared=True, ttl=TTL) as owner, \
            Tablet.open(tmp_path, shared=True, ttl=TTL) as guest:
        owner.insert((1, days_ago(29)))
        machine.error_days = 1000
        owner.close()
        guest.insert((2, days_ago(31)))
        guest.expire_rows()
        assert ids(guest) == [1]


@pytest.mark.parametrize("restarts, opening_count", [(False, 1), (True, 11)])
def test_a_tablet_that_is_only_opened_briefly_expires_its_rows(machine, tablet, restarts, opening_count):
    tablet.insert((1, days_ago(29.5)))
    tablet.close()
    found = []
    for _ in range(opening_count):
        if restarts:
            machine.restart(1)
        else:
            machine.days += 1
        found.append(ids_after_a_brief_opening(tablet.path))
    assert found == [[1]] * (opening_count - 1) + [[]]


def test_an_outage_delays_nothing_once_the_clock_is_synchronized(machine, tablet):
    tablet.insert((1, days_ago(0)))
    tablet.close()
    machine.restart(31)
    assert ids_after_a_brief_opening(tablet.path) == [1]
    machine.is_synchronized = True
    assert ids_after_a_brief_opening(tablet.path) == []


def test_the_kernel_tells_the_time_or_that_it_is_not_synchronized():
    assert clock.synchronized_s() == 0 or clock.synchronized_s() > 1.7e9


def test_the_retention_clock_catches_up_with_an_outage(machine, tablet):
    tablet.close()
    machine.restart(100)
    with Tablet.open(tablet.path, ttl=TTL, maintenance="manual") as reopened:
        for machine.days, ahead_days in (129, 100), (131, 0):
            reopened.expire_rows()
            assert reopened.stats()["ttl"]["clock_ahead_seconds"] == pytest.approx(ahead_days * 86_400, abs=60)


def test_a_pass_is_retried_after_a_full_disk(tablet, monkeypatch):
    tablet.insert_arrow(rows([1], days_ago(31)))
    tablet.close()
    disk = RecordingDisk()
    with monkeypatch.context() as patch:
        patch.setattr(thread.ExpiryThread, "start", lambda _: None)
        full = Tablet.open(tablet.path, disk=disk)
    with full:
        full.insert_arrow(rows([2], days_ago(0)))
        full.log.flush()
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        full._backend._expiry_thread.start()
        wait_until(lambda: full.stats()["ttl"]["error"])
        with pytest.raises(NoSpace):
            full.expire_rows()
        assert ids(full) == [1, 2]
        disk.fail("write", 0, 0)
        wait_until(lambda: ids(full) == [2] and full.stats()["ttl"]["error"] is None)


@pytest.mark.parametrize("closes", [False, True])
def test_a_tablet_that_ends_during_a_pass_can_be_reopened(tablet, monkeypatch, closes):
    def held(*arguments):
        entered.set()
        released.wait(WAIT_S)
        return write(*arguments)

    tablet.insert_arrow(rows(range(50), days_ago(31)))
    tablet.close()
    entered, released, write = threading.Event(), threading.Event(), passes.write_request
    monkeypatch.setattr(passes, "write_request", held)
    expiring = Tablet.open(tablet.path, ttl=TTL)
    assert entered.wait(WAIT_S)
    if closes:
        expiring.close()
    del expiring
    released.set()
    with Tablet.open(tablet.path, maintenance="manual") as reopened:
        assert reopened.count() == (50 if closes else 34)


@pytest.mark.slow
def test_only_the_parent_expires_rows_after_a_fork(tmp_path):
    with Tablet.create(tmp_path, SCHEMA, ttl=TTL) as tablet:
        if (pid := os.fork()) == 0:
            try:
                tablet.expire_rows()
            except TabletClosed:
                tablet.close()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
        tablet.insert_arrow(rows([1], days_ago(31)))
        wait_until(lambda: not ids(tablet))


def test_a_guests_ttl_outlasts_the_owner_and_a_rename(tmp_path):
    with Tablet.create(tmp_path, SCHEMA, shared=True) as owner, Tablet.open(tmp_path, shared=True, ttl=TTL) as guest:
        with Tablet.open(tmp_path, shared=True, ttl=("seen", "1d")):
            assert owner.stats()["ttl"]["seconds"] == 86_400
        owner.insert_arrow(pa.concat_tables([rows([1], days_ago(31)), rows([2], days_ago(0))]))
        guest.expire_rows()
        assert ids(guest) == [2]
        replace_column(owner)
        owner.close()
        guest.insert_arrow(rows([3], days_ago(31)).rename_columns(["id", "last"]))
        wait_until(lambda: ids(guest) == [2])
        assert guest.stats()["ttl"]["column"] == "last"


@pytest.mark.slow
@pytest.mark.parametrize("kept_count", [0, 1000])
@pytest.mark.parametrize("maintenance", ["background", "manual"])
def test_an_idle_tablet_returns_the_space(tmp_path, monkeypatch, kept_count, maintenance):
    def data_bytes():
        with contextlib.suppress(FileNotFoundError):
            return sum(file.stat().st_blocks * 512 for file in (tmp_path / "data").rglob("*"))
        return data_bytes()

    def has_shrunk():
        if maintenance == "manual":
            tablet.expire_rows()
            tablet.flush()
            tablet.compact()
        return data_bytes() < full_bytes / 3

    policy = process_scheduler().policy
    monkeypatch.setattr(process_scheduler(), "policy",
                        replace(policy, maintenance=replace(policy.maintenance, flush_after_s=0.1)))
    monkeypatch.setattr(row_changes, "BATCH_BYTES", 1 << 19)
    rng = random.Random(1)
    frame = pa.concat_tables([rows(range(1, 10_000), days_ago(31)), rows(range(-kept_count, 1), days_ago(0)).slice(1)])
    frame = frame.append_column("body", pa.array([rng.randbytes(1000) for _ in range(len(frame))]))
    with Tablet.create(tmp_path, kudu.schema_builder_from(frame, "id").build(), history_seconds=1) as tablet:
        tablet.insert_arrow(frame)
        tablet.flush()
    full_bytes = data_bytes()
    with Tablet.open(tmp_path, ttl=TTL, maintenance=maintenance) as tablet:
        wait_until(has_shrunk)
        assert tablet.count() == kept_count
