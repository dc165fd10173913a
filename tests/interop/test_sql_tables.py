"""Impala's DDL does the same on our servers and on Kudu's."""
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.commands import run_ours
from support.real_kudu.oracle import MiniCluster, require_kudu

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage.client import sql_ddl
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.errors import KuduNotFound, KuduStorageError

pytestmark = pytest.mark.slow
EVERYTHING = """CREATE TABLE t (
  "a ""b" STRING NOT NULL ENCODING PREFIX_ENCODING COMPRESSION LZ4 COMMENT 'it''s; here',
  "partition" TIMESTAMP NOT NULL,
  price DECIMAL(12, 2) DEFAULT -1.50 BLOCK_SIZE 4096,
  code VARCHAR(3) NOT NULL DEFAULT '' IMMUTABLE,
  flag BOOLEAN DEFAULT FALSE,
  PRIMARY KEY ("a ""b", "partition")
)
PARTITION BY HASH ("a ""b") PARTITIONS 2 SEED 9, RANGE ("partition") (
  PARTITION VALUES < '2026-01-01 00:00:00',
  PARTITION '2026-02-01 00:00:00.000001' <= VALUES HASH ("a ""b") PARTITIONS 3
)
COMMENT 'all of it'
STORED AS KUDU
TBLPROPERTIES (
  'kudu.num_tablet_replicas' = '1',
  'kudu.table.disable_compaction' = 'true',
  'kudu.table.history_max_age_sec' = '60'
)"""


@pytest.fixture(scope="module", params=["ours", pytest.param("real", marks=pytest.mark.interop)])
def client(request, tmp_path_factory):
    is_ours = request.param == "ours"
    with (LocalCluster(1) if is_ours else MiniCluster(require_kudu(), tmp_path_factory.mktemp("kudu"), tservers=1,
                                                      master_flags=["--default_num_replicas=1"])
          ) as cluster, kudu.connect(cluster.master_addresses if is_ours else cluster.master_address) as connected:
        yield connected


@pytest.fixture
def run(client):
    """Run a statement, and return its only column."""
    yield lambda text: [value for value, in client.sql(text, writable=True).fetchall()]
    for name in client.list_tables():
        client.delete_table(name)


def definition(client, name):
    table = client.table(name).info

    async def partitions():
        return [tablet.partition for tablet in (await client.cluster.locations.map_of(table, Deadline(30))).tablets]

    return table.client_schema, table.partition_schema, table.comment, table.extra_configs, client.run(partitions())


def test_each_clause_takes_effect_and_is_shown(client, run):
    assert run(EVERYTHING) == ["Table has been created."]
    assert run("SHOW CREATE TABLE T") == [EVERYTHING]
    run("CREATE TABLE u LIKE t")
    assert definition(client, "u") == definition(client, "t")


@pytest.mark.parametrize("text", [
    "(a INT PRIMARY KEY)",
    "(a INT NON UNIQUE PRIMARY KEY, b INT) PARTITION BY HASH PARTITIONS 2",
    "(a INT, b DATE, c INT) PARTITION BY HASH (B) PARTITIONS 2, RANGE (a) (PARTITION UNBOUNDED)",
    "(a INT PRIMARY KEY) PARTITION BY RANGE (a) ()",
    "(a VARCHAR(2) PRIMARY KEY) PARTITION BY RANGE (PARTITION VALUE = '', PARTITION VALUE = 'a', "
    "PARTITION 'b' < VALUES <= 'c', PARTITION unhex('ff') <= VALUES)",
    "(a DECIMAL(2) PRIMARY KEY) PARTITION BY RANGE (PARTITION -99 <= VALUES <= 99)",
    "(a DATE PRIMARY KEY) PARTITION BY RANGE (PARTITION DATE '0001-01-01' <= VALUES <= '9999-12-31')",
    "(a INT, b TINYINT, PRIMARY KEY (a, b)) PARTITION BY RANGE (PARTITION VALUE = (1, 127))",
    "(a STRING, b INT, PRIMARY KEY (a, b)) PARTITION BY RANGE (b, a) (PARTITION (1, '') <= VALUES <= (2, ''))"])
def test_show_create_table_recreates_the_table(client, run, text):
    run(f"CREATE TABLE t {text}")
    before, [shown] = definition(client, "t"), run("SHOW CREATE TABLE t")
    run("DROP TABLE t")
    run(shown)
    assert definition(client, "t") == before


@pytest.mark.parametrize("kind", ["int64", "unixtime_micros", "date", "string", "decimal"])
def test_a_bound_that_leaves_out_a_column_is_recreated(client, run, kind):
    builder = kudu.schema_builder().set_primary_keys(["a", "b"])
    builder.add_column("a", "int32", False)
    builder.add_column("b", kind, False, precision=4 if kind == "decimal" else None)
    client.create_table("t", builder.build(), kudu.Partitioning().set_range_partition_columns(["a", "b"])
                        .add_range_partition({"a": 1}, {"a": 2}))
    run("CREATE TABLE u LIKE t")
    assert definition(client, "u") == definition(client, "t")


def test_ranges_are_added_and_dropped(run):
    run("CREATE TABLE t (a BIGINT PRIMARY KEY) PARTITION BY RANGE (PARTITION 0 <= VALUES <= 9)")
    run("ALTER TABLE t ADD RANGE PARTITION unix_timestamp('1970-01-02') < VALUES")
    assert run("ALTER TABLE t ADD IF NOT EXISTS RANGE PARTITION 0 <= VALUES < 10") == [
        "Range partition already exists."]
    assert run("ALTER TABLE t DROP IF EXISTS RANGE PARTITION VALUE = 5") == ["Range partition does not exist."]
    for change, reason in {"ADD IF NOT EXISTS RANGE PARTITION 5 <= VALUES < 20": "conflicts",
                           "ADD RANGE PARTITION 0 <= VALUES < 10": "already exists",
                           "DROP RANGE PARTITION VALUE = 5": "no range partition",
                           "DROP RANGE PARTITION 0 <= VALUES < 10.5": "not an integer",
                           "DROP RANGE PARTITION 86400 < VALUES < NULL": "cannot be NULL",
                           "ADD RANGE PARTITION VALUE = (20, 1)": "one value for each"}.items():
        with pytest.raises(KuduStorageError, match=reason):
            run(f"ALTER TABLE t {change}")
    assert run("SHOW RANGE PARTITIONS t") == ["0 <= VALUES < 10", "86401 <= VALUES"]
    run("ALTER TABLE t DROP RANGE PARTITION 0 <= VALUES <= 9")
    assert run("SHOW RANGE PARTITIONS t") == ["86401 <= VALUES"]


def test_tablets_hash_schemas_and_details_are_shown(client, run):
    run("CREATE TABLE t (a INT, b INT, PRIMARY KEY (a, b)) PARTITION BY HASH (a) PARTITIONS 2, RANGE (b) "
        "(PARTITION 0 <= VALUES < 10, PARTITION 10 <= VALUES < 20 HASH PARTITIONS 3) COMMENT 'two ranges'")
    [server] = client.list_tablet_servers()
    leader = f"{server.hostname()}:{server.port()}"
    assert client.sql("SHOW PARTITIONS t").fetchall() == [
        (f"{bucket:08X}8{start:07X}", f"{bucket:08X}8{start + 10:07X}", leader, 1)
        for bucket, start in ((0, 0), (0, 10), (1, 0), (1, 10), (2, 10))]
    assert run("SHOW HASH SCHEMA t") == ["0 <= VALUES < 10 HASH(a) PARTITIONS 2",
                                         "10 <= VALUES < 20 HASH(a,b) PARTITIONS 3"]
    assert {("Partitioning:", "HASH (a) PARTITIONS 2, RANGE (b)", None), ("", "comment", "two ranges"),
            ("Owner:", client.table("t").info.owner, None), ("", "kudu.num_tablet_replicas", "1")} < set(
        client.sql("DESCRIBE FORMATTED t").fetchall())
    run("CREATE TABLE u (a INT PRIMARY KEY) PARTITION BY RANGE ()")
    assert client.sql("SHOW PARTITIONS u").fetchall() == []


def test_a_bound_that_is_another_time_in_the_connections_zone_is_refused(client, run):
    zone, january = "SET TimeZone = 'Asia/Shanghai'", "PARTITION '2026-01-01' <= VALUES < '2026-02-01'"
    create = f"CREATE TABLE t (a TIMESTAMP PRIMARY KEY) PARTITION BY RANGE ({january})"
    with pytest.raises(KuduStorageError, match=r"means 2026-01-01 00:00:00 UTC .* but 2025-12-31 16:00:00 UTC"):
        run(f"{zone}; {create}")
    run(f"SET TimeZone = 'UTC'; {create}; {zone}; CREATE TABLE u LIKE t; "
        "ALTER TABLE t ADD RANGE PARTITION '2026-03-01 00:00:00+08' <= VALUES < now() + INTERVAL 99 YEAR")
    done = run_ours("sql", client.master_addrs[0], "--writable", f"{zone}; ALTER TABLE u DROP RANGE {january}")
    assert done.returncode == 1 and "column 'a': '2026-01-01' means" in done.stderr
    assert len(run("SHOW RANGE PARTITIONS u")) == 1


def test_a_table_with_a_non_unique_key_is_copied_by_a_query(client, run):
    run("CREATE TABLE t (a INT NON UNIQUE PRIMARY KEY, b STRING); INSERT INTO t VALUES (1, 'x'), (1, 'y')")
    run("CREATE TABLE u NON UNIQUE PRIMARY KEY (a, b) AS SELECT * FROM t")
    assert client.sql("SELECT a, b FROM u ORDER BY b").fetchall() == [(1, "x"), (1, "y")]
    with pytest.raises(KuduStorageError, match="EXCLUDE"):
        run("CREATE TABLE v PRIMARY KEY (a) AS SELECT * FROM t")


def test_a_large_table_gets_all_its_ranges_or_is_not_created(client, run, monkeypatch):
    monkeypatch.setattr(sql_ddl, "_NEW_TABLETS_MAX", 1)
    for old, new in (("2026-02", "2025-02"), ("'60'", "'x'")):
        with pytest.raises(KuduStorageError, match=r"conflicts|unable to parse"):
            run(EVERYTHING.replace(old, new))
        assert client.list_tables() == []
    run(EVERYTHING)
    assert run("SHOW CREATE TABLE t") == [EVERYTHING]


def test_columns_and_properties_are_altered(client, run):
    run("CREATE TABLE t (a INT PRIMARY KEY, b INT) TBLPROPERTIES ('kudu.table.disable_compaction' = 'true', "
        f"'kudu.master_addresses' = '{client.master_addrs[0]}', 'kudu.table_name' = 't')")
    for change in ("ADD COLUMNS (c STRING DEFAULT 'x', d INT DEFAULT 1)", "DROP COLUMN B", "ALTER d DROP DEFAULT",
                   "CHANGE c e STRING DEFAULT 'y' COMPRESSION ZLIB", "SET OWNER USER ada",
                   "SET TBLPROPERTIES ('kudu.table.maintenance_priority' = '2', 'comment' = 'new')",
                   "UNSET TBLPROPERTIES ('kudu.table.disable_compaction')", "RENAME TO u"):
        assert run(f"ALTER TABLE t {change}") == ["Table has been altered."]
    assert "a INT NOT NULL,\n  e STRING COMPRESSION ZLIB DEFAULT 'y',\n  d INT,\n" in run("SHOW CREATE TABLE u")[0]
    table = client.table("u").info
    assert (table.owner, table.comment, table.extra_configs) == ("ada", "new", {"kudu.table.maintenance_priority": "2"})


def test_a_property_that_would_have_no_effect_is_refused(client, run):
    run("CREATE TABLE t (a INT PRIMARY KEY)")
    for name, value in (("numRows", 1), ("kudu.table.unknown", 1), ("kudu_storage.unknown", 1),
                        ("kudu.table_name", "v"), ("kudu.master_addresses", "127.0.0.1:1"),
                        ("external.table.purge", "false"), ("kudu.num_tablet_replicas", "x"),
                        ("kudu.num_tablet_replicas", 3)):
        for statement in ("ALTER TABLE t SET", "CREATE TABLE u (a INT PRIMARY KEY)"):
            with pytest.raises(KuduStorageError, match=r"property|replication factor|kudu.storage"):
                run(f"{statement} TBLPROPERTIES ('{name}' = '{value}')")
    assert client.list_tables() == ["t"]


def test_an_invalid_definition_creates_nothing(client, run):
    for text, reason in {"(a INT)": "needs a primary key", "(a INT, b INT PRIMARY KEY)": "the first columns",
                         "(a INT NULL PRIMARY KEY)": "cannot be nullable", "(a DOUBLE PRIMARY KEY)": "part of a key",
                         "(PRIMARY KEY (a))": "columns",
                         "(a VARCHAR(1) PRIMARY KEY) PARTITION BY RANGE (PARTITION VALUES <= 'a')": "full length",
                         "(a INT PRIMARY KEY, b INT) PARTITION BY HASH (b) PARTITIONS 2": "not a primary key"}.items():
        with pytest.raises(KuduStorageError, match=reason):
            run(f"CREATE TABLE t {text}")
    assert client.list_tables() == []


def test_only_a_live_table_exists(client, run):
    run("CREATE TABLE t (a INT PRIMARY KEY)")
    assert run("CREATE TABLE IF NOT EXISTS T (b INT PRIMARY KEY)") == ["Table already exists."]
    with pytest.raises(KuduStorageError, match="already exists"):
        run("CREATE TABLE T (b INT PRIMARY KEY)")
    table_id = client.table("t").id
    client.soft_delete_table("t", 600)
    assert run("DROP TABLE IF EXISTS t") == ["Table does not exist."]
    with pytest.raises(KuduNotFound):
        run("DROP TABLE t")
    client.recall_table(table_id)
    assert run("DROP TABLE T PURGE") == ["Table has been dropped."] and client.list_tables() == []


def test_a_table_gets_the_types_of_its_query(client, run):
    client.sql("CREATE TABLE t NON UNIQUE PRIMARY KEY (ID) AS SELECT 1 id, 'x' s, 1.5 d, TIMESTAMP '2026-01-02' t, "
               "2::UTINYINT u FROM range(2)", writable=True)
    assert ("id INT NOT NULL, s STRING, d DECIMAL(2, 1), t TIMESTAMP, u SMALLINT, NON UNIQUE PRIMARY KEY (id)"
            in " ".join(run("SHOW CREATE TABLE t")[0].split()))
    assert run("SELECT id FROM t") == [1, 1]
    with pytest.raises(KuduStorageError, match="no type for"):
        run("CREATE TABLE u PRIMARY KEY (id) AS SELECT 1 id, [1] list")
    assert client.list_tables() == ["t"]


@pytest.mark.real_time
def test_the_guide_runs_and_prints_what_it_says(client, tmp_path):
    runner = Path(__file__).resolve().parents[1] / "unit/docs/test_docs_samples.py"
    done = subprocess.run([sys.executable, runner, "docs/sql_tables.md"], cwd=tmp_path, capture_output=True, text=True,
                          check=False, env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
                                            "KUDU_MASTER": client.master_addrs[0]})
    assert done.returncode == 0, done.stdout + done.stderr
