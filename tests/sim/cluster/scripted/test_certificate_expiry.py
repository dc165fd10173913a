"""A certificate's expiry is announced by the doctor, the log, the first pages and a metric, until it is replaced."""
import asyncio
import json
import re
import time

import pytest
from support.rpc.dated_certificates import dated, rpc_flags
from support.waiting import wait_until

from consensus.transport.addresses import split_address
from kudu_storage.rpc import connect
from sim.cluster.local_cluster import Machines, SimulatedCluster
from sim.cluster.scripted.test_doctor import doctor

DAY_S = 86_400
TLS = {"rpc_encryption": "required", "rpc_authentication": "optional"}


def set_clocks_ahead(days):
    for host in Machines.current.world.hosts:
        host.set_clock_error(days * DAY_S)
    time.sleep(61)      # a server looks at its certificates once a minute


def presented(server):
    async def shake_hands():
        connection = await connect(*split_address(server.address))
        await connection.close()
        return connection.peer_certificate

    return asyncio.run(shake_hands())


def trouble(server):
    return [(row.get("health"), row["error"]) for row in json.loads(server.page("?format=json"))["trouble"]]


@pytest.mark.slow
def test_a_servers_certificate_is_announced_a_month_ahead_blamed_once_it_has_expired_and_reloaded(tmp_path):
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

    rpc_flags(tmp_path, renewed := dated("server", expires_at + 99 * DAY_S, authority), authority)
    wait_until(lambda: presented(master) == presented(tserver) == renewed.der and not trouble(master))
    assert float(re.search(metric, tserver.page("metrics_prometheus?names=own"), re.M)[1]) == expires_at + 99 * DAY_S
    for own, failed in ((renewed._replace(key=authority.key), 1), (renewed, 0)):
        rpc_flags(tmp_path, own, authority)
        wait_until(lambda failed=failed: all(re.search(
            f'^kudu_reload_failed{{.*"rpc_certificate_file".*}} {failed}', one.page("metrics_prometheus?names=own"),
            re.M) for one in cluster.servers))
        code, said, _ = doctor(masters)
        assert code == 0 and said.count("cannot be reloaded") == failed and presented(tserver) == renewed.der


@pytest.mark.slow
def test_the_end_of_the_clusters_own_ca_is_announced():
    cluster = SimulatedCluster(1, flags=TLS, master_flags={"ipki_ca_cert_expiration_seconds": 5 * DAY_S}).start()
    code, said, _ = doctor(cluster.master_addresses)
    warning = "certificate of the cluster's CA expires at"
    assert code == 0 and warning in said and "more than 60 days" in said
    assert warning in cluster.masters[0].log() and warning in trouble(cluster.masters[0])[0][1]
