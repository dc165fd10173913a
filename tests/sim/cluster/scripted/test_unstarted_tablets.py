"""The doctor and safe restarts beside new tablets that cannot start, whose table the masters refuse to locate."""
import asyncio
import shutil

import pytest
from support.commands import run_ours, succeeds
from support.servers.ranged_tables import create_ranged, keys_of, write_keys

from kudu_storage.client.admin import survey
from kudu_storage.client.admin.doctor import examination
from kudu_storage.client.admin.doctor.probes import probe_tablets
from kudu_storage.client.admin.placement import started_tablets_of
from sim.cluster.scripted.test_added_ranges import add_range_without_waiting, fill_two_disks
from sim.cluster.scripted.test_safe_restarts import objection, only, rolling_restart

TIMEOUT = "--timeout_ms=3000"


@pytest.mark.slow
def test_a_tablet_that_cannot_start_hides_neither_its_cause_nor_the_other_tablets(cluster, client):
    create_ranged(client, "t", [(0, 10)])
    fill_two_disks(cluster)
    add_range_without_waiting(client)
    done = run_ours("cluster", "doctor", cluster.master_addresses, TIMEOUT)
    assert done.returncode == 1 and 'table "t", because 1 new tablet could not start' in done.stdout
    assert "out of disk space" in done.stdout and "catalog" not in done.stdout
    assert '1 tablet of table "t" would have no working' in objection(cluster, cluster.tservers[2], flags=[TIMEOUT])


@pytest.mark.slow
def test_a_range_that_waits_for_a_restarted_server_starts_before_the_next_restart(cluster, client):
    def restart(server):
        if restarted:
            assert keys_of(client.table("t"), timeout_ms=3000) == []
        else:
            add_range_without_waiting(client)
        cluster.restart(server)
        restarted.append(server)

    restarted = []
    create_ranged(client, "t", [(0, 10)])
    done = rolling_restart(cluster, restart, only(*cluster.tservers[:2]), TIMEOUT, "--wait_secs=20")
    assert (done.returncode, len(restarted)) == (0, 2), done


def test_a_table_that_gets_rows_during_the_wait_for_another_counts(cluster, client, monkeypatch):
    async def after_the_wait(*arguments, **options):
        if not created:
            created.append(await asyncio.to_thread(create_ranged, client, "new", [(0, 10)], replicas=1))
        return await started_tablets_of(*arguments, **options)

    created = []
    create_ranged(client, "t", [(0, 10)])
    succeeds("tserver", "state", "enter_maintenance", cluster.master_addresses, cluster.tservers[0].uuid)
    add_range_without_waiting(client)
    monkeypatch.setattr(survey, "started_tablets_of", after_the_wait)
    assert 'table "new" would have no working majority' in objection(cluster, *cluster.tservers, flags=[TIMEOUT])


def test_a_tablet_that_only_a_restored_catalog_takes_for_unstarted_counts(cluster, client, tmp_path):
    [master], (first, *others) = cluster.masters, cluster.tservers
    create_ranged(client, "t", [(0, 10)])
    succeeds("tserver", "state", "enter_maintenance", cluster.master_addresses, first.uuid)
    add_range_without_waiting(client)
    cluster.kill(master)
    shutil.copytree(master.folder, tmp_path / "master")
    cluster.restart(master)
    succeeds("tserver", "state", "exit_maintenance", cluster.master_addresses, first.uuid)
    write_keys(client.table("t"), [11])
    cluster.kill(master)
    shutil.rmtree(master.folder)
    shutil.copytree(tmp_path / "master", master.folder)
    cluster.restart(master)
    assert '2 tablets of table "t" would have no working majority' in objection(cluster, *others, flags=[TIMEOUT])
    assert objection(cluster, first, flags=[TIMEOUT]) is None


@pytest.mark.parametrize("is_one_silent", [True, False])
def test_a_tablet_that_starts_after_the_servers_were_asked_counts(cluster, client, monkeypatch, is_one_silent):
    async def after_the_survey(*arguments):
        await asyncio.to_thread(create_ranged, client, "new", [(0, 10)])
        await probe_tablets(*arguments)

    if is_one_silent:
        cluster.pause(cluster.tservers[2])
    monkeypatch.setattr(examination, "probe_tablets", after_the_survey)
    said = objection(cluster, cluster.tservers[0], flags=[TIMEOUT])
    assert 'table "new" would have no working majority' in (said or "") if is_one_silent else said is None, said
