"""A shared tablet in one process: a guest behaves like an unshared tablet, and goes on when its owner leaves."""
from __future__ import annotations

import asyncio
import datetime
import decimal
import errno
import functools
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import pyarrow as pa
import pytest
from support.models.mirror import Mirror
from support.sharing import Watched, is_owner, people_schema, public_names, responses_lost
from support.waiting import WAIT_S, wait_until

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.changes import Checkpoint, Upserted
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.embedded.shared import election, tablet_service
from kudu_storage.embedded.shared.guest_transaction import GuestStaging
from kudu_storage.errors import (
    DirectoryLocked,
    InvalidArgument,
    KuduStorageError,
    OutcomeUnknown,
    RowErrors,
    RowExists,
    Unsupported,
)
from kudu_storage.fs.files.layout import OWNER_SOCKET_NAME

KINDS = "insert", "insert_ignore", "upsert", "upsert_ignore", "update", "update_ignore", "delete", "delete_ignore"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "shared"


@pytest.fixture
def owner(path):
    with Tablet.create(path, people_schema(), table_name="people", shared=True) as tablet:
        yield tablet


@pytest.fixture
def guest(path, owner):
    with Tablet.open(path, shared=True) as tablet:
        assert is_owner(owner) and not is_owner(tablet)
        yield tablet


def people(ids):
    return pa.table({"id": list(ids), "name": [f"person {number}" for number in ids]})


def add_age(tablet):
    alterer = tablet.new_table_alterer()
    alterer.add_column("age", kudu.int32)
    alterer.alter()


def outcome_of(act):
    try:
        return act()
    except RowErrors as error:
        return [(type(row_error), row_error.operation, row_error.key) for row_error in error.errors]
    except KuduStorageError as error:
        return type(error)


class Named(NamedTuple):
    name: str | None
    id: int


def use_everything(tablet):
    """Yield the results of all methods, without what depends on the time or the path."""
    yield tablet.insert_arrow(people(range(5))), tablet.upsert_arrow(people(range(3, 8)))
    yield tablet.apply_arrow(people(range(6, 10)), "update", on_error="collect").refused
    before, session = tablet.now(), tablet.new_session()
    for number, kind in enumerate(KINDS):
        for key in number, 100 + number:
            session.apply(getattr(tablet, f"new_{kind}")({"id": key} if "delete" in kind else (key, kind)))
    yield outcome_of(session.flush)
    yield tablet.get(2), tablet.get({"id": 2}, at=before), tablet.get_many([1, 6]), tablet.contains(6)
    yield tablet.get_range(1, 6), tablet.get_range(after=1, limit=1, columns="id", at=before)
    tablet.flush(), tablet.refresh(), tablet.set_history_seconds(3600), tablet.compact()
    yield tablet.count(), tablet.count(before), tablet.checksum(), tablet.table_name
    yield tablet.stats().keys() - {"sharing"}
    yield tablet.log.last.index, [entry.index for entry in tablet.log.read()][-1]
    yield sorted(tablet.scanner().add_predicate(tablet.target["id"] > 100).read_all_tuples()), tablet.schema.names
    yield tablet.scanner().set_diff(before).read_all_tuples(), tablet.scanner().set_snapshot(before).count()
    page = tablet.scanner().ordered().set_projected_column_names(["name"]).set_limit(3)
    yield page.read_all_tuples(), tablet.scanner().resume(page.position).set_limit(2).read_all_tuples()
    yield tablet.to_dataset().count_rows()
    with tablet.changes(follow=False) as stream:
        yield [row for event in stream if isinstance(event, Upserted) for row in event.rows.tuples()]
    number = tablet.target["id"]
    yield tablet.update_where(number > 101, {"name": "late"}), tablet.delete_where(number.between(100, 101))
    yield outcome_of(tablet.expire_rows)
    yield tablet.delete_arrow(tablet.scan(number == 2, "id")), sorted(tablet.to_arrow().tuples())
    alterer = tablet.new_table_alterer()
    alterer.add_column("age", kudu.int32, default=7)
    yield tablet.alter(alterer).names, tablet.get(1)
    with tablet.transaction() as transaction:
        transaction.upsert((1, "in a transaction"))
    yield tablet.increment(1, {"age": 1}), tablet.get(1), tablet.version_column
    for kind in KINDS:
        yield outcome_of(functools.partial(getattr(tablet, kind), 200 if "delete" in kind else (200, kind, 1)))
    with tablet.atomic_batch() as batch:
        batch.upsert((201, "in a batch"))
    yield tablet.name, sorted(row["id"] for row in tablet.to_dicts())
    yield tablet.insert_many([(300, "a"), (301, "b")]), tablet.upsert_many([Named("c", 302)])
    yield tablet.update_many([{"id": 300, "name": "d"}]), tablet.delete_many([301]), tablet.get_object(Named, 300)
    yield tablet.add_missing_columns({"age": "int32", "town": "string"}).schema.names
    yield {*tablet.to_objects(Named)}, {*tablet.to_rows()}
    yield tablet.backup(f"{tablet.path}.backup").last == tablet.log.last
    for refused in (lambda: tablet.get("text"), lambda: tablet.get((1, 2)), lambda: tablet.new_insert({"other": 1}),
                    lambda: tablet.alter(alterer), lambda: tablet.get(1, at="now"), lambda: tablet.get_many(1),
                    lambda: tablet.scanner().set_projected_column_names(["other"]).count()):
        yield outcome_of(refused)
    tablet.close()
    yield tablet.closed, [outcome_of(act) for act in (tablet.count, tablet.new_session, lambda: tablet.get(1))]


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_every_method_does_what_it_does_on_an_unshared_tablet(role, request, tmp_path):
    shared = request.getfixturevalue(role)
    for refused in (lambda: shared.maintenance, lambda: shared.maintained, lambda: shared.hold_files("copy"),
                    lambda: shared.log.append(b"x"), shared.log.close):
        with pytest.raises(Unsupported, match="shared"):
            refused()
    watched, unshared = Watched(shared), Tablet.create(tmp_path / "unshared", people_schema(), table_name="people")
    assert list(use_everything(watched)) == list(use_everything(Watched(unshared)))
    assert public_names(Tablet) - watched.used == {"open", "create", "hold_files", "maintained", "maintenance",
                                                   "scan_polars", "sql", "to_pandas", "to_polars"}


async def use_in_a_loop(tablet):
    """Return the results of the methods that have a form for asyncio."""
    async def write(key):
        with tablet.new_session() as session:
            session.apply(tablet.new_insert((key % 8, "x")))
            await session.flush_async()

    outcomes = await asyncio.gather(*map(write, range(9)), return_exceptions=True)
    async with tablet.changes(follow=False) as stream:
        rows = [row async for event in stream if isinstance(event, Upserted) for row in event.rows.tuples()]
    async with tablet.log.consumer("audit", timeout=0) as entries:
        indexes = [entry.index async for entry in entries]
        await entries.acommit()
    return list(map(type, outcomes)), sorted(rows), indexes, tablet.log.consumers()


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_tasks_get_what_they_get_from_an_unshared_tablet(role, request, tmp_path):
    with Tablet.create(tmp_path / "unshared", people_schema()) as unshared:
        found = asyncio.run(use_in_a_loop(request.getfixturevalue(role)))
        assert found == asyncio.run(use_in_a_loop(unshared)) and found[0][-1] is RowErrors and len(found[1]) == 8


def test_values_of_all_types_reach_a_guest(path):
    values = {kudu.bool: True, kudu.int8: -1, kudu.double: 0.5, kudu.binary: b"\xff", kudu.date: datetime.date(1, 2, 3),
              kudu.unixtime_micros: datetime.datetime(2001, 2, 3, tzinfo=datetime.UTC)}
    builder = kudu.schema_builder()
    builder.add_column("price", kudu.decimal, nullable=False, precision=9, scale=2)
    for number, kind in enumerate(values):
        builder.add_column(f"c{number}", kind)
    builder.set_primary_keys(["price"])
    row = decimal.Decimal("1.50"), *values.values()
    with Tablet.create(path, builder.build(), shared=True) as owner, Tablet.open(path, shared=True) as guest:
        guest.new_session("sync").apply(guest.new_insert(row))
        scanner = guest.scanner().add_predicates([guest[name] == value
                                                  for name, value in zip(guest.schema.names, row, strict=True)])
        assert [guest.get(row[0])] == scanner.read_all_tuples() == [owner.get(row[0])] == [row]


def test_an_unshared_opening_is_refused_with_the_name_of_the_option(path, owner):
    with pytest.raises(DirectoryLocked, match="shared=True"):
        Tablet.open(path)


def test_an_opening_that_does_not_fit_the_table_is_refused(path, owner):
    builder = kudu.schema_builder()
    builder.add_column("other", kudu.int64, nullable=False, primary_key=True)
    with pytest.raises(KuduStorageError, match="other"):
        Tablet.open(path, create=builder.build(), table_name="people", shared=True)
    with pytest.raises(InvalidArgument, match="exists"):
        Tablet.create(path, people_schema(), table_name="people", shared=True)


def test_one_owner_serves_all_tables_of_a_directory(path, owner):
    with Tablet.create(path, people_schema(), table_name="pets", shared=True) as pets:
        pets.insert_arrow(people([1]))
        owner.close()
        with Tablet.open(path, table_name="people", shared=True) as again:
            assert (pets.count(), again.count()) == (1, 0)


def test_a_guest_uses_a_column_that_another_process_has_added(path, owner, guest):
    session = guest.new_session("sync")
    session.apply(guest.new_insert((1, "Ada")))
    with Tablet.open(path, shared=True) as third:
        add_age(third)
    session.apply(guest.new_insert({"id": 2, "age": 3}))
    assert guest.scanner().read_all_tuples() == [(1, "Ada", None), (2, None, 3)]


def test_a_guest_buffers_rows_without_waiting_for_the_owner(owner, guest, monkeypatch):
    add_age(owner)
    assert guest.count() == 0
    with guest.new_session() as session, monkeypatch.context() as patch:
        patch.setattr(guest._backend._membership.link, "submit", None)
        session.apply(guest.new_insert((1, "Ada", 36)))
    assert owner.get(1) == (1, "Ada", 36)


def test_closing_a_guest_writes_the_rows_of_its_sessions(owner, guest):
    session = guest.new_session("background")
    session.apply(guest.new_insert((1, "Ada")))
    guest.close()
    assert owner.get(1) == (1, "Ada")


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_batch_whose_response_was_lost_keeps_its_row_errors(owner, guest, monkeypatch, is_flushed):
    owner.insert_arrow(people([2]))
    session = guest.new_session()
    for key in 1, 2, 3:
        session.apply(guest.new_insert((key, "new")))
    with ThreadPoolExecutor(1) as pool, responses_lost(monkeypatch) as was_lost:
        flush = pool.submit(outcome_of, session.flush)
        assert was_lost.wait(WAIT_S)
        owner.new_session("sync").apply(owner.new_delete({"id": 1}))
        if is_flushed:
            owner.flush()
        owner.close()
        assert flush.result() == [(RowExists, "insert", {"id": 2})]
    assert sorted(guest.scanner().read_all_tuples()) == [(2, "person 2"), (3, "new")]


def test_an_alteration_is_not_repeated(owner, guest, monkeypatch):
    def alter_and_lose_the_response(service, *arguments):
        schema = alter(service, *arguments)
        lost.enter_context(responses_lost(monkeypatch))
        pool.submit(owner.close)
        return schema

    alter = tablet_service.TabletService.alter
    monkeypatch.setattr(tablet_service.TabletService, "alter", alter_and_lose_the_response)
    with ThreadPoolExecutor(1) as pool, ExitStack() as lost, pytest.raises(OutcomeUnknown):
        add_age(guest)
    assert guest.schema.names == ["id", "name", "age"]


@pytest.mark.parametrize("limit", [None, 700])
def test_a_scan_continues_at_its_snapshot_with_the_next_owner(owner, guest, monkeypatch, limit):
    monkeypatch.setattr(tablet_service, "_PART_BYTES", 1)
    owner.insert_arrow(people(range(1000)))
    scanner = guest.scanner().set_batch_rows(100).set_projected_column_names(["name"]).add_predicate(guest["id"] >= 10)
    rows = iter(scanner if limit is None else scanner.set_limit(limit))
    found = [next(rows) for _ in range(150)]
    owner.apply_arrow(pa.table({"id": range(500)}), "delete")
    owner.close()
    assert [*found, *rows] == [(f"person {number}",) for number in range(10, 1000)][:limit]


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_a_loop_that_closes_its_scanner_ends_quietly(owner, role, request):
    owner.insert_arrow(people(range(100)))
    scanner, rows = request.getfixturevalue(role).scanner().set_batch_rows(10), []
    while scanner.has_more_rows():
        rows += scanner.next_batch().as_tuples()
        scanner.close()
    assert len(rows) == 10
    with pytest.raises(InvalidArgument, match="closed"):
        scanner.read_all_tuples()


def test_the_owner_and_a_guest_accept_each_others_positions(owner, guest):
    owner.insert_arrow(people(range(2)))
    for one, other in ((owner, guest), (guest, owner)):
        page = one.scan(limit=1).ordered()
        assert [row[0] for row in (*page, *other.scan().resume(str(page.position)))] == [0, 1]


def test_a_descending_scan_continues_with_the_next_owner(owner, guest, monkeypatch):
    monkeypatch.setattr(tablet_service, "_PART_BYTES", 1)
    owner.insert_arrow(people(range(1000)))
    scanner = guest.scanner().set_batch_rows(100).set_projected_column_names(["name"]).ordered(descending=True)
    rows = iter(scanner.set_limit(700))
    found = [next(rows) for _ in range(150)]
    owner.close()
    assert [*found, *rows] == [(f"person {number}",) for number in range(999, 299, -1)]
    assert [row[0] for row in guest.scanner().resume(scanner.position)] == list(range(299, -1, -1))


def test_an_atomic_batch_is_repeated_with_the_next_owner(owner, guest, monkeypatch):
    def commit_after_takeover(staging):
        monkeypatch.undo()
        owner.close()
        staging.commit()

    monkeypatch.setattr(GuestStaging, "commit", commit_after_takeover)
    with guest.atomic_batch() as batch:
        batch.insert({"id": 1})
        batch.insert({"id": 2})
    assert is_owner(guest) and guest.count() == 2


def test_an_atomic_batch_that_was_announced_but_not_logged_is_repeated(owner, guest, monkeypatch):
    def write():
        with guest.atomic_batch() as batch:
            batch.insert({"id": 1})

    def only_announce(service, request, handle):
        monkeypatch.undo()
        request.announcing(lambda announce: announce(1, 99, 1))
        losses.append(stack.enter_context(responses_lost(monkeypatch)))

    losses = []
    monkeypatch.setattr(tablet_service.TabletService, "serve_commit", only_announce)
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        written = pool.submit(write)
        wait_until(lambda: any(loss.is_set() for loss in losses), "the announcement")
        owner.close()
        written.result()
    assert guest.count() == 1


def test_a_change_stream_continues_with_the_next_owner(owner, guest):
    def ids_until(count):
        ids = set()
        for event in stream:
            if isinstance(event, Upserted):
                ids.update(row[0] for row in event.rows.tuples())
            if isinstance(event, Checkpoint) and len(ids) >= count:
                return ids

    owner.insert_arrow(people([1, 2]))
    with guest.changes() as stream:
        assert ids_until(2) == {1, 2}
        owner.insert_arrow(people([3]))
        owner.close()
        guest.insert_arrow(people([4]))
        assert ids_until(2) == {3, 4}


def test_a_failed_tablet_is_reopened_by_the_next_call(owner, guest):
    for key, tablet in enumerate([owner, guest, owner]):
        owner._backend._membership.local.log.writer.poison(errno.EIO)
        tablet.insert_arrow(people([key]))
        assert guest.count() == owner.count() == key + 1


def test_a_scan_outlives_an_owner_whose_timestamps_are_ahead_of_the_clock(owner, guest, monkeypatch):
    """They are so after a crash."""
    monkeypatch.setattr("kudu_storage.embedded.shared.tablet_service._PART_BYTES", 1)
    owner._backend._own.leader._clock.observe(owner.now() + from_micros(3600 * 10**6))
    owner.insert_arrow(people(range(20)))
    rows = iter(guest.scanner().set_batch_rows(4))
    first = next(rows)
    owner.close()
    assert [row[0] for row in (first, *rows)] == list(range(20))


def test_change_streams_outlive_a_failed_tablet(owner, guest):
    with owner.changes() as of_owner, guest.changes() as of_guest:
        mirrors = {of_owner: Mirror(), of_guest: Mirror()}
        for key in range(3):
            guest.insert_arrow(people([key]))
            for stream, mirror in mirrors.items():
                while not isinstance(mirror.apply(next(stream)), Upserted) or len(mirror.rows()) <= key:
                    pass
                assert [row[0] for row in mirror.rows()] == list(range(key + 1))
            owner._backend._membership.local.log.writer.poison(errno.EIO)


# -- the socket --------------------------------------------------------------------------------------------------------
def test_another_protocol_version_is_refused(tmp_path, monkeypatch):
    with Tablet.create(tmp_path, people_schema(), shared=True):
        monkeypatch.setattr(election, "PROTOCOL_VERSION", 0)
        with pytest.raises(Unsupported, match="incompatible release"):
            Tablet.open(tmp_path, shared=True)


def test_neither_a_long_path_nor_a_default_timeout_of_sockets_has_an_effect(tmp_path):
    socket.setdefaulttimeout(0)
    try:
        with Tablet.create(path := tmp_path / ("long" * 50), people_schema(), shared=True), \
                Tablet.open(path, shared=True) as guest:
            assert guest.count() == 0 and not is_owner(guest)
    finally:
        socket.setdefaulttimeout(None)


@pytest.mark.parametrize(("directory_mode", "socket_mode"), [(0o755, 0o200), (0o775, 0o220), (0o777, 0o222)])
def test_the_socket_admits_those_who_may_write_the_directory(tmp_path, directory_mode, socket_mode):
    Tablet.create(tmp_path, people_schema()).close()
    tmp_path.chmod(directory_mode)
    with Tablet.open(tmp_path, shared=True):
        assert (tmp_path / OWNER_SOCKET_NAME).stat().st_mode & 0o777 == socket_mode


def test_readers_and_anchors_of_the_log_go_on_with_the_next_owner(tmp_path):
    def insert(tablet, keys):
        for key in keys:
            tablet.new_session("sync").apply(tablet.new_insert((key, "x" * 50_000)))

    with Tablet.create(tmp_path, people_schema(), shared=True) as owner, Tablet.open(tmp_path, shared=True) as guest:
        insert(owner, range(30))
        log = guest.log
        reader, follower, mail = log.read(), log.tail(), log.consumer("mail")
        assert [next(iterator).index for iterator in (reader, follower, mail)] == [1, 1, 1]
        with log.anchor(1, "audit"):
            end = log.last.index
            owner.close()
            insert(guest, [30])
            assert [entry.index for entry in reader] == list(range(2, end + 1))
            for iterator in follower, mail:
                assert [next(iterator).index for _ in range(end)] == list(range(2, end + 2))
            mail.commit()
            wait_until(lambda: "audit" in [anchor.owner for anchor in guest._backend._own.log.anchors.holders()])
