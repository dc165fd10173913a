"""After the same workload, the metrics under Kudu's names say what those of real servers say."""
import json
import re
import urllib.request
from typing import NamedTuple

import pytest
from support.real_kudu.oracle import require_kudu
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_servers.pages.kudu_metrics.definitions import DEFINITIONS

pytestmark = pytest.mark.interop
ALIKE = ("hostname", "partition", "table_name")       # attributes
WRITE = "handler_latency_kudu_tserver_TabletServerService_Write"


class Scraped(NamedTuple):
    """`metrics` is by server, type of entity and name. `series` has Prometheus's lines without values and ids."""

    metrics: dict
    attributes: dict
    series: set
    merged: list


def get(server, path):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(server.url + path, timeout=60) as response:
        return response.read().decode()


def value(server, kind, name):
    entities = json.loads(get(server, f"metrics?types={kind}&metrics={name}"))
    return sum(metric["value"] for entity in entities for metric in entity["metrics"]
               if (entity["type"], metric["name"]) == (kind, name))


def write(client, *writes):
    table, session = client.table("visits"), client.new_session("manual", timeout_ms=60_000)
    for kind, keys in writes:
        for key in keys:
            session.apply(getattr(table, f"new_{kind}")({"id": key} if "delete" in kind else {"id": key, "v": kind}))
        try:
            session.flush()
        except kudu.KuduException:
            assert session.get_pending_errors()[0]


def run_workload(cluster, client):
    (tserver,), (master,) = cluster.tservers, cluster.masters
    create_table(client, "visits", {"id": "int64 key", "v": "string"}, replicas=1)
    write(client, ("insert", range(100)), ("insert", range(97, 102)), ("insert_ignore", range(98, 104)),
          ("upsert", range(97, 110)), ("update", range(105, 112)), ("update_ignore", range(108, 116)),
          ("delete", range(11)), ("delete_ignore", range(2, 13)), ("upsert", range(1)))
    assert len(client.table("visits").scanner().read_all_tuples()) == 98
    table = client.table("visits")
    assert table.scanner().add_predicate(table["id"] == 50).set_projected_column_names(["v"]).read_all_tuples()
    for name in ("flush_threshold_mb", "flush_threshold_secs"):
        cluster.set_flag(tserver, name, 0)
    wait_until(lambda: value(tserver, "tablet", "num_rowsets_on_disk") == 1
             and not value(tserver, "tablet", "flush_mrs_running"), "a flush")
    alterer = client.new_table_alterer(client.table("visits"))
    alterer.add_column("more", kudu.int32)
    alterer.alter()
    wait_until(lambda: value(master, "table", "live_row_count") == 98, "the table's statistics")


def scrape(engine):
    often = {"heartbeat_interval_ms": 100, "update_tablet_stats_interval_ms": 200}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        cluster = LocalCluster(1, engine=engine, web=True, tserver_flags=often)
    with cluster, cluster.connect() as client:
        run_workload(cluster, client)
        found = Scraped({}, {}, set(), json.loads(get(
            cluster.tservers[0], "metrics?types=tablet&merge_rules=tablet|table|table_name&metrics=rows_ins,merged")))
        for role, server in (("master", cluster.masters[0]), ("tserver", cluster.tservers[0])):
            for entity in json.loads(get(server, "jsonmetricz?include_schema=1&include_raw_histograms=1&names=kudu")):
                found.attributes[role, entity["type"]] = (
                    entity["id"] if entity["type"] == "server" else None,
                    {name: text if name in ALIKE else None
                     for name, text in entity["attributes"].items()})
                found.metrics.update({(role, entity["type"], one["name"]): one for one in entity["metrics"]})
            found.series.update(re.sub("[0-9a-f]{32}", "ID", line if line.startswith("#") else line.rpartition(" ")[0])
                                for line in get(server, "metrics_prometheus?names=kudu").splitlines()
                                if not line.startswith("# HELP"))
        return found


@pytest.fixture(scope="module")
def both():
    return scrape("ours"), scrape("real")


def test_metric_names_entities_types_units_severities_and_fields_match_kudu(both):
    ours, real = both
    assert ours.attributes == real.attributes
    assert not ours.metrics.keys() - real.metrics.keys()
    assert not ours.series - real.series
    for key, metric in ours.metrics.items():
        theirs = real.metrics[key]
        assert all(metric[field] == theirs[field] for field in ("type", "unit", "level") if field in theirs), key
        assert theirs.keys() - metric.keys() <= {
            "last", "max_trackable_value", "num_significant_digits", "values", "counts"}, key
    defined = {(kind, name) for kind, names in DEFINITIONS.items() for name in names
               if not name.startswith(("handler_latency", "merged"))}
    assert not defined - {key[1:] for key in ours.metrics}


@pytest.mark.parametrize(("role", "kind", "names"), [
    ("tserver", "tablet", "rows_inserted rows_upserted rows_updated rows_deleted upserts_as_updates "
                          "insertions_failed_dup_key insert_ignore_errors update_ignore_errors delete_ignore_errors"),
    ("tserver", "tablet", "scans_started scanner_rows_returned scanner_cells_returned tablet_active_scanners"),
    ("tserver", "tablet", "state live_row_count num_rowsets_on_disk average_diskrowset_height raft_term "
                          "in_progress_ops ops_behind_leader all_transactions_inflight"),
    ("tserver", "server", "tablets_num_running tablets_num_failed num_raft_leaders active_scanners data_dirs_failed "
                          "log_block_manager_blocks_under_management block_manager_total_blocks_created"),
    ("master", "table", "live_row_count column_count schema_version")])
def test_counts_are_equal(both, role, kind, names):
    ours, real = ({name: side.metrics[role, kind, name]["value"] for name in names.split()} for side in both)
    assert ours == pytest.approx(real)


def test_sizes_are_alike(both):
    for key in (("tablet", "on_disk_data_size"), ("tablet", "scanner_bytes_returned"), ("tablet", "bytes_flushed"),
                ("server", "block_manager_total_bytes_written"), ("server", "wal_dir_space_available_bytes"),
                ("server", "hybrid_clock_timestamp")):
        ours, real = (side.metrics["tserver", *key]["value"] for side in both)
        assert real / 2 < ours < real * 2, key


def test_histograms_count_the_same_events(both):
    for key in (("server", WRITE), ("tablet", "flush_mrs_duration")):
        ours, real = (side.metrics["tserver", *key] for side in both)
        assert min(ours["total_count"], real["total_count"]) >= (9 if WRITE in key else 1)      # and any retries
        assert sum(ours["counts"]) == ours["total_count"]
        assert ours["min"] - 1 <= ours["mean"] <= ours["max"] + 1


def test_merged_entities_are_equal(both):
    ours, real = ([{**entity, "metrics": sorted(entity["metrics"], key=str)} for entity in side.merged]
                  for side in both)
    assert ours == real and ours[0]["id"] == "visits"
