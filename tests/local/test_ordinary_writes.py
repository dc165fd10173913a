"""Frames, imports and copies that a cluster takes: non-unique keys, large cells, any bytes as text; and the dry run."""
import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from support.commands import Ended, run_ours
from support.real_kudu.oracle import require_kudu

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage.client import aio
from kudu_storage.errors import InvalidArgument

pytestmark = pytest.mark.simulated_servers
CELL_BYTES_MAX = 200_000
SALES = [(1, "jam"), (1, "tea"), (2, "tea")]


@pytest.fixture(scope="module", params=["ours", pytest.param("real", marks=pytest.mark.interop)])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "real":
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        made = LocalCluster(1, engine=request.param, tserver_flags={"max_cell_size_bytes": CELL_BYTES_MAX})
    with made:
        yield made


@pytest.fixture(scope="module")
def client(cluster: LocalCluster) -> Iterator[kudu.Client]:
    with cluster.connect() as connected:
        yield connected


def create(client: kudu.Client, name: str, *, unique: bool = True, key: str = "int64",
           partitioning: kudu.Partitioning | None = None, **item: Any) -> kudu.Table:
    builder = kudu.schema_builder()
    column = builder.add_column("id", key, nullable=False)
    column.primary_key() if unique else column.non_unique_primary_key()
    builder.add_column("item", kudu.string, **item)
    client.create_table(name, builder.build(), partitioning or kudu.Partitioning().add_hash_partitions("id", 2))
    return client.table(name)


def rows_of(table: kudu.Table, *names: str) -> list[tuple[Any, ...]]:
    return sorted(table.scan(columns=list(names or ("id", "item"))).read_all_tuples())


def command(cluster: LocalCluster, verb: str, *arguments: object) -> Ended:
    return run_ours("table", verb, cluster.master_addresses, *map(str, arguments))


def copy(cluster: LocalCluster, source: str, target: str, *options: str) -> None:
    ended = command(cluster, "copy", source, cluster.master_addresses, f"--dst_table={target}", *options)
    assert ended.returncode == 0, ended


# -- non-unique keys ---------------------------------------------------------------------------------------------------
def test_servers_number_the_rows_of_a_frame(cluster: LocalCluster, client: kudu.Client) -> None:
    table = create(client, "frames", unique=False)
    frame = pa.table({"id": [1, 1, 2], "item": ["jam", "tea", "tea"]})
    assert table.insert_arrow(frame) == 3
    assert table.insert_arrow(table.to_arrow()) == 3       # with the ids of a scan

    async def insert() -> int:
        async with aio.connect(cluster.master_addresses) as connected:
            return await (await connected.table("frames")).insert_arrow(frame)

    assert asyncio.run(insert()) == 3
    assert rows_of(table) == sorted(SALES * 3)
    with pytest.raises(InvalidArgument, match=r"no column 'auto_incrementing_id'.*insert the rows"):
        table.upsert_arrow(frame)
    assert table.upsert_arrow(table.to_arrow()) == 9 == len(rows_of(table))


@pytest.mark.slow
def test_a_table_with_a_non_unique_key_is_imported_and_copied(cluster: LocalCluster, client: kudu.Client,
                                                              tmp_path: Path) -> None:
    table = create(client, "files", unique=False)
    files = {"a.csv": "id,item\n1,jam\n", "b.jsonl": '{"id": 1, "item": "tea"}\n', "c.csv": "2,tea\n"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
        for dry_run in (["--dry_run"], []):
            ended = command(cluster, "import", "files", tmp_path / name, *dry_run, *["--header=no"] * (name == "c.csv"))
            assert ended.returncode == 0, ended
    assert rows_of(table) == SALES
    assert command(cluster, "export", "files", "--out", tmp_path / "all.parquet").returncode == 0
    copy(cluster, "files", "inserted")
    assert command(cluster, "import", "inserted", tmp_path / "all.parquet").returncode == 0
    assert rows_of(client.table("inserted")) == sorted(SALES * 2)
    for _ in range(2):
        copy(cluster, "files", "upserted", "--write_type=upsert")
    assert rows_of(client.table("upserted"), *table.schema.names) == rows_of(table, *table.schema.names)


# -- cells -------------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_the_servers_decide_how_large_a_cell_may_be(cluster: LocalCluster, client: kudu.Client, tmp_path: Path) -> None:
    table, text = create(client, "large"), "x" * CELL_BYTES_MAX
    client.new_session("sync").apply(table.new_insert((1, text)))
    report = table.insert_arrow(pa.table({"id": [2, 3], "item": [text, text + "x"]}), on_error="collect")
    assert (report.rows, report.refused) == (1, 1) and "too large" in str(report.errors[0])
    for number, item, code in ((4, text, 0), (5, text + "x", 1)):
        (tmp_path / "rows.csv").write_text(f"id,item\n{number},{item}\n")
        for dry_run in (["--dry_run"], []):
            assert command(cluster, "import", "large", tmp_path / "rows.csv", *dry_run).returncode == code
    copy(cluster, "large", "larger")
    assert rows_of(client.table("larger")) == [(1, text), (2, text), (4, text)]


@pytest.mark.slow
def test_a_row_that_no_rpc_can_carry_is_reported_as_not_written(client: kudu.Client) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    for name in "ab":
        builder.add_column(name, kudu.binary)
    client.create_table("huge", builder.build(), kudu.Partitioning().add_hash_partitions("id", 2))
    table, session = client.table("huge"), client.new_session("sync")
    with pytest.raises(InvalidArgument, match="the limit of a cell is 33554432"):
        session.apply(table.new_insert((1, bytes(33 << 20))))
    with pytest.raises(kudu.KuduBadStatus):
        session.apply(table.new_insert((1, *[bytes(26 << 20)] * 2)))
    assert "the limit is 52428800" in str(session.get_pending_errors()[0])


def test_a_key_that_is_too_large_fails_only_its_row(client: kudu.Client) -> None:
    report = create(client, "keys", key="string").insert_arrow(pa.table({"id": ["a", "k" * 20_000]}),
                                                               on_error="collect")
    assert (report.rows, report.refused) == (1, 1)


# -- copies ------------------------------------------------------------------------------------------------------------
def test_a_copy_has_the_same_bytes_and_the_current_default(cluster: LocalCluster, client: kudu.Client) -> None:
    table = create(client, "places", key="string", default="old")
    with pytest.warns(UserWarning, match="not UTF-8"):
        client.new_session("sync").apply(table.new_insert((b"caf\xe9", b"\xff\xfe")))
    for number, default in enumerate(("new", None)):
        alterer = client.new_table_alterer(client.table("places"))
        column = alterer.alter_column("item")
        column.default(default) if default else column.remove_default()
        alterer.alter()
        copy(cluster, "places", f"places{number}")
        copied = client.table(f"places{number}")
        client.new_session("sync").apply(copied.new_insert({"id": "a"}))
        assert rows_of(copied) == [("a", default), *rows_of(table)]


def test_text_that_is_not_utf8_is_exported_with_the_advised_option(cluster: LocalCluster, client: kudu.Client,
                                                                   tmp_path: Path) -> None:
    with pytest.warns(UserWarning, match="not UTF-8"):
        client.new_session("sync").apply(create(client, "latin").new_insert((1, b"caf\xe9")))
    export = ("table", "export", cluster.master_addresses, "latin", f"--out={tmp_path / 'rows.parquet'}")
    assert "--strings-as-binary" in run_ours(*export).stderr
    assert run_ours(*export, "--strings-as-binary").returncode == 0
    assert pq.read_table(tmp_path / "rows.parquet").to_pylist() == [{"id": 1, "item": b"caf\xe9"}]


def test_the_export_of_an_empty_table_is_imported(cluster: LocalCluster, client: kudu.Client, tmp_path: Path) -> None:
    create(client, "empty", unique=False)
    for name in ("rows.jsonl", "rows.csv", "rows.parquet", "rows.arrow"):
        assert command(cluster, "export", "empty", "--out", tmp_path / name).returncode == 0
        ended = command(cluster, "import", "empty", tmp_path / name)
        assert (ended.returncode, ended.lines[-1:]) == (0, ["0 rows are written"]), ended


# -- the dry run -------------------------------------------------------------------------------------------------------
def test_the_dry_run_names_the_rows_that_no_range_covers(cluster: LocalCluster, client: kudu.Client,
                                                         tmp_path: Path) -> None:
    ranges = kudu.Partitioning().add_hash_partitions("id", 2).set_range_partition_columns("id")
    table = create(client, "ranged", partitioning=ranges.add_range_partition({"id": 10}, {"id": 20}))
    (tmp_path / "rows.csv").write_text("id\n" + "".join(f"{number}\n" for number in range(5, 27)))
    tried = command(cluster, "import", "ranged", tmp_path / "rows.csv", "--dry_run")
    assert (tried.returncode, tried.lines[-1]) == (1, "10 rows can be written, 12 would be rejected")
    assert rows_of(table) == []
    done = command(cluster, "import", "ranged", tmp_path / "rows.csv")
    assert (done.returncode, done.lines[-1]) == (1, "10 rows are written, 12 were rejected")
    assert tried.lines[:-1] == done.lines[:-1]
