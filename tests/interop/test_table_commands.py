"""`kudu-storage table ...` beside the real tool: the same arguments to both, on one cluster."""
import json
from collections.abc import Iterator

import pytest
from support.commands import both, run_ours
from support.real_kudu import oracle
from support.waiting import wait_until

T1 = {
    "table_name": "t1",
    "schema": {"columns": [
        {"column_name": "id", "column_type": "INT32", "default_value": "1"},
        {"column_name": "key", "column_type": "INT64", "comment": "range partition column"},
        {"column_name": "name", "column_type": "STRING", "is_nullable": True, "default_value": "it's",
         "encoding": "DICT_ENCODING", "compression": "lz4"}], "key_column_names": ["id", "key"]},
    "partition": {"hash_partitions": [{"columns": ["id"], "num_buckets": 2, "seed": 8}],
                  "range_partition": {"columns": ["key"], "range_bounds": [
                      {"lower_bound": {"bound_type": "inclusive", "bound_values": ["2"]},
                       "upper_bound": {"bound_type": "exclusive", "bound_values": ["3"]}},
                      {"lower_bound": {"bound_type": "inclusive", "bound_values": ["3"]}}]}},
    "comment": "a test table", "num_replicas": 3,
}
TYPES = {
    "table_name": "every type: größe *?\\",
    "schema": {"columns": [
        {"column_name": "day", "column_type": "DATE"}, {"column_name": "text", "column_type": "VARCHAR",
                                                        "type_attributes": {"length": 9}},
        {"column_name": "when", "column_type": "UNIXTIME_MICROS", "default_value": "1234567"},
        {"column_name": "price", "column_type": "decimal", "type_attributes": {"precision": 9, "scale": 2},
         "encoding": "BIT_SHUFFLE"},
        {"column_name": "yes", "column_type": "BOOL", "default_value": "true", "encoding": 3},
        {"column_name": "f", "column_type": "FLOAT", "default_value": "1.5"},
        {"column_name": "d", "column_type": "DOUBLE", "is_nullable": True},
        {"column_name": "b", "column_type": "BINARY"},
        {"column_name": "i8", "column_type": "INT8", "default_value": "-7"}], "key_column_names": ["day", "text"]},
    "partition": {"range_partition": {"columns": ["text", "day"], "range_bounds": [
        {"upper_bound": {"bound_type": "exclusive", "bound_values": ["0", "é"]}}],
        "range_splits": [{"split_values": ["-100", "b"]}]}}, "numReplicas": "1", "owner": "somebody",
}
RANGES = {
    "table_name": "hashed by range",
    "schema": {"columns": [{"column_name": "a", "column_type": "INT64"}, {"column_name": "b", "column_type": "INT64"}],
               "key_column_names": ["a", "b"]},
    "partition": {"hash_partitions": [{"columns": ["a"], "num_buckets": 2}], "range_partition": {
        "columns": ["b"], "range_bounds": [{"upper_bound": {"bound_type": "exclusive", "bound_values": ["0"]}}],
        "custom_hash_schema_ranges": [{"range_bounds": {
            "lower_bound": {"bound_type": "inclusive", "bound_values": ["0"]},
            "upper_bound": {"bound_type": "inclusive", "bound_values": ["10"]}},
            "hash_schema": [{"columns": ["a", "b"], "num_buckets": 3, "seed": 5}]}]}},
    "num_replicas": 1,
}
PLAIN = {"table_name": "plain", "schema": {"columns": [{"column_name": "k", "column_type": "STRING"}],
                                           "key_column_names": ["k"]}, "num_replicas": 1}


@pytest.fixture(scope="module")
def cluster(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[oracle.MiniCluster]:
    """Three tablet servers, and tables that our own `table create` made."""
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=3) as running:
        for table in (T1, TYPES, RANGES, PLAIN):
            made = run_ours("table", "create", running.master_address, json.dumps(table))
            assert made.returncode == 0, made.stderr
        running.wait_healthy()
        yield running


@pytest.mark.parametrize("table", [T1, TYPES, RANGES, PLAIN], ids=lambda table: table["table_name"])
def test_the_real_tool_makes_the_same_table(cluster: oracle.MiniCluster, table: dict[str, object]) -> None:
    theirs = f"{table['table_name']} (theirs)"
    done = cluster.binaries.run("table", "create", cluster.master_address, json.dumps(table | {"table_name": theirs}))
    assert done.returncode == 0, done.stderr
    shown = [run_ours("table", "describe", cluster.master_address, name, "-show_attributes").stdout
             for name in (table["table_name"], theirs)]
    assert shown[0] == shown[1].replace(" (theirs)", "")
    cluster.binaries.run("table", "delete", cluster.master_address, theirs, check=True)


@pytest.mark.parametrize("arguments", [
    ("list", "MASTERS"), ("list", "MASTERS", "-show_table_info"), ("list", "MASTERS", "-tables=t?,pl*"),
    ("list", "MASTERS", "-tables=nope"), ("list", "MASTERS", "-tables=nope", "-list_table_output_format=json"),
    ("list", "MASTERS", "-list_tablets"), ("list", "MASTERS", "-list-tablets=true", "--show_tablet_partition_info"),
    ("list", "MASTERS", "-list_tablets", "--show_tablet_partition_info", "--show_hash_partition_info"),
    ("list", "MASTERS", "-list_tablets", "-show_table_info", "-list_table_output_format=JSON"),
    ("list", "MASTERS", "-list_tablets", "-show_tablet_partition_info", "-list_table_output_format=json_compact"),
    ("list", "MASTERS", "-columns=id,Name,live_row_count,num_tablets,num_replicas"),
    ("list", "MASTERS", "-columns=name,id", "-format=csv"), ("list", "MASTERS", "-columns=name", "-format=json"),
    ("list", "MASTERS", "-soft_deleted_only"),
    ("describe", "MASTERS", "t1"), ("describe", "MASTERS", "hashed by range"), ("describe", "MASTERS", "plain"),
    ("describe", "MASTERS", str(TYPES["table_name"])),
    ("describe", "MASTERS", str(TYPES["table_name"]), "-show_attributes", "-show_column_id"),
    ("describe", "MASTERS", "t1", "-show_attributes", "-show_column_comment", "-show_column_id"),
    ("describe", "MASTERS", "t1", "-show_avro_format_schema"),
    ("describe", "MASTERS", str(TYPES["table_name"]), "-show_avro_format_schema"),
    ("locate_row", "MASTERS", "t1", "[1, 2]"), ("locate_row", "MASTERS", "t1", "[-5, 77]"),
    ("locate_row", "MASTERS", "hashed by range", "[4, 5]"), ("locate_row", "MASTERS", "hashed by range", "[4, -5]"),
    ("locate_row", "MASTERS", str(TYPES["table_name"]), '[-5, "é"]'), ("locate-row", "MASTERS", "plain", '[""]'),
], ids=" ".join)
def test_output_is_the_real_tools(cluster: oracle.MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "table", *arguments)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
    assert theirs.returncode == 0


@pytest.mark.parametrize("arguments", [
    ("describe", "MASTERS", "nope"), ("describe", "MASTERS", ""), ("statistics", "MASTERS", "nope"),
    ("delete", "MASTERS", "nope"), ("list", "MASTERS", "-columns=nope"), ("list", "MASTERS,MASTERS"),
    ("locate_row", "MASTERS", "t1", "[1, 1]"), ("locate_row", "MASTERS", "t1", "[1]"),
    ("locate_row", "MASTERS", "t1", '[1, "x"]'), ("locate_row", "MASTERS", "t1", "[1"),
    ("locate_row", "MASTERS", "t1", "5"), ("locate_row", "MASTERS", "t1", "[1, 2]", "-check_row_existence"),
    ("create", "MASTERS", "nonsense"), ("create", "MASTERS", "{}"), ("create", "MASTERS", json.dumps(PLAIN)),
    ("create", "MASTERS", json.dumps(PLAIN | {"table_name": "new", "num_replicas": 5})),
    ("create", "MASTERS", json.dumps(PLAIN | {"table_name": "new", "nope": 1})), ("list", "@nowhere"),
], ids=" ".join)
def test_refusals_have_the_real_tools_code_and_status(cluster: oracle.MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "table", *arguments)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
    assert theirs.returncode == 1
    assert ours.stderr.partition(":")[0] == theirs.stderr.partition(":")[0]


@pytest.mark.parametrize("arguments", [
    ("nope",), ("describe", "MASTERS"), ("describe", "MASTERS", "t1", "more"), ("describe", "MASTERS", "t1", "--nope"),
    ("list", "MASTERS", "-show_tablet_partition_info"), ("list", "MASTERS", "-list_table_output_format=nope"),
    ("list", "MASTERS", "-timeout_ms=2000"), (),
], ids=" ".join)
def test_wrong_usage_ends_with_1_and_says_how_it_is_meant(cluster: oracle.MiniCluster,
                                                          arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "table", *arguments)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, "") == (1, "")
    assert "Usage: " in ours.stderr


@pytest.mark.parametrize("command", ["describe", "delete", "scan", "statistics", "recall"])
def test_names_that_are_not_utf_8_are_refused(cluster: oracle.MiniCluster, command: str) -> None:
    done = run_ours("table", command, cluster.master_address, "\udcff")
    assert (done.returncode, done.stdout) == (1, "") and done.stderr.startswith("Invalid argument: ")


def test_statistics_are_the_masters(cluster: oracle.MiniCluster) -> None:
    """Sizes grow by themselves, so the lines are compared without their numbers."""
    # The master knows no row count until the leader of each tablet has reported one.
    wait_until(lambda: "live row count: 0" in run_ours(
        "table", "statistics", cluster.master_address, "t1").lines, "the master to have the table's row count")
    theirs, ours = both(cluster, "table", "statistics", "MASTERS", "t1")
    assert [line.rstrip("0123456789") for line in ours.lines] == [line.rstrip("0123456789") for line in theirs.lines]
    assert ours.returncode == 0 and "live row count: 0" in ours.lines


def test_a_row_that_is_there_is_printed(cluster: oracle.MiniCluster) -> None:
    cluster.loadgen("--table_name=t1", "--num_rows_per_thread=2", "--num_threads=1", "--seq_start=5")
    theirs, ours = both(cluster, "table", "locate_row", "MASTERS", "t1", "[5, 6]", "-check_row_existence")
    assert ours == theirs and ours.returncode == 0
    assert '(int32 id=5, int64 key=6, string name="' in ours.stdout


def test_a_dropped_table_is_gone_and_one_with_time_left_can_be_recalled(cluster: oracle.MiniCluster) -> None:
    for name in ("gone", "reserved"):
        run_ours("table", "create", cluster.master_address, json.dumps(PLAIN | {"table_name": name}))
    assert {"gone", "reserved"} <= set(cluster.table_names())
    assert run_ours("table", "delete", cluster.master_address, "gone").returncode == 0
    assert run_ours("table", "delete", cluster.master_address, "reserved", "--reserve_seconds=600").returncode == 0
    assert not {"gone", "reserved"} & set(cluster.table_names())
    theirs, ours = both(cluster, "table", "list", "MASTERS", "-soft_deleted_only", "-columns=name", "-format=csv")
    assert ours == theirs and ours.lines == ["reserved"]


def test_clusters_can_be_addressed_by_name(cluster: oracle.MiniCluster, tmp_path_factory: pytest.TempPathFactory,
                                           monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path_factory.mktemp("config")
    (directory / "kudurc").write_text(
        f"# ours\nclusters_info:\n  here:\n    master_addresses: {cluster.master_address}\n")
    monkeypatch.setenv("KUDU_CONFIG", str(directory))
    for name, code in (("@here", 0), ("@there", 1)):
        theirs, ours = both(cluster, "table", "list", name)
        assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
        assert ours.returncode == code


# -- changes -----------------------------------------------------------------------------------------------------------
CHANGES = [
    ("add_column", "c1", "int32", "-default_value=[5]", "-comment=a b", "-encoding_type=bit_shuffle"),
    ("add_column", "c1", "int32"), ("add_column", "c2", "nope"), ("add_column", "c3", "STRING", "-default_value=x"),
    ("add_column", "c3", "STRING", '-default_value=["x", "y"]'), ("add_column", "c3", "STRING", "-default_value=[5]"),
    ("add_column", "c3", "STRING", "-encoding_type=nope"), ("add_column", "c3", "decimal"),
    ("add_column", "größe", "STRING", '-default_value=["ä"]', "-compression_type=LZ4"),
    ("rename_column", "c1", "d1"), ("rename_column", "c1", "d1"), ("rename_column", "b", "key"),
    ("delete_column", "nope"), ("delete_column", "a"), ("delete_column", "größe"),
    ("add_range_partition", "[11]", "[20]"), ("add_range_partition", "[15]", "[30]"),
    ("add_range_partition", "[20]", "[30]", "-lower_bound_type=exclusive_bound", "-upper_bound_type=INCLUSIVE_BOUND",
     '-hash_schema={"hash_schema": [{"columns": ["key"], "num_buckets": 2, "seed": 8}]}'),
    ("add_range_partition", "[40]", "[]", "-lower_bound_type=nope"), ("add_range_partition", "[40, 50]", "[]"),
    ("add_range_partition", '["x"]', "[]"), ("add_range_partition", "[40]", "[]"), ("add_range_partition", "x", "[]"),
    ("drop_range_partition", "[11]", "[20]"), ("drop_range_partition", "[11]", "[20]"),
    ("rename_table", "t1"),
]


def test_tables_change_as_by_the_real_tool(cluster: oracle.MiniCluster) -> None:
    """Each change is made by the real tool to one table and by ours to its twin."""
    for name in ("theirs", "ours"):
        run_ours("table", "create", cluster.master_address, json.dumps(RANGES | {"table_name": name}))
    for command, *arguments in CHANGES:
        theirs = cluster.binaries.run("table", command, cluster.master_address, "theirs", *arguments)
        ours = run_ours("table", command, cluster.master_address, "ours", *arguments)
        assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout), (command, arguments, ours, theirs)
        if not ours.stderr.startswith("Usage: "):
            assert ours.stderr.partition(":")[0] == theirs.stderr.partition(":")[0], (command, arguments)
    shown = [run_ours("table", "describe", cluster.master_address, name, "-show_attributes", "-show_column_comment",
                      "-show_column_id").stdout for name in ("theirs", "ours")]
    assert shown[0].replace("TABLE theirs", "TABLE ours") == shown[1]
    assert "PARTITION 21 <= VALUES < 31 HASH(key) PARTITIONS 2" in shown[1]
    assert run_ours("table", "rename-table", cluster.master_address, "ours", "new \\ name").returncode == 0
    assert "new \\ name" in run_ours("table", "list", cluster.master_address).lines


def test_columns_have_types_that_take_numbers(cluster: oracle.MiniCluster) -> None:
    for name, kind in (("price", "Decimal(9, 2)"), ("code", "VARCHAR(20)")):
        assert run_ours("table", "add_column", cluster.master_address, "plain", name, kind).returncode == 0
    shown = cluster.binaries.run("table", "describe", cluster.master_address, "plain").stdout
    assert "price DECIMAL(9, 2) NULLABLE" in shown and "code VARCHAR(20) NULLABLE" in shown
    for kind in ("INT8(3)", "DECIMAL(1, 2, 3)", "DECIMAL(x)", "DECIMAL(9", "VARCHAR(1, 2)", ""):
        refused = run_ours("table", "add_column", cluster.master_address, "plain", "new", kind)
        assert refused.returncode == 1 and refused.stderr.startswith("Invalid argument: data type ")


def test_a_table_comes_back_under_a_new_name(cluster: oracle.MiniCluster) -> None:
    for command, *arguments in (("create", json.dumps(PLAIN | {"table_name": "back"})),
                                ("delete", "back", "-reserve_seconds=600")):
        assert run_ours("table", command, cluster.master_address, *arguments).returncode == 0
    dropped = run_ours("table", "list", cluster.master_address, "-soft_deleted_only", "-columns=id,name", "-format=csv")
    table_id = next(line.split(",")[0] for line in dropped.lines if line.endswith(",back"))
    recalled = run_ours("table", "recall", cluster.master_address, table_id, "-new_table_name=again")
    assert recalled.returncode == 0 and "again" in cluster.table_names()
    assert run_ours("table", "recall", cluster.master_address, table_id).stderr.startswith("Not found: ")
