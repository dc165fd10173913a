"""Tables described with kudu-python's names, and what is refused, by column."""
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.builder import SchemaBuilder, with_column_ids
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME


def test_columns_are_described_in_one_call_or_in_a_chain() -> None:
    builder = kudu.schema_builder()
    builder.add_column("v", kudu.varchar, nullable=True, length=7, comment="words")
    builder.add_column("k2").type("int32").nullable(False)
    builder.add_column("k1").type(kudu.string).nullable(False).encoding("prefix").compression("lz4").block_size(4096)
    builder.add_column("price", kudu.decimal, precision=12, scale=2, default=Decimal("1.5"), immutable=True)
    schema = builder.set_primary_keys(["k1", "k2"]).build()
    assert schema.names == ["k1", "k2", "v", "price"]
    k1, k2, v, price = schema.columns
    assert (k1.is_key, k1.nullable, k1.encoding, k1.compression, k1.cfile_block_size) == (True, False, 3 - 1, 3, 4096)
    assert (k2.type.name, k2.is_key, k2.nullable) == ("INT32", True, False)
    assert (v.length, v.nullable, v.comment, v.id) == (7, True, "words", None)
    assert (price.type.name, price.precision, price.scale, price.immutable) == ("DECIMAL64", 12, 2, True)
    assert price.read_default == price.write_default == (150).to_bytes(8, "little")


def test_columns_are_nullable_by_default_except_keys() -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64).primary_key()
    builder.add_column("a", kudu.bool)
    builder.add_column("b", kudu.float).nullable(False)
    assert [column.nullable for column in builder.build()] == [False, True, False]


@pytest.mark.parametrize(("precision", "name"), [
    (1, "DECIMAL32"), (9, "DECIMAL32"), (10, "DECIMAL64"), (18, "DECIMAL64"), (19, "DECIMAL128"), (38, "DECIMAL128")])
def test_a_decimal_takes_the_least_type_that_holds_its_precision(precision: int, name: str) -> None:
    builder = kudu.schema_builder()
    builder.add_column("d", kudu.decimal, precision=precision).primary_key()
    assert builder.build().columns[0].type.name == name


def test_stored_schemas_have_column_ids() -> None:
    builder = kudu.schema_builder()
    builder.add_column("a", kudu.int8).primary_key()
    builder.add_column("b", kudu.date)
    stored = with_column_ids(builder.build())
    assert [column.id for column in stored] == [10, 11]
    assert with_column_ids(stored) is stored


def _key_twice(b: SchemaBuilder) -> None:
    b.add_column("x", kudu.int8).primary_key()
    b.set_primary_keys(["id"])


@pytest.mark.parametrize(("describe", "words"), [
    (lambda b: b.add_column("id", kudu.int8), "two columns are named 'id'"),
    (lambda b: b.set_primary_keys([]), "no primary key"),
    (lambda b: b.set_primary_keys(["nope"]), "column not defined: nope"),
    (lambda b: b.set_primary_keys(["id", "id"]), "listed first in the schema: id"),
    (_key_twice, "specified by both .* on a specific column: x"),
    (lambda b: b.add_column("x"), "no type provided for column: x"),
    (lambda b: b.add_column("", kudu.int8), "not a valid name"),
    (lambda b: b.add_column("x" * 257, kudu.int8), "not a valid name"),
    (lambda b: b.add_column("x", "int7"), "unknown type 'int7'"),
    (lambda b: b.add_column("x", kudu.int8, encoding="dict"), "'dict' is not supported for type int8"),
    (lambda b: b.add_column("x", kudu.int8, encoding="zip"), "Invalid encoding type: zip"),
    (lambda b: b.add_column("x", kudu.int8, compression="zip"), "Invalid compression type: zip"),
    (lambda b: b.add_column("x", kudu.decimal), "no precision provided"),
    (lambda b: b.add_column("x", kudu.decimal, precision=5, scale=6), "scale 6"),
    (lambda b: b.add_column("x", kudu.int8, precision=5), "precision is not valid"),
    (lambda b: b.add_column("x", kudu.varchar), "no length provided"),
    (lambda b: b.add_column("x", kudu.string, length=3), "length is not valid"),
    (lambda b: b.add_column("x", kudu.int8, default=128), "out of range"),
    (lambda b: b.add_column("x", kudu.string, default=5), "cannot hold"),
    (lambda b: b.add_column("x", kudu.float, default="1"), "cannot hold"),
    (lambda b: b.add_column("x", kudu.int8, block_size=-1), "block size of -1"),
    (lambda b: b.add_column("x", kudu.int8, block_size=(16 << 20) + 1), "servers cannot read larger"),
    (lambda b: b.add_column("auto_incrementing_id", kudu.int64), "reserved column name"),
    (lambda b: b.add_column("x").type("int8").rename("auto_incrementing_id"), "reserved name"),
    (lambda b: b.add_column("a\0b", kudu.int8), "null character"),
    (lambda b: b.add_column("\ud800", kudu.int8), "half a character"),
    (lambda b: b.add_column("a\ufffd", kudu.int8), "U\\+FFFD"),
    (lambda b: b.add_column("\N{LATIN SMALL LETTER E WITH ACUTE}" * 129, kudu.int8), "258 bytes"),
    (lambda b: b.add_column("x", kudu.int8, comment="c" * 257), "257 bytes"),
    (lambda b: b.add_column("x", kudu.int8, comment="a\0b"), "invalid comment .*: it has a null"),
    (lambda b: b.add_column("x", kudu.date, default=2_932_897), "years 1 to 9999"),
    (lambda b: [b.add_column(f"x{i}", kudu.int8) for i in range(300)], "301 columns"),
])
def test_invalid_schemas_are_refused_by_name(describe: Callable[[SchemaBuilder], object], words: str) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64)
    if words not in ("no primary key",):
        builder.set_primary_keys(["id"])
    with pytest.raises(InvalidArgument, match=words):
        describe(builder)
        builder.build()


@pytest.mark.parametrize(("kind", "words"), [(kudu.double, "cannot be part of a key"), (kudu.bool, "cannot be part")])
def test_types_that_cannot_be_keys_are_refused(kind: kudu.KuduType, words: str) -> None:
    builder = kudu.schema_builder()
    builder.add_column("x", kind).primary_key()
    with pytest.raises(InvalidArgument, match=words):
        builder.build()


def test_nullable_keys_and_auto_increment_are_refused(tmp_path: Path) -> None:
    builder = kudu.schema_builder()
    builder.add_column("x", kudu.int8).nullable().primary_key()
    with pytest.raises(InvalidArgument, match="nullable"):
        builder.build()
    builder = kudu.schema_builder()
    builder.add_column("x", kudu.int8).non_unique_primary_key()
    with pytest.raises(Unsupported, match="cannot have a non-unique primary key"):
        Tablet.create(tmp_path / "t", builder.build())
    assert not (tmp_path / "t").exists()


def by_hand(**changes: object) -> Schema:
    """A schema that no builder made."""
    key = ColumnSchema("id", kudu.int64.stored, is_key=True)        # type: ignore[arg-type]
    kind = BY_NAME[str(changes.pop("kind", "INT32"))]
    return Schema((key, replace(ColumnSchema("v", kind, nullable=True), **changes)))      # type: ignore[arg-type]


@pytest.mark.parametrize(("changes", "words"), [
    ({"name": "auto_incrementing_id"}, "reserved"), ({"cfile_block_size": 24 << 20}, "invalid block size of"),
    ({"encoding": 5}, "'dict' is not supported"), ({"encoding": 3}, "'3' is not supported"),
    ({"compression": 9}, "compression 9"),
    ({"kind": "DECIMAL32", "precision": 10}, "1 to 9"), ({"kind": "VARCHAR"}, "needs a length"),
    ({"read_default": b"x"}, "the default has 1 bytes"), ({"comment": "x" * 300}, "300 bytes"), ({"name": ""}, "empty"),
])
def test_a_schema_made_by_hand_is_held_to_the_same_rules(changes: dict[str, object], words: str,
                                                         tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match=words):
        Tablet.create(tmp_path / "t", by_hand(**changes))
    assert not (tmp_path / "t").exists()


@pytest.mark.parametrize("name", ["", "x" * 257, "a\0b", "\ud800", 5])
def test_names_that_no_master_gives_a_table_are_refused(name: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="not a valid name for a table"):
        Tablet.create(tmp_path / "t", by_hand(), table_name=name)
    with pytest.raises(InvalidArgument, match="not a valid name for a table"):
        SchemaAlterer().rename(name)


def test_an_alterer_validates_like_a_builder_and_can_fix_a_stored_schema() -> None:
    stored = with_column_ids(by_hand(name="auto_incrementing_id", cfile_block_size=24 << 20))
    for change in (lambda a: a.add_column("auto_incrementing_id", "int64"),
                   lambda a: a.alter_column("id", rename_to="auto_incrementing_id"),
                   lambda a: a.alter_column("id").block_size(24 << 20), lambda a: a.alter_column("id").comment("\0"),
                   lambda a: a.add_column("n", "int64", block_size=24 << 20)):
        with pytest.raises(InvalidArgument):
            alterer = SchemaAlterer()
            change(alterer)                                         # type: ignore[no-untyped-call]
            alterer.schema(stored, 20)
    alterer = SchemaAlterer()
    alterer.alter_column("auto_incrementing_id", rename_to="v").default(7)
    assert alterer.schema(stored, 20).names == ["id", "v"]
