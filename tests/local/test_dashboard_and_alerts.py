"""The shipped alert rules and dashboard, with promtool and with a Prometheus that scrapes a cluster."""
import json
import os
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import pytest
from support.commands import succeeds
from support.ports import reserve_port
from support.real_kudu.oracle import cache_dir
from support.rpc.dated_certificates import dated, rpc_flags
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table

VARIABLES = {"$job": "kudu", "$instance": ".*", "$table": ".*", "$__rate_interval": "5m"}
HOST = 'job="kudu", instance="a"'
# For each alert: a series and its values, one a minute, when all is well and when it must fire within 40 minutes.
# Further series are the same in both cases.
CASES = {
    "KuduServerDown": ("up", "1x40", "0x40"),
    "KuduServerRestarting": ("kudu_server_start_time_seconds", "1x20 2x20", "1x20 2x5 3x5 4x10"),
    "KuduAllMastersDown": ("kudu_master_leads", "0x40", "1x20 stale", {"up": "1x40"}),
    "KuduNoLeaderMaster": ("kudu_master_leads", "1x40", "0x40"),
    "KuduTabletServerDead": ("kudu_registration_dead", "0x40", "1x40"),
    "KuduTabletServerUnregistered": ('kudu_heartbeat_leader{master="a"}', "1x40", "0x40", {
        'kudu_heartbeat_leader{master="b"}': "0x40", "kudu_master_leads": "1x40"}),
    "KuduMaintenanceModeForgotten": ("kudu_registration_in_maintenance", "0x60 1x190", "1x120 stale _ 1x130"),
    "KuduClockSkew": ('kudu_server_time_seconds{uuid="a"}', "101+60x40", "95+60x40", {
        f'kudu_server_time_seconds{{uuid="{uuid}"}}': "100+60x40" for uuid in "bc"}),
    "KuduTabletsUnavailable": ("kudu_table_unavailable", "0x40", "2x40"),
    "KuduTabletsUnderReplicated": ("kudu_table_under_replicated", "0x30 2x10", "2x40"),
    "KuduReplicaFailed": ("kudu_tablet_failed", "0x40", "1x40"),
    "KuduFollowerLagging": ("kudu_follower_lag_seconds", "2x40", "0+60x40"),
    "KuduFrequentElections": ("kudu_tablet_raft_term", "1x35 2x5", "1+1x40"),
    "KuduDiskSpaceLow": ("kudu_disk_free_bytes", "20x40", "5x40", {"kudu_disk_capacity_bytes": "100x40"}),
    "KuduDiskFull": ("kudu_server_out_of_space", "0x40", "1x40"),
    "KuduDataDirectoryFailed": ("kudu_disk_failed", "0x40", "1x40"),
    "KuduPolicyNotEnforced": ("kudu_policy_unenforcing_servers", "0x40", "1x40"),
    "KuduPolicyOutdated": ('kudu_policy_checksum{uuid="a"}', "7x40", "0x40", {
        'kudu_policy_checksum{uuid="b"}': "7x40"}),
    "KuduMemoryPressure": ("kudu_server_rows_memory_bytes", "70x40", "95x40",
                           {"kudu_server_rows_memory_limit_bytes": "100x40"}),
    "KuduMaintenanceFailing": ("kudu_maintenance_failed_total", "0x30 1x10", "0+1x40"),
    "KuduLogGrowing": ("kudu_tablet_log_anchored_bytes", "1000000000x40", "5000000000x40"),
    "KuduSlowWrites": ('kudu_rpc_seconds_bucket{method="Write", le="1"}', "0+100x40", "0+90x40", {
        f'kudu_rpc_seconds_bucket{{method="Write", le="{bound}"}}': "0+100x40" for bound in ("2", "+Inf")}),
    "KuduCertificateExpiring": ("kudu_certificate_expiry_time_seconds", "2600000x40", "2590000x40"),
    "KuduReloadFailed": ("kudu_reload_failed", "0x38 1x2", "1x40"),
    "KuduCorruptFiles": ("kudu_tablet_scrub_problems", "0x38 1x2", "1x40"),
}


def program(name):
    home = Path(os.environ.get("PROMETHEUS_DIR") or cache_dir().with_name("prometheus"))
    return shutil.which(name, path=home / "bin") or shutil.which(name) or pytest.skip(
        f"needs {name}; run .ci/fetch-prometheus")


def promtool(*arguments):
    done = subprocess.run([program("promtool"), *arguments], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_for_its_fault_and_not_before(tmp_path):
    def case(alert, inputs, fires):
        series = [{"series": name.replace("{", f"{{{HOST}, ") if "{" in name else f"{name}{{{HOST}}}", "values": values}
                  for name, values in inputs.items()]
        return {"name": alert, "interval": "1m", "input_series": series, "promql_expr_test": [{
            "expr": f'count(ALERTS{{alertname="{alert}", alertstate="firing"}})',
            "eval_time": "250m" if alert == "KuduMaintenanceModeForgotten" else "40m",
            "exp_samples": [{"labels": "{}", "value": 1}] * fires}]}

    rules = succeeds("monitoring", "alerts")
    assert re.findall(r"- alert: (\w+)", rules) == list(CASES)
    (tmp_path / "rules.yml").write_text(rules)
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [
        case(alert, {name: values, **dict(*others)}, values is bad)
        for alert, (name, good, bad, *others) in CASES.items() for values in (good, bad)]}))
    promtool("check", "rules", tmp_path / "rules.yml")
    promtool("test", "rules", tmp_path / "tests.yml")


@pytest.mark.parametrize(("alert", "name"), [
    ("KuduTabletServerDead", "kudu_registration_dead"), ("KuduTabletsUnavailable", "kudu_table_unavailable"),
    ("KuduTabletsUnderReplicated", "kudu_table_under_replicated")])
def test_an_alert_outlasts_the_restart_or_failover_of_a_master_and_ends_with_its_cause(tmp_path, alert, name):
    def case(*masters):
        series = [{"series": f'{metric}{{job="kudu", instance="{number}"}}', "values": values}
                  for number, master in enumerate(masters) for metric, values in
                  zip(("up", "kudu_server_start_time_seconds", "kudu_master_leads", name), master, strict=True)]
        return {"interval": "1m", "input_series": series, "promql_expr_test": [
            {"expr": f'count(ALERTS{{alertname="{alert}", alertstate="firing"}})', "eval_time": f"{minute}m",
             "exp_samples": [{"labels": "{}", "value": 1}] * (minute < 41)} for minute in range(20, 44)]}

    # The master is down for ten minutes. A new leader knows of no problem at first. The cause ends after minute 40.
    restarted = ("1x20 0x9 1x20", "0x20 stale _x9 1850x20", "1x20 stale _x9 1x20", "1x20 stale _x9 0 1x8 0x10")
    lost = ("1x20 0x30", "0x20 stale", "1x20 stale", "1x20 stale")
    elected = ("1x50", "0x50", "0x21 1x28", "_x22 0 1x17 0x10")
    (tmp_path / "rules.yml").write_text(succeeds("monitoring", "alerts"))
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": ["rules.yml"],
                                                    "tests": [case(restarted), case(lost, elected)]}))
    promtool("test", "rules", tmp_path / "tests.yml")


class Prometheus:
    """Scrapes a cluster each second, with the shipped rules, which fire at once here."""

    def __init__(self, cluster, directory):
        targets = [{"targets": [urlsplit(server.url).netloc for server in (*cluster.masters, *cluster.tservers)]}]
        (directory / "rules.yml").write_text(re.sub(r" +for: \w+\n", "", succeeds("monitoring", "alerts")))
        (directory / "prometheus.yml").write_text(json.dumps({
            "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"}, "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "kudu", "static_configs": targets}]}))
        self.address = f"127.0.0.1:{reserve_port()}"
        with (directory / "prometheus.log").open("w") as log:
            self.process = subprocess.Popen(
                [program("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=series",
                 f"--web.listen-address={self.address}"], cwd=directory, stderr=log)

    def query(self, expression):
        """Return the labels of the resulting series that have a number; none while Prometheus is starting."""
        assert self.process.poll() is None
        url = f"http://{self.address}/api/v1/query?{urlencode({'query': expression})}"
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
                return [one["metric"] for one in json.load(response)["data"]["result"] if one["value"][1] != "NaN"]
        except OSError as error:
            assert getattr(error, "code", 503) == 503, expression
            return []

    def firing(self, alert):
        return self.query(f'ALERTS{{alertname=~"{alert}", alertstate="firing"}}')


def dashboard_queries():
    dashboard = json.loads(succeeds("monitoring", "dashboard"))
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            queries.append(f'{series} and on ({label}) {{job="$job", {label}!=""}}')
    return [re.sub(r"\$\w+", lambda found: VARIABLES[found[0]], query) for query in queries]


@pytest.mark.slow
def test_each_query_has_data_and_alerts_fire_when_a_server_is_killed(tmp_path):
    def work_and_ask():
        session.apply(table.new_upsert({"id": 1}))
        table.scanner().read_all_tuples()
        outstanding[:] = [query for query in outstanding if not prometheus.query(query)]
        return not outstanding

    program("prometheus")
    alert_inputs = {name for case in CASES.values() for name in (case[0], *dict(*case[3:]))}
    outstanding = dashboard_queries() + sorted(name.partition("{")[0] for name in alert_inputs)
    authority = dated("company", 2**32)
    with LocalCluster(3, web=True, flags=rpc_flags(tmp_path, dated("server", 2**32, authority), authority),
                      master_flags={"tserver_unresponsive_timeout_ms": 3000, "scrub_interval_sec": 60},
                      tserver_flags={"heartbeat_interval_ms": 200, "flush_threshold_secs": 0, "flush_threshold_mb": 0}
                      ) as cluster, cluster.connect() as client:
        table, session = create_table(client, "visits", {"id": "int64 key"}), client.new_session("sync", 60_000)
        prometheus = Prometheus(cluster, tmp_path)
        try:
            try:
                wait_until(work_and_ask, "data for each query", 120)
            finally:
                assert not outstanding
            watched = "KuduServerDown|KuduTabletServerDead|KuduTabletsUnderReplicated"
            wait_until(lambda: not prometheus.firing(watched), "no alert")
            victim = cluster.tservers[0]
            address = urlsplit(victim.url).netloc
            cluster.kill(victim)
            wait_until(lambda: {alert["alertname"] for alert in prometheus.firing(watched)}
                     == set(watched.split("|")), "the alerts")
            assert address in [alert["instance"] for alert in prometheus.firing("KuduServerDown")]
            assert victim.address in [alert["address"] for alert in prometheus.firing("KuduTabletServerDead")]
            succeeds("tserver", "state", "enter_maintenance", cluster.master_addresses, victim.uuid)
            cluster.kill(*cluster.masters)
            wait_until(lambda: bool(prometheus.firing("KuduAllMastersDown")), "the alert about the masters")
            cluster.restart(*cluster.masters)       # the new leader knows the victim only from its catalog
            series = f'{{__name__=~"kudu_registration_.*", address="{victim.address}"}} == 1'
            wait_until(lambda: len(prometheus.query(series)) == 2, "the unregistered server's metrics")
        finally:
            prometheus.process.kill()
            prometheus.process.wait()
