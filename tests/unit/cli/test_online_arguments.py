"""What commands for clusters read from their arguments: tables, values, patterns, names of clusters."""
import json
from decimal import Decimal
from pathlib import Path

import pytest

from kudu_storage.cli.online.cluster_names import masters_of, read_maps
from kudu_storage.cli.progress import RowProgress
from kudu_storage.client.admin.arguments import cells_of, name_filter, read_array, read_predicates
from kudu_storage.client.admin.table_description import hash_levels, read_table
from kudu_storage.client.cluster.partitioning import HashLevel
from kudu_storage.errors import ClusterError, InvalidArgument, NotFound
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.table.predicates import Predicate

COLUMNS = [{"column_name": "id", "column_type": "INT32"}, {"column_name": "name", "column_type": "string"},
           {"column_name": "note", "column_type": "STRING", "is_nullable": True, "default_value": "-"}]
TABLE = {"table_name": "t", "schema": {"columns": COLUMNS, "key_column_names": ["id", "name"]}}


def column(kind: str, **settings: int) -> ColumnSchema:
    return ColumnSchema("c", BY_NAME[kind], **settings)


# -- tables ------------------------------------------------------------------------------------------------------------
def test_a_table_is_described_by_json_with_names_in_either_spelling() -> None:
    plain = read_table(json.dumps(TABLE | {"num_replicas": 3, "extra_configs": {"configs": {"kudu.Table.x": "1"}}}))
    camel = read_table(json.dumps({"tableName": "t", "numReplicas": "3", "schema": {
        "columns": [{"columnName": "id", "columnType": "int32"}, {"columnName": "name", "columnType": "STRING"},
                    {"columnName": "note", "columnType": "STRING", "isNullable": True, "defaultValue": "-"}],
        "keyColumnNames": ["id", "name"]},
        "extraConfigs": {"configs": {"kudu.Table.x": "1"}}}))
    assert plain == camel
    assert [(c.name, c.nullable, c.read_default) for c in plain.schema] == [
        ("id", False, None), ("name", False, None), ("note", True, b"-")]
    assert plain.num_replicas == 3 and plain.extra_configs == {"kudu.Table.x": "1"}
    assert plain.partitions.range_columns == () and not plain.partitions.hashed


def test_range_columns_come_in_the_order_of_their_names_and_values_in_that_of_the_table() -> None:
    bound = {"bound_type": "inclusive", "bound_values": ["7", "x"]}
    found = read_table(json.dumps(TABLE | {"partition": {"range_partition": {
        "columns": ["name", "id"], "range_bounds": [{"lower_bound": bound}]}}})).partitions
    assert found.range_columns == ("id", "name")
    assert found.ranges[0].lower == {0: (7).to_bytes(4, "little"), 1: b"x"} and found.ranges[0].upper == {}


@pytest.mark.parametrize(("changed", "place"), [
    ({"table_name": ""}, "Missing table name"), ({"table_name": 5}, "table_name"), ({"nope": 1}, "nope"),
    ({"schema": None}, "schema"), ({"schema": []}, "schema"), ({"num_replicas": "x"}, "num_replicas"),
    ({"num_replicas": 1.5}, "num_replicas"), ({"num_replicas": True}, "num_replicas"),
    ({"schema": {"columns": [{"column_name": "a", "column_type": "nope"}]}}, r"schema.columns\[0\].column_type"),
    ({"schema": {"columns": COLUMNS, "key_column_names": ["name"]}}, "name"),
    ({"schema": {"columns": COLUMNS, "key_column_names": []}}, "key"),
    ({"partition": {"range_partition": {"columns": ["id"], "range_bounds": [{"lower_bound": {}}]}}},
     r"partition.range_partition.range_bounds\[0\].lower_bound.bound_type"),
    ({"partition": {"range_partition": {"columns": ["id"], "range_splits": [{"split_values": ["1", "2"]}]}}},
     r"range_splits\[0\].split_values: 2 values for 1"),
    ({"partition": {"range_partition": {"columns": ["id"], "range_splits": [{"split_values": ["x"]}]}}}, "JSON"),
    ({"partition": {"range_partition": {"columns": ["id"], "range_splits": [{"split_values": ["9999999999"]}]}}}, "id"),
    ({"partition": {"hash_partitions": [{"columns": "id"}]}}, r"partition.hash_partitions\[0\].columns"),
    ({"extra_configs": {"configs": {"a": 1}}}, "extra_configs.configs"),
])
def test_an_error_in_a_table_description_names_its_location(changed: dict[str, object], place: str) -> None:
    with pytest.raises((InvalidArgument, ClusterError), match=place):
        read_table(json.dumps(TABLE | changed))


def test_a_hash_schema_is_parsed_from_json_on_its_own() -> None:
    reported = {"hash_schema": [{"columns": ["a", "b"], "num_buckets": 5, "seed": 3},
                                {"columns": ["c"], "numBuckets": 2}]}
    assert hash_levels(json.dumps(reported)) == (HashLevel(("a", "b"), 5, 3), HashLevel(("c",), 2))


# -- values ------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("spec", "given", "cell"), [
    (column("INT8"), "-1", b"\xff"), (column("INT64"), "9223372036854775807", b"\xff" * 7 + b"\x7f"),
    (column("STRING"), '"é"', "é".encode()), (column("BINARY"), '"\\u0000a"', b"\0a"), (column("STRING"), "null", b""),
    (column("BOOL"), "true", b"\1"), (column("DOUBLE"), "1", b"\0" * 6 + b"\xf0\x3f"),
    (column("DATE"), "1", b"\1\0\0\0"), (column("DATE"), '"1970-01-02"', b"\1\0\0\0"),
    (column("UNIXTIME_MICROS"), '"1970-01-01T00:00:00.000002Z"', b"\2" + b"\0" * 7),
    (column("DECIMAL32", precision=9, scale=2), "1.5", (150).to_bytes(4, "little")),
    (column("DECIMAL32", precision=9, scale=2), '"1.50"', (150).to_bytes(4, "little")),
])
def test_json_values_become_cells(spec: ColumnSchema, given: str, cell: bytes) -> None:
    assert cells_of([spec], read_array(f"[{given}]")) == [cell]


@pytest.mark.parametrize(("kind", "given"), [
    ("INT8", "128"), ("INT64", "1.0"), ("INT64", '"1"'), ("INT32", "true"), ("INT32", "null"), ("STRING", "1"),
    ("BOOL", "1"), ("DOUBLE", '"1"'), ("DATE", '"soon"'), ("DATE", "{}"), ("UNIXTIME_MICROS", "[]"),
    ("DECIMAL64", '"x"'),
])
def test_values_of_another_kind_are_refused_with_column_and_type(kind: str, given: str) -> None:
    with pytest.raises(InvalidArgument, match=f"'c'.*{kind}"):
        cells_of([column(kind, precision=9 if kind == "DECIMAL64" else 0)], read_array(f"[{given}]"))


@pytest.mark.parametrize("text", ["", "[", "[1", "[01]", "[" * 100_000, "nope"])
def test_invalid_json_is_an_error_with_the_message_of_kudu(text: str) -> None:
    with pytest.raises(ClusterError, match="JSON text is corrupt") as caught:
        read_array(text)
    assert caught.value.status == "Corruption"


def test_other_json_than_an_array_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="got an integer"):
        read_array("5")
    assert read_array("[0.1, 1]") == [Decimal("0.1"), 1]


# -- patterns ----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("patterns", "name", "matches"), [
    ("", "any", True), (",", "any", True), ("t1", "t1", True), ("t1", "T1", False), ("t1", "t12", False),
    ("t?", "t1", True), ("t?", "t", True), ("t?", "t12", False), ("t*", "t12", True), ("*", "", True),
    ("a,t*", "t12", True), (r"a\*b", "a*b", True), (r"a\*b", "axb", False), ("a.b", "axb", False), ("a\\", "a\\", True),
    ("*" * 50 + "b", "a" * 50, False), ("a*b", "a\nb", True),
])
def test_patterns_mean_what_the_real_tool_means(patterns: str, name: str, matches: bool) -> None:
    assert name_filter(patterns)(name) is matches


# -- names of clusters -------------------------------------------------------------------------------------------------
def test_maps_are_read_from_yaml() -> None:
    text = "---\n# all\nclusters_info:\n  'a':\n    master_addresses: \"h:1,g:2\" # two\n\n  b:\n    x: y\nz: 1\n"
    assert read_maps(text) == {
        "clusters_info": {"a": {"master_addresses": "h:1,g:2"}, "b": {"x": "y"}}, "z": "1"}


@pytest.mark.parametrize("text", ["- a", "a: 1\nb", "a:\n\tb: 1", "{a: 1}"])
def test_other_yaml_is_refused_with_its_line(text: str) -> None:
    with pytest.raises(InvalidArgument, match="line "):
        read_maps(text)


def test_a_cluster_without_an_entry_says_what_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert masters_of("h:1") == "h:1"
    monkeypatch.delenv("KUDU_CONFIG", raising=False)
    with pytest.raises(NotFound, match="KUDU_CONFIG"):
        masters_of("@a")
    monkeypatch.setenv("KUDU_CONFIG", str(tmp_path))
    with pytest.raises(NotFound, match="kudurc was not found"):
        masters_of("@a")
    (tmp_path / "kudurc").write_text("clusters_info:\n  a:\n    master_addresses: h:1\n  b: 1\n")
    assert masters_of("@a") == "h:1"
    for name, missing in (("@c", "@c: c was not found"), ("@b", "master_addresses was not found")):
        with pytest.raises(NotFound, match=missing):
            masters_of(name)


# -- predicates --------------------------------------------------------------------------------------------------------
def test_predicates_are_read_from_json_with_values_as_people_write_them() -> None:
    schema = Schema((ColumnSchema("day", BY_NAME["DATE"]), ColumnSchema("s", BY_NAME["STRING"], nullable=True)))
    text = '["And", [">", "day", "1970-01-02"], ["in", "s", ["a", "é"]], ["NotNull", "s"]]'
    assert read_predicates(schema, text) == (
        Predicate("day", "gt", ((1).to_bytes(4, "little"),)), Predicate("s", "in", (b"a", "é".encode())),
        Predicate("s", "not_null"))
    with pytest.raises(InvalidArgument, match="missing value") as refused:
        read_predicates(schema, '["AND", ["=", "s"]]')
    assert refused.value.advice is not None


# -- progress ----------------------------------------------------------------------------------------------------------
def test_progress_shows_the_rate_and_the_time(capsys: pytest.CaptureFixture[str]) -> None:
    now = 0.0
    lines = [RowProgress("t", total, clock=lambda: now) for total in (4000, None, 0)]
    for line in lines:
        line(10)                            # nothing is said of short work
    now = 20.0
    for line in lines:
        line(1000)
    assert capsys.readouterr().err == ("t: 1,000 rows (25%), 50/s, 60 s left\n" "t: 1,000 rows, 50/s\n"
                                       "t: 1,000 rows, 50/s\n")
