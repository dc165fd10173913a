"""Range policies beside Kudu's servers."""
import pytest
from support.commands import succeeds
from support.real_kudu.oracle import require_kudu
from support.servers.timed_tables import configs, create_timed, range_days, row_days, today, write_days

from kudu_servers.local import LocalCluster
from kudu_storage.backup import backup_table, restore_table

pytestmark = pytest.mark.interop


@pytest.fixture(autouse=True)
def kudu_binaries(monkeypatch):
    monkeypatch.setenv("KUDU_BIN_DIR", str(require_kudu().home))


def test_the_command_moves_the_ranges_of_a_kudu_table():
    with LocalCluster(1, engine="real") as cluster, cluster.connect() as client:
        day = today()       # which may end during the test
        table = create_timed(client, days=range(day - 3, day + 1), buckets=2)
        write_days(table, day - 3, day)
        succeeds("table", "apply_range_policy", cluster.master_addresses, "t", "--unit=day", "--keep=1")
        write_days(table, day + 3)
        assert range_days(client)[0] > day - 3 and row_days(table) == [day, day + 3]


def test_a_kudu_master_keeps_a_policy_and_gets_restores_without_it(tmp_path, caplog):
    folder, backups = tmp_path / "cluster", tmp_path / "backups"
    with LocalCluster(1, folder=folder) as cluster, cluster.connect() as client:
        table, day = create_timed(client, unit="day"), today()
        done = require_kudu().run("table", "set_extra_config", cluster.master_addresses, "t",
                                  "kudu_storage.ranges.keep", "5")
        assert done.returncode == 0, done.stderr
        write_days(table, day)
        backup_table(table, backups)
    with LocalCluster(1, folder=folder, engine="real") as cluster, cluster.connect() as client:
        succeeds("table", "set_extra_config", cluster.master_addresses, "t", "kudu.table.maintenance_priority", "1")
        restored = restore_table(client, backups, new_table_name="restored")
        assert row_days(restored) == [day] and not restored.info.extra_configs
        assert "lacks the range policy" in caplog.text
    with LocalCluster(1, folder=folder) as cluster, cluster.connect() as client:
        assert client.table("t").info.extra_configs == {"kudu.table.maintenance_priority": "1",
                                                        **configs(unit="day", keep=5)}


@pytest.mark.frames
def test_sql_sets_a_policy_and_copies_it():
    with LocalCluster(1) as cluster, cluster.connect() as client:
        client.sql("""
            CREATE TABLE t (seen TIMESTAMP PRIMARY KEY) PARTITION BY RANGE (seen) ()
                TBLPROPERTIES ('kudu_storage.ranges.unit' = 'day');
            ALTER TABLE t SET TBLPROPERTIES ('kudu_storage.ranges.keep' = '30');
            CREATE TABLE u LIKE t;
            INSERT INTO u VALUES (now()), (now() + INTERVAL 1 DAY)""", writable=True)
        assert client.table("u").info.extra_configs == configs(unit="day", keep=30)
        assert client.sql("SELECT count(*) FROM u").fetchall() == [(2,)]
