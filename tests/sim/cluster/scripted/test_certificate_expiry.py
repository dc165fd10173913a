"""A certificate's expiry is announced by the doctor, the log, the first pages and a metric."""
from __future__ import annotations

import json
import re
import time

from support.rpc.dated_certificates import dated, rpc_flags

from sim.cluster.local_cluster import Machines, SimulatedCluster
from sim.cluster.scripted.test_doctor import doctor

DAY_S = 86_400
TLS = {"rpc_encryption": "required", "rpc_authentication": "optional"}


def set_clocks_ahead(days):
    for host in Machines.current.world.hosts:
        host.set_clock_error(days * DAY_S)
    time.sleep(61)      # a server looks at its certificates once a minute


def trouble(server):
    return [(row.get("health"), row["error"]) for row in json.loads(server.page("?format=json"))["trouble"]]


def test_a_servers_certificate_is_announced_a_month_ahead_and_blamed_once_it_has_expired(tmp_path):
    expires_at = int(time.time()) + 31 * DAY_S
    authority = dated("company", expires_at + 999 * DAY_S)
    flags = rpc_flags(tmp_path, dated("server", expires_at, authority), authority, dated("unrelated", 10**9))
    cluster = SimulatedCluster(1, flags={**TLS, **flags}).start()
    masters, (master, tserver) = cluster.master_addresses, cluster.servers
    assert doctor(masters)[1] == "The cluster is healthy." and not trouble(master) and "expire" not in tserver.log()
    metric = r'^kudu_certificate_expiry_time_seconds{.*source="rpc_certificate_file".*} (\S+)'
    assert float(re.search(metric, tserver.page("metrics_prometheus?names=own"), re.M)[1]) == expires_at

    set_clocks_ahead(20.5)
    warning = r"he certificate in --rpc_certificate_file expires at .* UTC, in 10 days"
    assert [health for health, _ in trouble(master)] == ["WARNING"] * 2
    code, said, _ = doctor(masters)
    assert code == 0 and re.search(f"Warning: On {master.address} and {tserver.address}, t{warning}", said)
    for server in cluster.servers:
        assert re.search(warning, trouble(server)[0][1]) and len(re.findall(warning, server.log())) == 1

    set_clocks_ahead(32)
    assert "rpc_certificate_file expired at" in tserver.log()
    code, said, _ = doctor(masters)
    assert code == 1 and "certificate has expired" in said and "superuser" not in said
    assert json.loads(master.page("?format=json"))["health"]["state"] == "DEGRADED"


def test_the_end_of_the_clusters_own_ca_is_announced():
    cluster = SimulatedCluster(1, flags=TLS, master_flags={"ipki_ca_cert_expiration_seconds": 5 * DAY_S}).start()
    code, said, _ = doctor(cluster.master_addresses)
    warning = "certificate of the cluster's CA expires at"
    assert code == 0 and warning in said and "cannot be renewed" in said
    assert warning in cluster.masters[0].log() and warning in trouble(cluster.masters[0])[0][1]
