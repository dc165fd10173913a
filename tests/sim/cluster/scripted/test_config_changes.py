"""No change of a tablet's voters makes it unavailable, unless it is forced."""
import time

import pytest
from support.commands import refusal, run_ours, succeeds

from kudu_storage.errors import KuduStorageError
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_repair import dumped, new_table, write

CHANGE = ("tablet", "change_config")


@pytest.fixture
def cluster():
    return SimulatedCluster(4, partitions=True)


def by_role(cluster, tablet):
    """Return the leader, the followers and the spare server."""
    leader = cluster.leader("t")
    time.sleep(1)
    return sorted(cluster.tservers, key=lambda server: (server is not leader, not dumped(server, tablet)))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_a_change_is_refused_if_the_voters_could_not_commit(cluster, fault):
    (tablet,), masters = new_table(cluster), cluster.master_addresses
    _, working, broken, spare = by_role(cluster, tablet)
    getattr(cluster, fault)(broken)
    cluster.kill(spare)
    for command, *arguments in (("remove_replica", working.uuid), ("change_replica_type", working.uuid, "NON_VOTER"),
                                ("add_replica", spare.uuid, "VOTER")):
        said = refusal(*CHANGE, command, masters, tablet, *arguments)
        assert "not a majority" in said and broken.uuid in said
    succeeds(*CHANGE, "remove_replica", masters, tablet, broken.uuid)
    write(cluster, [21])


@pytest.mark.slow
def test_a_forced_change_is_made(cluster, client):
    (tablet,) = new_table(cluster)
    _, working, broken, _ = by_role(cluster, tablet)
    cluster.kill(broken)
    run_ours(*CHANGE, "remove_replica", cluster.master_addresses, tablet, working.uuid, "--force", "--timeout_ms=3000")
    with pytest.raises(KuduStorageError):
        client.table("t").upsert((0, ""), timeout=5)
