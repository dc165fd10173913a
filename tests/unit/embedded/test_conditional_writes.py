"""Conditions, increments, version columns and transactions give what a plain model gives, also in a guest."""
import asyncio
import contextlib
import errno
import math
import pickle
import random
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow
import pytest
from support.effort import tries
from support.tablet.accounts import accounts_schema, balances, new_accounts

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import (
    BadFormat,
    ConditionFailed,
    InvalidArgument,
    NoSpace,
    RowError,
    RowErrors,
    RowExists,
    RowImmutable,
    RowInvalid,
    RowNotFound,
)
from kudu_storage.table.conditions import INCREMENT, Condition, expectation, values_of
from kudu_storage.table.operations import KINDS
from kudu_storage.table.outcomes import row_errors
from kudu_storage.tablet.writes.resolver import Resolver

OPTIONS = {"maintenance": "manual", "durability": "os"}
CHOICES = {"n": [None, 7, -100, 100], "text": [None, "", "é"], "version": [None, -300, -1, 2, 256], "fixed": [1, 2]}


def model_schema():
    builder = kudu.schema_builder()
    builder.add_column("a", kudu.string, nullable=False)
    builder.add_column("b", kudu.int32, nullable=False)
    builder.add_column("n", kudu.int8, default=7)
    builder.add_column("text", kudu.string)
    builder.add_column("version", kudu.int16)
    builder.add_column("fixed", kudu.int32).immutable()
    builder.set_primary_keys(["a", "b"])
    return builder.build()


def random_write(rng):
    """Return a kind, a key, the other values, and what is expected."""
    kind = rng.choice(["insert", "insert_ignore", "upsert", "upsert", "update", "update", "delete", "increment"])
    values = {name: rng.choice(CHOICES[name]) for name in rng.sample(["n", "text", "version"], rng.randint(1, 3))}
    if rng.random() < 0.1:
        values["fixed"] = 1
    values = {"delete": {}, "increment": {"n": rng.choice([1, 100, -100])}}.get(kind, values)
    name = rng.choice(list(CHOICES))
    expect = {name: rng.choice(CHOICES[name])} if kind in ("update", "delete") and rng.random() < 0.5 else None
    return kind, (rng.choice(["", "x\0y"]), rng.randrange(3)), values, expect


def error_of(row, kind, values, is_versioned):
    if "fixed" in values and (kind == "update" or (kind == "upsert" and row)):
        return RowImmutable
    if row is None and kind in ("update", "delete", "increment"):
        return RowNotFound
    if (kind == "upsert" and is_versioned and values.get("version") is None) \
            or (kind == "increment" and not -128 <= (row["n"] or 0) + values["n"] < 128):
        return RowInvalid
    return RowExists if row and kind == "insert" else None


def apply_to_model(model, write, is_versioned):
    """Return the class of the row error, and the values that the writer is told."""
    kind, key, values, expect = write
    row = model.get(key)
    if error := error_of(row, kind, values, is_versioned):
        return error, None
    if expect and (current := {name: row[name] for name in expect}) != expect:
        return ConditionFailed, current
    if kind == "increment":
        values = {"n": (row["n"] or 0) + values["n"]}
    is_stale = kind == "upsert" and is_versioned and row and values["version"] <= (row["version"] or -math.inf)
    if kind == "delete":
        del model[key]
    elif not is_stale and not (row and kind == "insert_ignore"):
        model[key] = (row or dict.fromkeys(CHOICES) | {"n": 7}) | values
    return None, values if kind == "increment" else None


def rows_of(model):
    return [(*key, *model[key].values()) for key in sorted(model)]


def operation_of(tablet, write):
    kind, (a, b), values, expect = write
    make = getattr(tablet, "new_update" if kind == "increment" else f"new_{kind}")
    return make({"a": a, "b": b, **values}, **({"expect": expect} if expect else {}))


def batch_of(tablet, writes):
    batch = tablet._backend.leader.new_batch()
    batch.conditions = {}
    for number, write in enumerate(writes):
        operation = operation_of(tablet, write)
        batch.add(operation.kind, operation.values)
        if condition := INCREMENT if write[0] == "increment" else operation._condition:
            batch.conditions[number] = condition
    return batch


def outcomes_of(schema, decided, count):
    errors = {failure.number: type(row_errors(schema, [failure], KINDS["update"])[0]) for failure in decided.failures}
    return [(errors.get(number), values_of(schema, decided.values.get(number, ())) or None) for number in range(count)]


@pytest.mark.parametrize("version_column", [None, "version"])
def test_writes_are_decided_on_earlier_ones_that_are_not_applied_yet(tmp_path, version_column):
    rng, model, sent = random.Random(1), {}, []
    with Tablet.create(tmp_path, model_schema(), version_column=version_column, **OPTIONS) as tablet:
        for _ in range(tries(300)):
            writes = [random_write(rng) for _ in range(rng.randint(1, 4))]
            batch = batch_of(tablet, writes)
            sent.append((tablet._backend.leader.write(batch),
                         [apply_to_model(model, one, version_column) for one in writes]))
            if rng.random() < 0.3:
                tablet._backend.leader.wait(rng.choice(sent[-4:])[0])
            if rng.random() < 0.02:
                tablet.flush()
        for operation, expected in sent:
            assert outcomes_of(tablet.schema, tablet._backend.leader.wait(operation), len(expected)) == expected
        assert not tablet._backend.leader.resolver._overlay
    with Tablet.open(tmp_path, **OPTIONS) as tablet:
        assert (list(tablet.scanner().ordered()), tablet.version_column) == (rows_of(model), version_column)


def test_an_atomic_write_is_aborted_by_exactly_the_errors_that_the_applier_finds(tmp_path):
    rng, model = random.Random(2), {}
    with Tablet.create(tmp_path, model_schema(), **OPTIONS) as tablet:
        for _ in range(tries(100)):
            writes = [random_write(rng) for _ in range(3)]
            batch = batch_of(tablet, writes)
            stored = tablet._backend.rows
            decision = Resolver(stored).decide(*batch.encoded()[1:], stored.columns.projection,
                                                     batch.conditions, atomic=True, waits=False)
            errors = [apply_to_model(model, one, False)[0] for one in writes]
            assert decision.is_aborted == any(errors) == (not decision.rows)
            assert decision.failures == tablet._backend.leader.wait(tablet._backend.leader.write(batch)).failures


def test_malformed_operations_and_conditions_are_decided_or_refused(tmp_path):
    rng, refused_count, count = random.Random(3), 0, tries(400)
    with Tablet.create(tmp_path, model_schema(), **OPTIONS) as tablet:
        tablet.insert_arrow(pyarrow.table({"a": [""] * 3, "b": range(3)}))
        resolver = Resolver(tablet._backend.rows)
        for _ in range(count):
            _, rows, indirect = batch_of(tablet, [random_write(rng) for _ in range(2)]).encoded()
            changed = bytearray(rows)
            changed[rng.randrange(len(rows))] ^= 1 << rng.randrange(8)
            expected = tuple((rng.randint(-1, 6), rng.randbytes(rng.randrange(3))) for _ in range(rng.randrange(2)))
            try:
                decision = resolver.decide(bytes(changed), indirect, tablet._backend.rows.columns.projection,
                                           {rng.randrange(3): Condition(expected, rng.random() < 0.5)},
                                           version_column_id=rng.randrange(20))
            except BadFormat:
                refused_count += 1
            else:
                again = resolver.decide(decision.rows, indirect, tablet._backend.rows.columns.projection)
                assert again.rows == decision.rows
    assert 0 < refused_count < count


def test_a_hot_row_is_read_again_only_after_another_write(tmp_path, monkeypatch):
    def counting(*arguments):
        read = reading(*arguments)
        return lambda *cell: reads.append(cell) or read(*cell)

    def increment():
        reads.clear()
        return tablet.increment(1, {"n": 1})["n"], bool(reads)

    reading, reads = Resolver._reading, []
    monkeypatch.setattr(Resolver, "_reading", counting)
    with new_accounts(tmp_path, durability="os") as tablet:
        assert [increment() for _ in range(3)] == [(1, True), (2, False), (3, False)]
        tablet.flush()
        assert increment() == (4, False)
        tablet.new_session("sync").apply(tablet.new_update({"id": 1, "n": 10}))
        assert increment() == (11, True)
        tablet.new_session("sync").apply(tablet.new_update({"id": 1, "n": 20, "note": "x" * 10_000}, expect={"n": 11}))
        assert increment() == (21, True)
        with tablet.transaction() as t:
            t.delete(1)
        with pytest.raises(RowNotFound):
            increment()


def outcome_in(tablet, t, write):
    """Make a write through the transaction, or through the tablet if that is None."""
    try:
        if write[0] == "increment":
            return None, (t or tablet).increment(write[1], write[2])
        return None, (t or tablet.new_session("sync")).apply(operation_of(tablet, write))
    except (RowError, RowErrors) as raised:
        error = pickle.loads(pickle.dumps(getattr(raised, "errors", [raised])[0]))
        return type(error), getattr(error, "current", None)


@pytest.mark.parametrize("shared", [False, True])
def test_transactions_and_single_writes_agree_with_the_model(tmp_path, shared):
    rng, model = random.Random(4), {}
    with Tablet.create(tmp_path, model_schema(), version_column="version", shared=shared, **OPTIONS) as owner, \
            Tablet.open(tmp_path, shared=True, **OPTIONS) if shared else owner as tablet:
        for _ in range(tries(40)):
            write = random_write(rng)
            assert outcome_in(tablet, None, write) == apply_to_model(model, write, True)
            with contextlib.suppress(InterruptedError), tablet.transaction() as t:
                staged = dict(model)
                for write in (random_write(rng) for _ in range(rng.randrange(5))):
                    outcome = outcome_in(tablet, t, write)
                    assert outcome == apply_to_model(staged, write, True)
                    if outcome[0] or rng.random() < 0.05:
                        raise InterruptedError
                    rows = rows_of(staged)
                    assert t.get(write[1]) == next((row for row in rows if row[:2] == write[1]), None)
                    assert (t.scan().as_tuples(), len(t.scan(columns=[]))) == (rows, len(rows))
                    assert t.scan((t["n"] > 0) & (t["b"] < 2), ["text", "b"], 2).as_tuples() \
                        == [(text, b) for _, b, n, text, *_ in rows if (n or 0) > 0 and b < 2][:2]
                assert list(owner.scanner().ordered()) == rows_of(model)
                model = staged
            assert list(owner.scanner().ordered()) == rows_of(model)
            if rng.random() < 0.08:
                tablet.flush()


def test_each_type_is_compared_and_added_by_its_value(tmp_path):
    row = {"id": 1, "single": 0.1, "real": math.nan, "zero": -0.0, "money": Decimal("9" * 35 + "8.99"), "flag": True,
           "big": 2**63 - 2, "day": date(2026, 1, 1), "time": datetime(2026, 1, 1, tzinfo=UTC), "blob": b"\0"}
    frame = pyarrow.table({name: pyarrow.array([value], "float32" if name == "single" else None)
                           for name, value in row.items()})
    with Tablet.create(tmp_path, kudu.schema_builder_from(frame, "id").build(), **OPTIONS) as tablet:
        tablet.insert_arrow(frame)
        tablet.flush()
        session = tablet.new_session()
        for _ in range(2):
            update = tablet.new_update({"id": 1, "single": 3e38}, expect=row | {"zero": 0})
            session.apply(pickle.loads(pickle.dumps(update)))
        with pytest.raises(RowErrors, match="1 row") as caught:
            asyncio.run(session.flush_async())
        assert repr(caught.value.errors[0].current) == repr(tablet.get(1).as_dict())
        assert tablet.increment({"id": 1}, {"money": 1, "big": 1, "zero": 0.5}) \
            == {"money": Decimal("9" * 36 + ".99"), "big": 2**63 - 1, "zero": 0.5}
        for amounts in {"money": Decimal("0.01")}, {"big": 1}, {"single": 3e38}, {"real": 1}:
            with pytest.raises(RowInvalid, match="overflow"):
                tablet.increment(1, {"zero": 1, **amounts})
        for amounts in ({}, [1], {"id": 1}, {"day": 1}, {"other": 1}, {"big": None}, {"big": 0.5}, {"zero": math.inf},
                        {"money": Decimal("0.001")}):
            with pytest.raises(InvalidArgument):
                tablet.increment(1, amounts)
        for expect in {}, "big", {"other": 1}, {"big": "text"}:
            with pytest.raises(InvalidArgument):
                tablet.new_delete({"id": 1}, expect=expect)
        assert tablet.get(1)["zero"] == 0.5


def test_a_verdict_waits_for_the_write_that_it_depends_on_and_is_lost_with_it(tmp_path):
    disk = RecordingDisk()
    with new_accounts(tmp_path, disk=disk) as tablet:
        tablet.log.flush()
        leader = tablet._backend.leader
        plain, conditional = leader.new_batch(), leader.new_batch()
        plain.add(KINDS["update"], (1, 1))
        conditional.add(KINDS["update"], (1, 5))
        conditional.conditions = {0: expectation(tablet.schema, {"n": 0})}
        disk.hold("write")
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        try:
            leader.append(plain)
            decided = leader.append(conditional)
            assert decided.decision.failures and not decided.acknowledged
        finally:
            disk.release()
        with pytest.raises(NoSpace):
            decided.token.wait()
        disk.fail("write", 0, 0)
        assert leader.wait(leader.append(conditional)).failures == []
        assert balances(tablet) == [5, 0]


@pytest.mark.parametrize("shared", [False, True])
def test_the_version_column_is_stored_and_follows_alterations(tmp_path, shared):
    for name in "id", "note", "other", 1:
        with pytest.raises(InvalidArgument):
            Tablet.create(tmp_path, accounts_schema(), version_column=name, shared=shared)
    with new_accounts(tmp_path, shared=shared) as owner, \
            Tablet.open(tmp_path, shared=True) if shared else owner as tablet:
        tablet.new_table_alterer().set_version_column("n").alter()
        tablet.new_table_alterer().rename_column("n", "seq").alter()
        tablet.set_history_seconds(60)
        with pytest.raises(InvalidArgument, match="cannot be dropped"):
            tablet.new_table_alterer().drop_column("seq").alter()
        tablet.upsert_arrow(pyarrow.table({"id": [1, 2], "seq": [-1, 1]}))
        assert (tablet.version_column, tablet.get_many([1, 2])) == ("seq", [(1, 0, None), (2, 1, None)])
    for options in {"read_only": True}, {"shared": shared}:
        with pytest.raises(InvalidArgument, match="has the version column 'seq'"):
            Tablet.open(tmp_path, version_column="n", **options)
    with Tablet.open(tmp_path, version_column="seq", shared=shared) as tablet:
        tablet.new_table_alterer().set_version_column(None).drop_column("seq").alter()
        assert (tablet.version_column, tablet.upsert_arrow(pyarrow.table({"id": [1]}))) == (None, 1)
