"""The scripted runbooks on real Kudu, and a few also on real processes of ours."""
import pytest
from sim.cluster.scripted import test_runbooks as scripted
from sim.cluster.scripted.test_runbooks import (  # noqa: F401
    maintenance,
    replica_count,
    test_a_data_directory_is_added_and_removed,
    test_a_file_system_layout_is_rebuilt,
    test_a_server_recovers_from_full_disks,
    test_a_tablet_server_is_decommissioned_step_by_step,
    test_ksck_checks_a_cluster_that_is_given_by_name,
    test_physical_backups_restore_one_server_or_all,
    test_replicas_are_not_replaced_during_planned_downtime,
    writer,
)
from support.commands import succeeds
from support.servers.both_engines import ENGINES, create_events, new_cluster, wait_for_ksck


@pytest.fixture(scope="module", params=[pytest.param("real", marks=pytest.mark.interop)])
def shared(request):
    with new_cluster(request.param, 4) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """A master, and four tablet servers without tables."""
    yield shared
    shared.restore()
    with shared.connect() as client:
        for name in client.list_tables():
            client.delete_table(name)


@pytest.mark.interop
def test_masters_are_added_replaced_moved_and_removed():
    with new_cluster("real", 1) as cluster:
        scripted.test_masters_are_added_replaced_moved_and_removed(cluster)


@pytest.mark.parametrize("shared", ENGINES[::-1], indirect=True)
def test_a_server_survives_a_failed_disk_and_uses_its_replacement(cluster, tmp_path):
    scripted.test_a_server_survives_a_failed_disk_and_uses_its_replacement(cluster, tmp_path)


@pytest.mark.parametrize("shared", ENGINES[::-1], indirect=True)
def test_the_rebalancer_establishes_the_placement_policy(cluster, tmp_path):
    masters, alone = cluster.master_addresses, cluster.tservers[3]
    maintenance(cluster, "enter", alone.uuid)
    create_events(cluster)
    maintenance(cluster, "exit", alone.uuid)
    (mapping := tmp_path / "locate").write_text(f'#!/bin/sh\ncat "{tmp_path}/$1" 2> /dev/null || echo /client\n')
    mapping.chmod(0o755)
    for server, location in zip(cluster.tservers, "aabc", strict=True):
        (tmp_path / server.uuid).write_text(f"/{location}")
    cluster.restart(*cluster.masters, flags={"location_mapping_cmd": mapping, "location_mapping_by_uuid": True})
    wait_for_ksck(cluster)
    conforms = "violations:\n  none\n"
    assert conforms not in succeeds("cluster", "rebalance", masters, "--report_only")
    with writer(cluster):
        succeeds("cluster", "rebalance", masters, "--disable_cross_location_rebalancing",
                 "--disable_intra_location_rebalancing")
        assert conforms in succeeds("cluster", "rebalance", masters, "--report_only")
        succeeds("cluster", "rebalance", masters)
    assert [replica_count(cluster, server.uuid) for server in cluster.tservers] == [2, 2, 4, 4]
