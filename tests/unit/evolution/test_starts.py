"""Releases of a program start on one table: what is altered, what is refused, and whether the advised steps work."""
from __future__ import annotations

import asyncio
import dataclasses
import re
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated
from uuid import UUID

import pytest
from support.evolving import SharedPlace, one_tablet

from kudu_storage import AsyncTablet, FormerName, schema_of
from kudu_storage.client import aio
from kudu_storage.errors import InvalidArgument, KuduNotSupported

pydantic = pytest.importorskip("pydantic")
pytestmark = pytest.mark.simulated_servers
OPTIONAL = (str | None, None)


def model(**fields):
    return pydantic.create_model("Shop", **{"id": (int, ...), **fields})


def formerly(*names):
    return str | None, pydantic.Field(None, validation_alias=pydantic.AliasChoices(*names))


FIRST, RENAMED, WITHOUT_ALIAS = model(tel=OPTIONAL), model(phone=formerly("phone", "tel")), model(phone=OPTIONAL)


def refusal(place, cls, match, **arguments):
    before = place.open().schema
    with pytest.raises(InvalidArgument, match=match) as refused:
        place.start(cls, **arguments)
    assert place.open().schema == before
    return refused.value


def alter_as_advised(place, error):
    alterer = place.alterer()
    eval("alterer." + re.search(r"(\w+\(.*\)) with the table's alterer", error.advice)[1])
    alterer.alter()


def test_a_second_start_alters_nothing_and_an_older_release_keeps_newer_columns(place):
    newer = model(tel=OPTIONAL, rank=(int, 1))
    place.start(FIRST).insert(FIRST(id=1, tel="100"))
    shops = place.start(newer)
    shops.insert(newer(id=2, rank=5))
    rolled_back = place.start(FIRST)
    rolled_back.upsert_many([FIRST(id=2, tel="200"), FIRST(id=3)])
    assert rolled_back.schema == shops.schema == place.start(newer).schema
    assert shops.scan().ordered().to_rows() == [(1, "100", 1), (2, "200", 5), (3, None, 1)]


def test_a_table_of_an_earlier_program_keeps_its_rows_and_comments(place):
    place.open(create=schema_of(FIRST, "id")).insert((1, "100"))
    alterer = place.alterer()
    alterer.alter_column("tel").comment('At the "desk".')
    alterer.alter()
    shops = place.start(RENAMED)
    assert shops.get_object(RENAMED, 1).phone == "100"
    assert shops.schema.columns[1].comment == 'At the "desk". {"fields": ["phone", "tel"], "holds": "text"}'


def test_a_rename_serves_both_releases_until_its_column_is_renamed(place):
    old = place.start(FIRST)
    old.insert(FIRST(id=1, tel="100"))
    new = place.start(RENAMED)
    new.insert(RENAMED(id=2, phone="200"))
    for shops in (old, place.start(FIRST)):
        assert [shop.tel for shop in shops.scan().ordered().to_objects(FIRST)] == ["100", "200"]
    assert new.scan(new["phone"] == "100").to_objects(RENAMED) == [RENAMED(id=1, phone="100")]

    alter_as_advised(place, refusal(place, WITHOUT_ALIAS, "the values of field 'phone' are in column 'tel'"))
    assert place.start(WITHOUT_ALIAS).get_object(WITHOUT_ALIAS, 1).phone == "100"
    assert place.start(RENAMED).get_object(RENAMED, 2).phone == "200"
    alter_as_advised(place, refusal(place, FIRST, "the values of field 'tel' are in column 'phone'"))
    assert place.start(FIRST).get_object(FIRST, 1).tel == "100"


def test_a_dataclass_declares_a_rename_with_its_former_name(place):
    renamed = dataclasses.make_dataclass("Shop", [("id", int), ("phone", Annotated[str | None, FormerName("tel")])])
    (old := place.start(FIRST)).insert((1, "100"))
    (new := place.start(renamed)).insert(renamed(2, "200"))
    assert new.get_object(renamed, 1).phone == "100" and old.get_object(FIRST, 2).tel == "200"


@pytest.mark.parametrize("is_list", [False, True])
@pytest.mark.parametrize("renamed", [
    pydantic.create_model("Address", city=(str, ""), postcode=(str | None, pydantic.Field(None, alias="zip"))),
    pydantic.create_model("Address", city=(str, ""), postcode=formerly("zip", "postcode")),
    dataclasses.make_dataclass("Address", [("city", str), ("postcode", Annotated[str, FormerName("zip")])])],
    ids=["alias", "choices", "dataclass"])
def test_two_releases_read_each_others_changes_of_a_renamed_nested_field(place, renamed, is_list):
    def release(nested):
        cls = dataclasses.make_dataclass("Shop", [("id", int), ("address", list[nested] if is_list else nested | None)])
        return place.start(cls), cls

    def read(table, cls):
        shop = table.get_object(cls, 1)
        return shop, shop.address[0] if is_list else shop.address

    old, new = release(pydantic.create_model("Address", zip=OPTIONAL)), release(renamed)
    address = renamed("Oslo", "0150") if dataclasses.is_dataclass(renamed) else renamed(city="Oslo", zip="0150")
    new[0].insert(new[1](1, [address] if is_list else address))
    shop, address = read(*old)
    assert address.zip == "0150"
    address.zip = "0151"
    old[0].update(shop)
    shop, address = read(*new)
    assert (address.postcode, address.city) == ("0151", "Oslo")
    address.postcode = "0152"
    new[0].update(shop)
    assert read(*old)[1].zip == "0152"


def test_a_nested_field_must_prefer_its_former_name(place):
    def shop(*names):
        return model(address=(pydantic.create_model("Address", postcode=formerly(*names)) | None, None))

    place.start(model())
    assert "put 'zip' first" in refusal(place, shop("postcode", "zip"), "column 'address', Address.postcode").advice
    assert place.start(shop("zip", "postcode")).schema.names == ["id", "address"]


def test_a_release_from_before_a_rename_is_refused_by_a_table_that_the_later_one_created(place):
    place.start(RENAMED).insert(RENAMED(id=1, phone="100"))
    assert "give the field the alias 'phone'" in refusal(place, FIRST, "are in column 'phone'").advice
    aliased = model(tel=formerly("tel", "phone"))
    assert place.start(aliased).get_object(aliased, 1).tel == "100"


def test_a_rename_without_an_alias_is_logged_and_can_be_declared_later(place, caplog):
    place.start(FIRST).insert(FIRST(id=1, tel="100"))
    place.start(WITHOUT_ALIAS)
    assert "added column 'phone', while the table has columns of its type without a field: 'tel'" in caplog.text
    error = refusal(place, RENAMED, "both columns 'phone' and 'tel' have held values of field 'phone'")
    place.open().update({"id": 1, "phone": "100"})
    alter_as_advised(place, error)
    assert place.start(RENAMED).get_object(RENAMED, 1).phone == "100"


@pytest.mark.parametrize("phone", [(str | None, pydantic.Field(None, alias="tel")), formerly("tel", "phone")])
def test_a_former_name_goes_to_another_field_once_its_column_is_renamed(place, phone):
    place.start(FIRST).insert((1, "100"))
    place.start(RENAMED)
    alter_as_advised(place, refusal(place, model(phone=phone, tel=OPTIONAL), "column 'tel' belongs to both fields"))
    for cls in model(phone=phone, tel=OPTIONAL), model(phone=OPTIONAL, tel=OPTIONAL):
        assert place.start(cls).get_object(cls, 1).model_dump() == {"id": 1, "phone": "100", "tel": None}


def test_a_new_name_serves_in_projections_conditions_and_increments(place, request):
    place.start(model(n=(int, 0))).insert((1, 1))
    shops = place.start(model(total=(int, pydantic.Field(0, alias="n"))))
    assert shops.scan(columns="total").to_rows() == [(1,)]
    if request.node.get_closest_marker("interop"):      # Kudu's servers have no conditional writes.
        with pytest.raises(KuduNotSupported):
            shops.update((1, 2), expect={"total": 1})
        return
    shops.update((1, 2), expect={"total": 1})
    assert shops.increment(1, {"total": 1}) == {"n": 3} and shops.scan(columns="total").to_rows() == [(3,)]


@pytest.mark.parametrize(("annotation", "reason"), [
    (int, "is STRING NOT NULL, and cannot be changed to INT64 NOT NULL"), (str | None, "changed to STRING NULLABLE"),
    (list[str], "holds text, and cannot be changed to JSON arrays"), (UUID, "cannot be changed to UUID")])
def test_a_changed_type_is_refused_and_moves_to_another_field(place, annotation, reason):
    place.start(model(zip=(str, ...))).insert((1, "150"))
    error = refusal(place, model(more=OPTIONAL, zip=(annotation, ...)), f"column 'zip' .*{reason}")
    assert "keep field 'zip' as it was, add a field of another name that has a default, and copy" in error.advice

    both, last = model(zip=(str, ""), code=(int | None, None)), model(code=(int | None, None))
    shops = place.start(both)
    shops.update_many({"id": shop.id, "code": int(shop.zip)} for shop in shops.to_objects(both))
    shops = place.start(last)
    shops.insert(last(id=2))
    assert shops.scan().ordered().to_objects(last) == [last(id=1, code=150), last(id=2)]


def test_a_column_of_another_size_is_accepted_with_the_advised_types(place):
    cls = model(n=(int, 0))
    place.start(cls, types={"n": "int16"})
    advice = refusal(place, cls, "column 'n' is INT16").advice
    assert place.start(cls, types=eval(re.search(r"types=(\{.*\})", advice)[1])).insert(cls(id=1)) is None


def test_a_new_field_needs_a_default(place):
    place.start(FIRST).insert((1, "100"))
    refusal(place, model(tel=OPTIONAL, more=OPTIONAL, rank=(int, ...)), "new column 'rank' .* a constant default")
    assert place.start(model(tel=OPTIONAL, rank=(int, 3))).get(1) == (1, "100", 3)


def test_a_removed_field_needs_a_default_or_its_column_is_dropped(place):
    place.start(model(a=(int, ...), b=(int, ...)))
    alter_as_advised(place, refusal(place, model(b=(int, ...)), "column 'a' has no field"))
    assert "start once with the field and a constant default" in refusal(place, model(), "column 'b'").advice
    place.start(model(b=(int, 7)))
    place.start(model(b=(int, 8)))
    (shops := place.start(model())).insert({"id": 1})
    assert shops.get(1) == (1, 7)


def test_the_key_may_be_renamed_but_not_changed(place):
    place.start(model(n=(int, 0))).insert((1, 2))
    refusal(place, model(n=(int, 0)), r"key is \['id'\], and cannot be changed to \['id', 'n'\]", key=["id", "n"])
    refusal(place, model(id=(str, ...)), "column 'id' is INT64 .* a table of another name")
    renamed = pydantic.create_model("Shop", number=(int, pydantic.Field(alias="id")), n=(int, 0))
    assert place.start(renamed, "number").get_object(renamed, 1).number == 1


def test_a_comment_without_room_for_the_record_is_refused_until_it_is_shortened(place):
    def set_comment(text):
        alterer = place.alterer()
        alterer.alter_column("tel").comment(text)
        alterer.alter()

    place.start(FIRST)
    set_comment("")
    set_comment("x" * 250)
    refusal(place, FIRST, "the comment of column 'tel' has no room")
    set_comment("x" * 200)
    assert place.start(FIRST).schema.columns[1].comment.startswith("x" * 200 + " {")


def test_workers_of_several_releases_start_at_once(place):
    releases = [dataclasses.make_dataclass("Shop", [("id", int), *((f"n{n}", int, n) for n in range(count))])
                for count in (1, 3, 2, 3, 1, 2)]

    def work(number):
        place.start(releases[number]).insert(releases[number](number))

    with ThreadPoolExecutor(len(releases)) as pool:
        list(pool.map(work, range(len(releases))))
    assert place.open().scan().ordered().to_objects(releases[1]) == [releases[1](key) for key in range(len(releases))]


def test_asyncio_starts_in_the_same_way(place):
    async def start(cls):
        schema = schema_of(cls, "id")
        if isinstance(place, SharedPlace):
            async with AsyncTablet.open(place.path, create=schema, evolve=True, shared=True, durability="os") as shops:
                return await shops.get_object(cls, 1)
        async with aio.connect(place.client.master_addrs) as client:
            return await (await client.evolve_table(place.name, schema, one_tablet(), n_replicas=1)).get_object(cls, 1)

    assert asyncio.run(start(FIRST)) is None
    place.open().insert((1, "100"))
    assert asyncio.run(start(model(phone=formerly("phone", "tel"), rank=(int, 3)))).model_dump() \
        == {"id": 1, "phone": "100", "rank": 3}
    with pytest.raises(InvalidArgument, match="are in column 'tel'"):
        asyncio.run(start(WITHOUT_ALIAS))
