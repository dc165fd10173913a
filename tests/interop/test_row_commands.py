"""`table scan`, `export` and whatever else moves rows: beside the real tool on one cluster."""
import datetime
import io
import json
import math
import re
import sys
import threading
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.commands import Ended, both, run_ours
from support.real_kudu.oracle import KuduBinaries, MiniCluster

import kudu_storage.client as kudu
from kudu_storage.cli.main import main
from kudu_storage.client.client import Partitioning
from kudu_storage.client.cluster.keep_alive import KeepAlive

KINDS = {"i8": "int8", "i16": "int16", "i32": "int32", "i64": "int64", "f": "float", "d": "double", "yes": "bool",
         "s": "string", "b": "binary", "day": "date", "t": "unixtime_micros", "price": "decimal", "big": "decimal",
         "v": "varchar"}
ROWS = [
    (0, -128, -2**15, -2**31, -2**63, 0.1, 0.1, True, "", b"", datetime.date(1, 1, 1),
     datetime.datetime(1969, 12, 31, 23, 59, 59, 999999, datetime.UTC), Decimal("-0.01"), Decimal(10**20 + 5), "ä\n"),
    (1, 127, 2**15 - 1, 2**31 - 1, 2**63 - 1, -math.inf, 1e300, False, "Zürich\0\x7f'\"\\\t", b"\xff\x00a1", None,
     datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC), Decimal("99999.99"), Decimal(-(10**38) + 1), "=1+1"),
    (2, *[None] * len(KINDS)),
    (3, 0, 0, 0, 0, math.nan, math.inf, True, "3", b"3", datetime.date(9999, 12, 31),
     datetime.datetime(1, 1, 1, tzinfo=datetime.UTC), Decimal(0), Decimal(2**64), "3"),
]


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    """A table with each type, `types`, and one with many rows in several tablets, `many`."""
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as running:
        make_tables(running)
        running.loadgen("--table_name=many", "--num_rows_per_thread=20000", "--num_threads=1", "--seq_start=0")
        yield running


def make_tables(cluster: MiniCluster) -> None:
    client = kudu.connect(cluster.master_address)
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, primary_key=True)
    settings = {"price": {"precision": 7, "scale": 2}, "big": {"precision": 38}, "v": {"length": 5}}
    for name, kind in KINDS.items():
        builder.add_column(name, kind, **settings.get(name, {}))
    client.create_table("types", builder.build(), Partitioning().add_hash_partitions("id", 2), n_replicas=1)
    table = client.table("types")
    session = client.new_session()
    for row in ROWS:
        session.apply(table.new_insert(row))
    session.flush()
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, primary_key=True)
    builder.add_column("text", kudu.string)
    client.create_table("many", builder.build(), Partitioning().add_hash_partitions("id", 4), n_replicas=1)
    client.close()


def without_times(done: Ended) -> list[str]:
    return [line.partition(" cost ")[0].partition(" in ")[0] for line in done.lines]


@pytest.mark.parametrize("flags", [
    (), ("-columns=s,id",), ("-columns=*",), ("-row_count_only",), ("-predicates=",), ("-fault_tolerant",),
    ("-scan_batch_size=1", "-nofill_cache"), ("-replica_selection=leader",), ("-tablets=nope",),
    ('-predicates=["AND", [">=", "id", 1], ["<", "i64", 5]]',), ('-predicates=["and", ["in", "s", ["3", "x"]]]',),
    ('-predicates=["AND", ["NULL", "s"]]', "-columns=id"), ('-predicates=["AND", ["notnull", "s"]]', "-columns=id"),
    ('-predicates=["AND", ["=", "yes", true], ["<", "d", 1.5]]',), ('-predicates=["AND"]',), ("-predicates=[]",),
], ids=" ".join)
def test_a_scan_prints_the_real_tools_rows(cluster: MiniCluster, flags: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "table", "scan", "MASTERS", "types", "-num_threads=1", *flags)
    assert without_times(ours) == without_times(theirs)
    assert ours.returncode == theirs.returncode == 0


def test_many_rows_come_from_several_tablets_at_a_time(cluster: MiniCluster) -> None:
    theirs, ours = both(cluster, "table", "scan", "MASTERS", "many", "-num_threads=3")
    assert sorted(without_times(ours)) == sorted(without_times(theirs))
    assert len(ours.lines) == 20_001 and without_times(ours)[-1] == "Total count 20000"


def test_a_tablet_says_what_it_took_to_read_it(cluster: MiniCluster) -> None:
    theirs, ours = both(cluster, "table", "scan", "MASTERS", "many", "-num_threads=1", "-row_count_only",
                        "-report_scanner_stats")

    def names(done: Ended) -> list[str]:
        return [line if line.startswith("T ") else line.rstrip("0123456789 ") for line in without_times(done)]

    assert names(ours) == names(theirs)
    assert len(ours.lines) == 4 * 9 + 1


@pytest.mark.parametrize("arguments", [
    ("nope",), ("types", "-columns=nope"), ('types', '-predicates=["AND", ["=", "nope", 1]]'),
    ("types", "-predicates=nope"), ("types", "-predicates={}"), ("types", '-predicates=["OR", ["=", "id", 1]]'),
    ("types", '-predicates=["AND", 5]'), ("types", '-predicates=["AND", ["="]]'),
    ("types", '-predicates=["AND", [1, "id", 1]]'), ("types", '-predicates=["AND", ["=", 1, 1]]'),
    ("types", '-predicates=["AND", ["=", "id"]]'), ("types", '-predicates=["AND", ["LIKE", "id", 1]]'),
    ("types", '-predicates=["AND", ["=", "id", "x"]]'), ("types", '-predicates=["AND", ["IN", "id", 5]]'),
    ("types", '-predicates=["AND", ["NULL", "id", 5]]'),
], ids=" ".join)
def test_invalid_scans_are_refused_with_the_status_of_the_real_tool(cluster: MiniCluster,
                                                                    arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "table", "scan", "MASTERS", *arguments)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout) == (1, "")
    assert ours.stderr.partition(":")[0] == theirs.stderr.partition(":")[0]


# -- export ------------------------------------------------------------------------------------------------------------
def test_all_formats_have_all_rows(cluster: MiniCluster, tmp_path: Path) -> None:
    from pyarrow import feather, parquet

    for ending in ("csv", "jsonl", "arrow", "parquet"):
        done = run_ours("table", "export", cluster.master_address, "many", f"--out={tmp_path}/rows.{ending}")
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "20000 rows\n")
    ids = list(range(20_000))
    rows = (tmp_path / "rows.csv").read_text().splitlines()
    assert rows[0] == "id,text" and sorted(int(row.partition(",")[0]) for row in rows[1:]) == ids
    assert sorted(json.loads(row)["id"] for row in (tmp_path / "rows.jsonl").open()) == ids
    for found in (feather.read_table(tmp_path / "rows.arrow"), parquet.read_table(tmp_path / "rows.parquet")):
        assert sorted(found["id"].to_pylist()) == ids


def test_an_export_takes_what_a_scan_takes(cluster: MiniCluster) -> None:
    done = run_ours("table", "export", cluster.master_address, "types", "--columns=id,v", "--csv-bom",
                    '--predicates=["AND", [">=", "id", 1]]', "--num_threads=1", "--quiet")
    assert sorted(done.lines) == sorted(["\ufeffid,v", "1,'=1+1", "2,", "3,3"]) and done.stderr == "3 rows\n"


def test_an_export_reads_what_was_there_at_a_moment(cluster: MiniCluster) -> None:
    client = kudu.connect(cluster.master_address)
    table = client.table("types")
    before = datetime.datetime.now(datetime.UTC).isoformat()
    session = client.new_session()
    session.apply(table.new_insert((100,)))
    session.flush()
    try:
        for flags, count in ((["--at", before], 4), ([], 5)):
            done = run_ours("table", "export", cluster.master_address, "types", "--format=jsonl", *flags)
            assert (len(done.lines), done.stderr) == (count, f"{count} rows\n")
    finally:
        session.apply(table.new_delete((100,)))
        session.flush()
        client.close()


def test_an_export_that_fails_leaves_no_file(cluster: MiniCluster, tmp_path: Path) -> None:
    for name, flags in (("nope", ()), ("types", ("--columns=nope",)), ("types", ("--at=1970-01-02",))):
        done = run_ours("table", "export", cluster.master_address, name, f"--out={tmp_path}/rows.csv", *flags)
        assert done.returncode == 1 and done.stderr and not list(tmp_path.iterdir())


def test_scanners_stay_open_while_a_pager_holds_up_the_rows(cluster: MiniCluster,
                                                            monkeypatch: pytest.MonkeyPatch) -> None:
    was_kept = threading.Event()
    on_response = KeepAlive._on_response

    def kept(keep_alive: KeepAlive, outcome: Any) -> None:
        on_response(keep_alive, outcome)
        if keep_alive.is_active:
            was_kept.set()

    class Pager(io.BytesIO):
        """It takes the first rows when the servers were told that the rest is still wanted."""

        def write(self, data: Any) -> int:
            assert was_kept.wait(60)
            return super().write(data)

    monkeypatch.setattr(KeepAlive, "_on_response", kept)
    out = io.TextIOWrapper(Pager(), write_through=True)
    monkeypatch.setattr(sys, "stdout", out)
    with pytest.raises(SystemExit) as ended:
        main(["table", "scan", cluster.master_address, "many", "--scan_batch_size=1000"])
    assert ended.value.code in (0, None)
    assert out.buffer.getvalue().count(b"\n") == 20_001


# -- copy --------------------------------------------------------------------------------------------------------------
def rows(cluster: MiniCluster, table: str) -> list[str]:
    return sorted(run_ours("table", "scan", cluster.master_address, table).lines[:-1])


def described(cluster: MiniCluster, table: str) -> list[str]:
    """Without the table's name."""
    return run_ours("table", "describe", cluster.master_address, table, "-show_attributes", "-show_column_id").lines[1:]


def test_a_copy_has_the_columns_partitions_and_rows(cluster: MiniCluster) -> None:
    for name in ("types", "many"):
        for tool, done in zip(("theirs", "ours"), (
                cluster.binaries.run("table", "copy", cluster.master_address, name, cluster.master_address,
                                     f"-dst_table={name} theirs"),
                run_ours("table", "copy", cluster.master_address, name, cluster.master_address,
                         f"-dst_table={name} ours", "-num_threads=3", "-table_copy_throttler_bytes_per_sec=100000000")),
                strict=True):
            assert done.returncode == 0 and re.fullmatch(r"Total count \d+ cost \S+ seconds\n", done.stdout)
            assert rows(cluster, f"{name} {tool}") == rows(cluster, name) != []
        assert described(cluster, f"{name} ours") == described(cluster, f"{name} theirs")


def test_a_copy_keeps_column_ids_and_ranges_with_buckets_of_their_own(cluster: MiniCluster) -> None:
    """The real tool gives all ranges the buckets of the table."""
    made = run_ours("table", "create", cluster.master_address, json.dumps({
        "table_name": "gaps", "num_replicas": 1, "comment": "with gaps",
        "schema": {"columns": [{"column_name": name, "column_type": "INT64", "is_nullable": name > "b"}
                               for name in "abcde"], "key_column_names": ["a", "b"]},
        "partition": {"hash_partitions": [{"columns": ["a"], "num_buckets": 2, "seed": 3}], "range_partition": {
            "columns": ["b"], "range_bounds": [{"upper_bound": {"bound_type": "exclusive", "bound_values": ["0"]}}]}}}))
    assert made.returncode == 0, made.stderr
    for command in (["delete_column", "c"], ["delete_column", "e"], ["add_column", "f", "STRING"],
                    ["add_range_partition", "[0]", "[10]",
                     '-hash_schema={"hash_schema": [{"columns": ["b"], "num_buckets": 3}]}']):
        assert run_ours("table", command[0], cluster.master_address, "gaps", *command[1:]).returncode == 0
    done = run_ours("table", "copy", cluster.master_address, "gaps", cluster.master_address, "-dst_table=gaps 2",
                    "-strict_column_id")
    assert done.returncode == 0, done.stderr
    assert described(cluster, "gaps 2") == described(cluster, "gaps")
    assert "    5:f STRING NULLABLE AUTO_ENCODING DEFAULT_COMPRESSION - -," in described(cluster, "gaps 2")


def test_a_copy_of_a_table_without_compactions_has_none_either(cluster: MiniCluster) -> None:
    """Kudu's master describes that setting in a spelling which it does not accept."""
    master = cluster.master_address
    for command in (["copy", master, "types", master, "-dst_table=uncompacted", "-write_type="],
                    ["set_extra_config", master, "uncompacted", "kudu.table.disable_compaction", "true"],
                    ["copy", master, "uncompacted", master, "-dst_table=uncompacted 2"]):
        assert (done := run_ours("table", *command)).returncode == 0, done.stderr
    assert "kudu.table.disable_compaction" in run_ours("table", "get_extra_configs", master, "uncompacted 2").stdout


def test_existing_rows_are_handled_according_to_the_write_type(cluster: MiniCluster) -> None:
    given = ("table", "copy", cluster.master_address, "types", cluster.master_address, "-dst_table=twice")
    assert run_ours(*given, "-write_type=", "-create_table_hash_bucket_nums=5").stdout == ""
    assert "HASH (id) PARTITIONS 5" in described(cluster, "twice") and rows(cluster, "twice") == []
    assert run_ours(*given).returncode == 0
    again = run_ours(*given)
    assert again.returncode == 1 and "Copying failed: IO error: 4 rows were rejected" in again.stdout
    for kind in ("upsert", "insert_ignore"):
        assert run_ours(*given, f"-write_type={kind}").returncode == 0
    assert rows(cluster, "twice") == rows(cluster, "types")


@pytest.mark.parametrize("arguments", [
    ("nope", "MASTERS"), ("types", "MASTERS"), ("types", "MASTERS", "-dst_table=new", "-nocreate_table"),
    ("types", "MASTERS", "-dst_table=many"),
    ("types", "MASTERS", "-dst_table=new", "-create_table_hash_bucket_nums=2,2"),
    ("types", "MASTERS", "-dst_table=new", "-create_table_hash_bucket_nums=1"),
], ids=" ".join)
def test_invalid_copies_fail_as_with_the_real_tool(cluster: MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "table", "copy", "MASTERS", *arguments)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout) == (1, "")
    assert ours.stderr.partition(":")[0] == theirs.stderr.partition(":")[0]
    assert "new" not in cluster.table_names()


def test_rows_go_to_another_cluster(cluster: MiniCluster, kudu: KuduBinaries, tmp_path: Path) -> None:
    with MiniCluster(kudu, tmp_path, tservers=1) as other:
        done = run_ours("table", "copy", cluster.master_address, "many", other.master_address)
        assert done.returncode == 0, done.stderr
        assert rows(other, "many") == rows(cluster, "many")


# -- import ------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("ending", ["csv", "jsonl", "arrow", "parquet"])
def test_exported_files_can_be_imported(cluster: MiniCluster, tmp_path: Path, ending: str) -> None:
    master, target = cluster.master_address, f"types from {ending}"
    assert run_ours("table", "copy", master, "types", master, f"-dst_table={target}", "-write_type=").returncode == 0
    assert run_ours("table", "export", master, "types", f"--out={tmp_path}/rows.{ending}").returncode == 0
    done = run_ours("table", "import", master, target, f"{tmp_path}/rows.{ending}")
    assert done.returncode == 0, (done.stdout, done.stderr)
    assert done.lines[-1] == "4 rows are written"
    assert rows(cluster, target) == rows(cluster, "types")


@pytest.fixture
def people(cluster: MiniCluster, tmp_path: Path) -> Iterator[Path]:
    """A file whose second row cannot be read, and whose fourth has the first one's key; and a table for it."""
    made = run_ours("table", "create", cluster.master_address, json.dumps({
        "table_name": "people", "num_replicas": 1, "schema": {
            "columns": [{"column_name": "id", "column_type": "INT32"},
                        {"column_name": "name", "column_type": "STRING", "is_nullable": True}],
            "key_column_names": ["id"]}}))
    assert made.returncode == 0, made.stderr
    file = tmp_path / "people.csv"
    file.write_bytes("ID;Name\n1;Ole\nx;Åse\n3;Åge\n1;Per\n".encode("windows-1252"))
    yield file
    run_ours("table", "delete", cluster.master_address, "people")


def test_a_dry_run_writes_nothing(cluster: MiniCluster, people: Path) -> None:
    given = ("table", "import", cluster.master_address, "people", str(people), "--dry-run", "--errors=5")
    assert "line 3: the text is not UTF-8" in run_ours(*given).stderr
    done = run_ours(*given, "--encoding=windows-1252")
    assert done.returncode == 1 and done.lines[-1] == "3 rows can be written"
    assert "cp1252" in done.lines[0] and "people.csv line 3: column 'id'" in done.stdout
    assert rows(cluster, "people") == []


def test_rows_that_are_refused_are_named(cluster: MiniCluster, people: Path) -> None:
    given = ("table", "import", cluster.master_address, "people", str(people), "--encoding=windows-1252")
    stopped = run_ours(*given)
    assert stopped.returncode == 1 and "people.csv line 3" in stopped.stderr and "1 rows are written" in stopped.stderr
    done = run_ours(*given, "--errors=1")
    assert done.returncode == 1 and done.lines[-1] == "1 rows are written, 2 were rejected, 1 could not be read"
    assert done.stdout.count("insert of row {'id': 1}: key already present") == 2 and "upsert" in done.stderr
    done = run_ours(*given, "--errors=1", "--write-type=upsert")
    assert done.returncode == 1 and done.lines[-1] == "3 rows are written, 1 could not be read"
    assert rows(cluster, "people") == ['(int32 id=1, string name="Per")', '(int32 id=3, string name="Åge")']


@pytest.mark.parametrize(("arguments", "said"), [
    (("nope", "FILE"), "Not found: the table does not exist"), (("people", "FILE.gone"), "Not found: "),
    (("many", "FILE"), "Invalid argument: "), (("people", "FILE", "--header=x"), "Usage: "),
    (("people", "FILE", "--format=parquet"), "Invalid argument: "),
], ids=str)
def test_files_that_do_not_fit_write_nothing(cluster: MiniCluster, people: Path, arguments: tuple[str, ...],
                                             said: str) -> None:
    done = run_ours("table", "import", cluster.master_address,
                    *(argument.replace("FILE", str(people)) for argument in arguments))
    assert done.returncode == 1 and done.stderr.startswith(said)
    assert rows(cluster, "people") == []
