"""Copies whose tables are soft-deleted, take over from their sources, or are copied back."""
import logging.handlers

import pytest
from support.commands import run_ours, succeeds
from support.servers.timed_tables import change_policy, configs, create_timed, row_days, today, write_days

import kudu_storage.client as kudu
from kudu_storage.changes import Upserted
from kudu_storage.client.backup import following
from kudu_storage.errors import ClusterError, KuduNotSupported
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_changed_past import copy_once, copying
from sim.cluster.scripted.test_retention import skip_days


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def new_table(client, *, is_unique=True, is_mutable=True, **options):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False)
    builder.add_column("v", kudu.int64).mutable(is_mutable)
    (builder.set_primary_keys if is_unique else builder.set_non_unique_primary_keys)(["id"])
    client.create_table("t", builder.build(), kudu.Partitioning().set_range_partition_columns([]), 1, **options)
    (table := client.table("t")).insert({"id": 1, "v": 1})
    return table


def between(cluster, verb, source="t", target="standby"):
    return "table", verb, cluster.master_addresses, source, cluster.master_addresses, f"--dst_table={target}"


def test_a_soft_deleted_target_gives_a_warning(cluster, client, tmp_path):
    new_table(client)
    succeeds(*between(cluster, "copy"), "--write_type=")
    client.soft_delete_table("standby", 3600)
    (rows := tmp_path / "rows.csv").write_text("id,v\n2,2\n")
    logging.getLogger("kudu_storage.client.admin").addHandler(logged := logging.handlers.BufferingHandler(100))
    for words in (between(cluster, "copy"), between(cluster, "compare"),
                  ("table", "import", cluster.master_addresses, "standby", str(rows))):
        succeeds(*words)
        assert "will be purged" in logged.buffer.pop().getMessage()
    client.recall_table(client.table("standby").id)
    assert client.table("standby").count() == 2


def test_a_soft_deleted_standby_fails_the_comparison(cluster, client):
    new_table(client)
    copy_once(client)
    client.soft_delete_table("standby", 3600)
    compared = run_ours(*between(cluster, "compare"))
    assert compared.returncode == 1 and "soft-deleted" in compared.stdout


def test_copies_of_a_soft_deleted_table_compact(cluster, client):
    new_table(client)
    client.soft_delete_table("t", 3600)
    succeeds(*between(cluster, "copy", target="copy"))
    copy_once(client)
    assert client.table("copy").info.extra_configs == client.table("standby").info.extra_configs == {}


@pytest.mark.parametrize("setting", [("kudu_storage.version_column", "day"), ("kudu_storage.ranges.paused", "false")])
def test_a_run_ends_before_it_changes_a_target_that_has_taken_over(cluster, client, setting):
    table = create_timed(client, unit="year", ahead=1)
    write_days(table, day := today())
    with copying(client) as catch_up:
        catch_up()
        succeeds("table", "set_extra_config", cluster.master_addresses, "standby", *setting)
        table.delete_where(table["day"] == day)
        with pytest.raises(KuduNotSupported):
            catch_up()
    assert row_days(client.table("standby")) == [day]


def test_no_run_changes_a_target_whose_checkpoint_was_deleted(client, monkeypatch):
    def after_taking_over(target, event, apply=following._Target.apply):
        if isinstance(event, Upserted):     # The run has waited for the source since it stored its checkpoint.
            states = client.table("kudu_storage_copies")
            states.delete_where(states["table_name"] == "standby")
            client.table("standby").upsert((1, 9))
        apply(target, event)

    table = new_table(client)
    copy_once(client)
    table.upsert((1, 2))
    monkeypatch.setattr(following._Target, "apply", after_taking_over)
    for reason in ("no longer a standby", "has rows"):
        with pytest.raises(ClusterError) as raised:
            copy_once(client)
        assert client.table("standby").to_rows() == [(1, 9)] and reason in str(raised.value)


@pytest.mark.slow
def test_a_standby_keeps_ranges_at_least_as_long_as_its_source(client):
    create_timed(client, unit="day", ahead=1, keep=2)
    with copying(client) as catch_up:
        catch_up()
        for change, expected in (({"keep": 30}, {"unit": "day", "keep": 30}),
                                 ({"keep": 5}, {"unit": "day", "keep": 30}),
                                 ({"unit": "month", "keep": 3}, {"unit": "month", "keep": 3}),
                                 ({"keep": ""}, {"unit": "month"})):
            change_policy(client, **change)
            catch_up()
            assert client.table("standby").info.extra_configs == configs(**expected, ahead=1, paused="true")


@pytest.mark.parametrize("hold", [{"paused": "true"}, {"unit": ""}])
def test_a_standby_drops_no_ranges_while_its_source_holds_them(client, hold):
    def keep_after_a_round():
        copy_once(client)
        return client.table("standby").info.extra_configs.get("kudu_storage.ranges.keep")

    skip_days(0.5)
    create_timed(client, unit="day", ahead=2, keep=1)
    copy_once(client)
    change_policy(client, **hold)
    assert keep_after_a_round() == "1"
    skip_days(2)
    assert keep_after_a_round() is None
    change_policy(client, unit="day", ahead=1, keep=1, paused="")
    assert keep_after_a_round() == "1"


def test_a_standby_is_copied_back_into_immutable_columns(cluster, client):
    table = new_table(client, is_mutable=False)
    copy_once(client)
    table.delete(1)
    succeeds(*between(cluster, "copy", "standby", "t"), "--write_type=insert_ignore")
    assert table.scan().read_all_tuples() == [(1, 1)]


@pytest.mark.parametrize(("options", "write_type", "warning"), [
    ({"is_unique": False}, "insert_ignore", "non-unique"), ({"version_column": "v"}, "upsert", "version column")])
def test_a_copy_warns_if_repeating_it_does_not_make_the_tables_equal(cluster, client, options, write_type, warning):
    new_table(client, **options)
    assert not run_ours(*between(cluster, "copy")).stderr
    assert warning in run_ours(*between(cluster, "copy"), f"--write_type={write_type}").stderr
