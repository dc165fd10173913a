"""A stored value of an enum is never read as another member, whatever the next release has done to the enum."""
from __future__ import annotations

import asyncio
import collections
import contextlib
import dataclasses
import enum
import itertools
import re
from typing import Literal, NamedTuple, NotRequired, TypedDict

import pytest
from support.evolving import SharedPlace

from kudu_storage import AsyncTablet, Schema, Tablet, schema_of
from kudu_storage.client import aio
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.evolution import alterations_for

pydantic = pytest.importorskip("pydantic")
pytestmark = pytest.mark.simulated_servers


def user(annotation):
    return dataclasses.make_dataclass("User", [("id", int), ("role", annotation)])


def role(members, kind=enum.Enum, name="Role", **options):
    return kind(name, members, **options)


def release(members, kind=enum.Enum):
    return user(role(members, kind))


def opened(*classes, comment=""):
    """Return a table's schema after these classes have opened it in turn."""
    key, column = schema_of(classes[0], "id")
    table = Schema((key, dataclasses.replace(column, comment=comment)))
    for cls in classes:
        changed = {one.name: one for one in alterations_for(table, schema_of(cls, "id"), False).changed}
        table = Schema(tuple(changed.get(one.name, one) for one in table))
        assert alterations_for(table, schema_of(cls, "id"), False).is_empty
        assert len(table.columns[1].comment.encode()) <= 256
    return table


def is_accepted(*classes):
    try:
        opened(*classes)
    except InvalidArgument as error:
        assert "column 'role'" in str(error)
        return False
    return True


def meanings(cls):
    return {member.value: member.name for member in cls}


class Digits(str, enum.Enum):       # noqa: UP042
    """It numbers its members with text."""


@pytest.mark.parametrize("kind", [enum.Enum, enum.IntEnum, enum.StrEnum, Digits, enum.Flag, enum.IntFlag])
def test_a_change_is_refused_exactly_if_it_moves_a_member_or_gives_its_value_to_another(kind):
    old = role("A B C", kind)
    for count in range(1, 5):
        for names in itertools.permutations("ABCD", count):
            before, after = meanings(old), meanings(new := role(names, kind))
            is_safe = all((value == other) == (name == its_name)
                          for value, name in before.items() for other, its_name in after.items())
            assert is_accepted(user(old), user(new)) == is_safe, names


PLACES = {
    "optional": lambda cls: cls | None,
    "literal": lambda cls: Literal[cls.GUEST],
    "list": lambda cls: list[cls],
    "keys": lambda cls: dict[cls, int],
    "tuple": lambda cls: tuple[role("X Y", name="Other"), cls],
    "dataclass": lambda cls: list[dataclasses.make_dataclass("Grant", [("role", cls | None)])],
    "model": lambda cls: pydantic.create_model("Grant", other=role("X Y", name="Other"), roles=set[cls]),
    "typed dict": lambda cls: TypedDict("Grant", {"role": NotRequired[cls]}),
    "deque": lambda cls: pydantic.create_model("Grant", roles=collections.deque[cls]),
}


@pytest.mark.parametrize("name", ["Role", "NewRole"])
@pytest.mark.parametrize("within", PLACES.values(), ids=PLACES)
def test_an_enum_is_checked_wherever_it_is_and_whatever_it_is_called(within, name):
    old = user(within(role("ADMIN GUEST")))
    assert is_accepted(old, user(within(role("ADMIN GUEST OWNER", name=name))), old)
    assert not is_accepted(old, user(within(role("OWNER ADMIN GUEST", name=name))))


def test_a_fields_enum_is_checked_against_one_that_shares_no_name_with_it():
    assert not is_accepted(release("ADMIN GUEST"), user(role("RED BLUE", name="Color")))


def test_aliases_and_combinations_of_flags_may_change():
    assert is_accepted(release({"A": 1, "B": 2, "LATEST": 2}), release({"A": 1, "B": 2, "C": 3, "LATEST": 3}))
    assert is_accepted(release({"A": 1, "B": 2, "ALL": 3}, enum.Flag),
                       release({"A": 1, "B": 2, "C": 4, "ALL": 7}, enum.Flag))


def test_the_value_of_a_removed_member_is_not_given_to_a_later_one():
    assert not is_accepted(release("A B"), release("A"), release("A C"))


@pytest.mark.parametrize("count", [5, 15, 40, 250])
def test_an_enum_of_any_size_grows_and_is_rolled_back(count):
    names = [f"MEMBER_{number}" for number in range(count * 2)]
    first, longer, doubled = (release(names[:end]) for end in (count, count + 2, count * 2))
    assert is_accepted(first, longer, first, doubled, longer, doubled) and is_accepted(longer, first)
    values = {name: number for number, name in enumerate(names[:count], start=1)}
    assert is_accepted(first, release({"NEW": 0} | dict(reversed(values.items()))), first)
    renamed = release({"NEW": 1} | values)
    assert is_accepted(first, renamed, first, renamed)
    for changed in names[1:count], ["NEW", *names[1:count]], [names[1], names[0], *names[2:count]]:
        assert not is_accepted(first, release(changed))


def test_a_code_of_text_goes_to_no_other_member():
    first = release({"NEW": "N", "PAID": "P"}, enum.StrEnum)
    assert is_accepted(first, release({"NEW": "N", "PENDING": "W", "PAID": "P"}, enum.StrEnum))
    assert not is_accepted(first, release({"NEW": "N", "PENDING": "P", "PAID": "D"}, enum.StrEnum))


def test_a_long_enum_whose_values_spell_their_names_may_change_freely_unless_it_swaps_them():
    values = {f"COUNTRY_{number}": f"country_{number}" for number in range(250)}
    first = release(values, enum.StrEnum)
    assert is_accepted(first, release([*"ABCDEFGHIJ", *list(values)[::2]], enum.StrEnum), first)
    assert not is_accepted(first, release(values | {"COUNTRY_1": "country_2", "COUNTRY_2": "country_1"}, enum.StrEnum))


@pytest.mark.parametrize("modules", [("orders", "payments"), ("models", "models")])
@pytest.mark.parametrize("comment", ["", "x" * 190], ids=["listed", "summed"])
def test_two_enums_of_one_name_do_not_collide(modules, comment):
    def both(*members):
        enums = [role(names, name="Status", module=module) for names, module in zip(members, modules, strict=False)]
        return user(dataclasses.make_dataclass("Sale", [(f"field{n}", one) for n, one in enumerate(enums)]))

    first = both("A B", "B A C")
    opened(first, both("A B C", "B A C"), first, comment=comment)
    for changed in both("B A", "B A C"), both("A B", "A B C"):
        with pytest.raises(InvalidArgument, match="column 'role'"):
            opened(first, changed, comment=comment)
    assert is_accepted(both("A B"), first, both("A B")) and is_accepted(both("B A C"), first, both("B A C"))


def test_a_record_that_fills_its_comment_makes_room_for_the_names_of_its_field():
    for count in range(12, 18):
        cls = release([f"MEMBER_{number}" for number in range(count)])
        assert '"fields"' in alterations_for(opened(cls), schema_of(cls, "id"), True).changed[-1].comment


def test_many_enums_share_a_column_with_its_comment():
    def settings(first):
        enums = [first, *(role([f"CHOICE_{n}_{m}" for m in range(5)], name=f"Setting{n}") for n in range(12))]
        return user(dataclasses.make_dataclass("Settings", [(f"field{n}", one) for n, one in enumerate(enums)]))

    old = settings(role("A B"))
    table = opened(old, settings(role("A B C D")), old, comment="x" * 100)
    assert table.columns[1].comment.startswith("x" * 100 + " {")
    assert not is_accepted(old, settings(role("B A")))


# -- on tables ---------------------------------------------------------------------------------------------------------
Role, Longer, Shifted = role("ADMIN GUEST"), role("ADMIN GUEST OWNER"), role("OWNER ADMIN GUEST")
SHIFT = "column 'role' stores the member (ADMIN as 1|OWNER as 3), but the class has OWNER = 1"


def test_releases_run_side_by_side_and_a_renamed_member_is_accepted_with_the_advised_alias(place):
    (old := place.start(first := user(Role))).insert(first(1, Role.ADMIN))
    place.start(second := user(Longer)).insert(second(2, Longer.OWNER))
    assert place.start(first).get_object(first, 1).role is Role.ADMIN
    with pytest.raises(InvalidArgument, match="has 3, which does not fit"):
        old.get_object(first, 2)
    with pytest.raises(InvalidArgument, match=SHIFT):
        place.start(user(Shifted))
    with pytest.raises(InvalidArgument, match="if ADMIN was renamed") as refused:
        place.start(renamed := release("ROOT GUEST"))
    scope = {"enum": enum}
    alias = re.search("`(.*)`", refused.value.advice)[1]
    exec(f"class Role(enum.Enum):\n ROOT = enum.auto()\n {alias}\n GUEST = enum.auto()", scope)
    for cls, name in (user(scope["Role"]), "ROOT"), (renamed, "ROOT"), (first, "ADMIN"):
        assert place.start(cls).get_object(cls, 1).role.name == name


def test_a_member_that_a_long_record_needs_is_removed_as_advised(place):
    values = {f"MEMBER_{number}": number for number in range(40)}
    place.start(release(values))
    del values["MEMBER_3"]
    with pytest.raises(InvalidArgument, match="lacks or has changed") as refused:
        place.start(release(values))
    place.alter_as_advised(refused.value)
    place.start(release(values))


def test_each_read_and_write_checks_a_class_that_has_not_opened_the_table(place):
    place.open(create=schema_of(user(Role), "id")).insert((1, 2))
    users, shifted = place.open(), user(Shifted)
    for call in (lambda: users.get_object(shifted, 1), lambda: users.to_objects(shifted),
                 lambda: users.get(1).as_object(shifted), lambda: users.get_many([1])[0].as_object(shifted),
                 lambda: users.get_range()[0].as_object(shifted), lambda: users.add_missing_columns(shifted),
                 lambda: users.upsert(shifted(1, Shifted.GUEST)), lambda: users.new_insert(shifted(2, Shifted.GUEST)),
                 lambda: users.insert_many([shifted(2, Shifted.GUEST)])):
        with pytest.raises(InvalidArgument, match=SHIFT):
            call()
    assert users.to_rows() == [(1, 2)]


def test_an_enum_in_the_key_is_checked(place):
    place.start(user(Role), key=["id", "role"]).insert((1, 2))
    with pytest.raises(InvalidArgument, match=SHIFT):
        place.start(user(Shifted), key=["id", "role"])
    with pytest.raises(InvalidArgument, match=SHIFT):
        place.open().delete(user(Shifted)(1, Shifted.ADMIN))


def test_add_missing_columns_records_the_members(place):
    place.open(create=schema_of({"id": "int64 key", "role": "int8 not null"})).add_missing_columns(user(Role))
    with pytest.raises(InvalidArgument, match=SHIFT):
        place.open().add_missing_columns(user(Shifted))


@pytest.mark.parametrize("evolve", [False, True])
@pytest.mark.parametrize("shared", [False, True])
def test_a_table_without_a_record_gets_it_at_its_first_opening(tmp_path, evolve, shared):
    async def start(cls):
        async with AsyncTablet.open(tmp_path, create=schema_of(cls, "id"), evolve=evolve, shared=shared) as users:
            return (await users.get_object(cls, 1)).role

    with Tablet.create(tmp_path, schema_of({"id": "int64 key", "role": "int64 not null"})) as table:
        table.insert((1, 2))
    assert asyncio.run(start(user(Role))) is Role.GUEST and asyncio.run(start(user(Longer))) is Longer.GUEST
    with pytest.raises(InvalidArgument, match=SHIFT):
        asyncio.run(start(user(Shifted)))


def test_the_names_of_a_field_come_last_in_a_comment_where_release_0_7_finds_them(place):
    place.open(create=schema_of(user(Role), "id"))
    assert place.start(user(Role)).schema.columns[1].comment \
        == '{"enums":{"Role":{"ADMIN":1,"GUEST":2}}} {"fields": ["role"]}'


# -- tables that no class opens ----------------------------------------------------------------------------------------
PLAIN = schema_of({"id": "int64 key", "role": "int64"})
User, ShiftedUser = user(Role), user(Shifted)


def in_a_batch(users, record):
    with users.atomic_batch() as batch:
        batch.insert({"id": 2})
        batch.insert(record)
        batch.delete(2)


def in_a_session(users, record, *, is_sessions_own=False):
    with users.new_session() as session:
        session.apply(users.new_upsert({"id": 1}))
        session.apply((session if is_sessions_own and isinstance(users, Tablet) else users).new_upsert(record))


def in_an_atomic_session(users, record):
    with users.new_session() if isinstance(users, Tablet) else users.client.new_session(atomic=True) as session:
        session.apply(users.new_upsert({"id": 1}))
        session.apply(users.new_upsert(record))


def after_a_read(users, record):
    users.insert((1, 1))
    (found := users.get_object(User, 1)).role = record.role
    users.update(found)


def by_a_statement(users, record):
    users.insert((1, 1))
    users.update_where(users["id"] == 1, {"role": record.role})


def cell_by_cell(users, record, key="role"):
    with users.new_session() as session:
        operation = users.new_insert()
        operation["id"], operation[key] = record.id, record.role
        session.apply(operation)


WRITES = {
    "cell by cell": cell_by_cell,
    "cell by position": lambda users, record: cell_by_cell(users, record, 1),
    "row": lambda users, record: users.insert(record),
    "list": lambda users, record: users.upsert_many([{"id": 1}, record]),
    "model": lambda users, record: users.insert(pydantic.create_model("User", id=int, role=Role)(**vars(record))),
    "tuple": lambda users, record: users.insert(NamedTuple("User", [("id", int), ("role", Role)])(**vars(record))),
    "batch": in_a_batch,
    "session": in_a_session,
    "session's own": lambda users, record: in_a_session(users, record, is_sessions_own=True),
    "atomic session": in_an_atomic_session,
    "update": after_a_read,
    "dict": lambda users, record: users.insert(vars(record)),
    "dict by position": lambda users, record: users.insert({0: record.id, 1: record.role}),
    "plain tuple": lambda users, record: users.insert((record.id, record.role)),
    "plain list": lambda users, record: users.insert([record.id, record.role]),
    "dicts": lambda users, record: users.upsert_many([{"id": 1}, vars(record)]),
    "dict in a session": lambda users, record: in_a_session(users, vars(record)),
    "update_where": by_a_statement,
}


def require_recorded(users):
    assert users.get_object(User, 1).role is Role.GUEST
    for read in (lambda: users.get_object(ShiftedUser, 1), lambda: users.get(1).as_object(ShiftedUser),
                 lambda: users.to_objects(ShiftedUser)):
        with pytest.raises(InvalidArgument, match=SHIFT):
            read()


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_the_first_write_of_a_member_records_its_enum(place, write):
    if place.is_kudu and write in (in_a_batch, in_an_atomic_session):
        pytest.skip("Kudu has no atomic batches")
    first = place.open(create=PLAIN)
    assert first.get(1) is None
    write(users := place.open(), User(1, Role.GUEST))
    require_recorded(users)
    require_recorded(place.open())
    with pytest.raises(InvalidArgument, match=SHIFT):       # It was opened before there was a record.
        first.upsert(ShiftedUser(1, Shifted.GUEST))
    schema = users.schema
    users.upsert(User(1, Role.GUEST))
    assert users.schema is schema
    users.insert(user(Longer)(3, Longer.OWNER))
    with pytest.raises(InvalidArgument, match="stores the member OWNER as 3"):
        place.open().get_object(release("ADMIN GUEST BOT OWNER"), 3)


@pytest.mark.real_time
@pytest.mark.parametrize("statement", ["UPSERT INTO {} VALUES (1, ?)", "UPDATE {} SET role = ?"])
def test_a_parameter_of_sql_is_recorded_and_checked_like_a_cell(place, cluster_client, statement):
    def run(member):
        (cluster_client or users).sql(statement.format(f'"{users.name if cluster_client else users.table_name}"'),
                                      params=[member], writable=True)

    (users := place.open(create=PLAIN)).insert((1, 1))
    run(role("ADMIN GUEST", enum.IntEnum).GUEST)
    require_recorded(place.open())
    with pytest.raises(InvalidArgument, match=SHIFT):
        run(role(list(Shifted.__members__), enum.IntEnum).GUEST)
    assert users.to_rows() == [(1, 2)]


@pytest.mark.frames
@pytest.mark.real_time
@pytest.mark.parametrize("form", ["pandas", "category", "index", "polars"])
def test_the_objects_of_a_frame_are_recorded(place, form):
    pandas, polars = pytest.importorskip("pandas"), pytest.importorskip("polars")
    frame = pandas.DataFrame({"id": [1], "role": [Role.GUEST]})
    frames = {"pandas": frame, "category": frame.astype({"role": "category"}), "index": frame.set_index(["id", "role"]),
              "polars": polars.DataFrame({"id": [1], "role": polars.Series([0]).map_elements(
                  lambda _: Role.GUEST, polars.Object)})}
    place.open(create=PLAIN).insert_arrow(frames[form])
    require_recorded(place.open())


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_tablet_that_is_not_shared_records_them_too(tmp_path, write):
    with Tablet.create(tmp_path, PLAIN, durability="os") as users:
        write(users, User(1, Role.GUEST))
        require_recorded(users)


@pytest.mark.parametrize("way", ["rows", "list", "dict", "update_where", "batch"])
def test_a_write_of_asyncio_records_the_members_in_its_turn(place, cluster_client, way):
    async def write(users):
        record = User(1, Role.ADMIN)
        if way == "rows":
            writes = [users.insert({"id": 1}), users.upsert(record), users.update({"id": 1, "role": 2})]
            record.id = 2
            await asyncio.gather(*writes)
        elif way == "list":
            await users.insert_many([User(1, Role.GUEST)])
        elif way == "dict":
            await asyncio.gather(users.insert({"id": 1}), users.update({"id": 1, "role": Role.GUEST}))
        elif way == "update_where":
            await users.insert({"id": 1})
            await users.update_where(users["id"] == 1, {"role": Role.GUEST})
        else:
            async with users.atomic_batch() as batch:
                batch.insert(User(1, Role.GUEST))
        assert await users.to_rows() == [(1, 2)]
        with pytest.raises(InvalidArgument, match=SHIFT):
            await users.get_object(ShiftedUser, 1)

    async def main():
        if cluster_client is None:
            await write(AsyncTablet(place.open()))
        else:
            async with aio.connect(cluster_client.master_addrs) as client:
                await write(await client.table(place.name))

    if place.is_kudu and way == "batch":
        pytest.skip("Kudu has no atomic batches")
    place.open(create=PLAIN)
    asyncio.run(main())
    require_recorded(place.open())


@pytest.mark.parametrize("way", ["blocking", "operation", "asyncio", "tuple"])
@pytest.mark.parametrize("remedy", ["write", "alter"])
def test_a_transaction_refuses_a_member_until_its_enum_is_recorded_as_advised(tmp_path, way, remedy):
    async def write_async():
        async with AsyncTablet(users).transaction() as transaction:
            (found := await transaction.get_object(User, 1)).role = Role.GUEST
            await transaction.update(found)

    def write():
        if way == "asyncio":
            return asyncio.run(write_async())
        with users.transaction() as transaction:
            record = (1, Role.GUEST) if way == "tuple" else User(1, Role.GUEST)
            return transaction.apply(users.new_upsert(record)) if way == "operation" else transaction.upsert(record)

    with contextlib.ExitStack() as stack:
        (users := (place := SharedPlace(tmp_path, stack)).open(create=PLAIN)).insert((1, 1))
        with pytest.raises(InvalidArgument, match=r"write one (User|Role) outside a transaction first") as refused:
            write()
        assert users.to_rows() == [(1, 1)]
        users.insert(User(2, Role.ADMIN)) if remedy == "write" else place.alter_as_advised(refused.value)
        write()
        require_recorded(users)


def test_a_new_comment_keeps_the_record(place):
    place.open(create=schema_of(User, "id")).insert(User(1, Role.GUEST))
    alterer = place.alterer()
    alterer.alter_column("role").comment("The role.")
    alterer.alter()
    users = place.open()
    assert users.schema.columns[1].comment.startswith('The role. {"enums"')
    require_recorded(users)


def test_only_members_that_spell_their_names_need_no_record(place):
    users = place.open(create=schema_of({"id": "int64 key", "role": "string"}))
    for cls in role("ADMIN GUEST", enum.StrEnum), role({"ADMIN": "a", "GUEST": "g"}):
        assert place.open().schema.columns[1].comment == ""
        users.upsert(user(cls)(1, cls.GUEST))
    assert '"GUEST":"g"' in place.open().schema.columns[1].comment


@pytest.mark.parametrize("kind", [enum.Enum, enum.IntEnum])
def test_a_member_outside_an_object_is_checked_against_the_record(place, kind):
    def calls(member):
        return (lambda: users.upsert({"id": 1, "role": member}), lambda: users.upsert((1, member)),
                lambda: users.upsert_many([(1, 2), (1, member)]), lambda: users.get((1, member)),
                lambda: in_a_session(users, {"id": 1, "role": member}),
                lambda: users.get_range((1, member)), lambda: users["role"] == member, lambda: users["role"] < member,
                lambda: users["role"].in_list([member]), lambda: users.update_where(users["id"] == 1, {"last": member}),
                lambda: users.new_update({"id": 1, "role": 2, "last": 2}, expect={"last": member}))

    def in_a_session(users, record):
        with users.new_session() as session:
            session.apply(users.new_upsert(record))

    cls = dataclasses.make_dataclass("User", [("id", int), ("role", Role), ("last", Role | None)])
    place.start(cls, key=["id", "role"])
    users = place.open()
    for call in calls(role("ADMIN GUEST OWNER", kind).GUEST):
        call()
    for call in calls(role("OWNER ADMIN GUEST", kind).ADMIN):
        with pytest.raises(InvalidArgument, match=r"stores the member (ADMIN as 1|OWNER as 3)"):
            call()
    assert users.to_rows() == [(1, 2, 2)]


def test_a_member_within_json_is_checked_against_the_record(place):
    users = place.start(user(dict[str, list[Role]]))
    users.insert({"id": 1, "role": {"a": [role("ADMIN GUEST", enum.IntEnum).GUEST]}})
    with pytest.raises(InvalidArgument, match=SHIFT):
        users.insert({"id": 2, "role": {"a": [role("OWNER ADMIN GUEST", enum.IntEnum).GUEST]}})


@pytest.mark.parametrize("comment", ["x" * 245, "é" * 128])
def test_a_table_opens_despite_a_long_comment_and_takes_objects_once_that_is_shortened_as_advised(place, comment):
    key, column = schema_of(User, "id")
    place.open(create=Schema((key, dataclasses.replace(column, comment=comment)))).insert((1, 2))
    (users := place.open()).add_missing_columns(User)
    assert users.get_object(User, 1).role is Role.GUEST and place.open().schema.columns[1].comment == comment
    with pytest.raises(InvalidArgument, match="has no room") as refused:
        users.insert(User(2, Role.ADMIN))
    place.alter_as_advised(refused.value)
    users.insert(User(2, Role.ADMIN))
    assert place.open().schema.columns[1].comment.startswith(comment[:100])
    with pytest.raises(InvalidArgument, match="lacks or has changed"):
        users.get_object(ShiftedUser, 1)


def test_a_long_comment_is_kept_in_place_of_what_a_text_column_holds():
    assert opened(user(str), comment="x" * 256).columns[1].comment == "x" * 256
