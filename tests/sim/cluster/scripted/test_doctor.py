"""`cluster doctor` on broken clusters: the commands that it prints, run as printed, make them healthy."""
import asyncio
import itertools
import re
import shlex
import time

import pytest
from support.commands import run_ours, succeeds
from support.servers.ranged_tables import create_ranged
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.client.admin import survey
from kudu_storage.client.admin.doctor.diagnosis import diagnose
from kudu_storage.client.admin.doctor.examination import examine
from kudu_storage.client.admin.placement import tablets_of
from sim.cluster.local_cluster import SimulatedCluster

ODD_NAME = "-it's $(a) table"
KEY = {"id": "int64 key"}


def doctor(masters, *flags):
    """Return the exit code, the output as one line, and the arguments of the printed commands."""
    done = run_ours("cluster", "doctor", masters, *flags)
    return done.returncode, " ".join(done.stdout.split()), [shlex.split(line)[1:] for line in done.lines
                                                            if line.startswith("      kudu-storage ")]


def follow_until_healthy(masters):
    """Run what the doctor prints, and ask again. Returns the names of the commands."""
    names = set()

    def is_healthy():
        code, _, commands = doctor(masters)
        for arguments in commands:
            succeeds(*arguments)
            names.add(" ".join(arguments[:2]))
        return code == 0

    wait_until(is_healthy, "a healthy cluster")
    return names


def write(client, name, keys):
    table, session = client.table(name), client.new_session(timeout_ms=60_000)
    for key in keys:
        session.apply(table.new_upsert({"id": key}))
    session.flush()


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(5)], ids=["five tablet servers"])
def test_the_advice_repairs_the_loss_of_three_of_five_servers(cluster, client):
    masters = cluster.master_addresses
    create_table(client, ODD_NAME, KEY, replicas=5)
    create_table(client, "single", KEY, replicas=1)
    [tablet] = re.findall(r"T (\w+)", succeeds("table", "list", masters, "--list_tablets", "--tables=*table"))
    write(client, ODD_NAME, range(10))
    wait_until(lambda: doctor(masters)[0] == 0, "a healthy cluster")
    single = cluster.leader("single")
    behind, ahead = [one for one in cluster.tservers if one not in (single, cluster.leader(ODD_NAME))][:2]
    cluster.kill(behind)
    write(client, ODD_NAME, range(10, 20))
    code, said, _ = doctor(masters)
    assert code == 1 and f"Error: Tablet server {behind.uuid} ({behind.address}) does not respond" in said
    wait_until(lambda: len(run_ours("remote_replica", "dump", ahead.address, tablet).lines) == 20, "the rows")
    cluster.kill(*cluster.tservers)
    cluster.restart(behind, ahead)

    _, said, _ = doctor(masters)
    assert said.index("That loses nothing, so try it first") < said.index(
        f"the survivor with the longest log is tablet server {ahead.uuid}")
    assert follow_until_healthy(masters) == {"tserver unregister", "remote_replica unsafe_change_config",
                                             "tablet unsafe_replace_tablet", "table set_replication_factor"}
    wait_until(lambda: run_ours("cluster", "ksck", masters).returncode == 0, "ksck to agree")
    with cluster.connect() as later:
        write(later, ODD_NAME, [20])
        write(later, "single", [0])
        assert sorted(later.table(ODD_NAME).scanner().open().read_all_tuples()) == [(key,) for key in range(21)]


@pytest.mark.slow
def test_ddl_during_each_survey_raises_no_alarm(cluster, client, monkeypatch):
    def roll_range(day):
        alterer = client.new_table_alterer(table)
        alterer.add_range_partition({"id": day + 1}, {"id": day + 2})
        alterer.drop_range_partition({"id": day}, {"id": day + 1})
        alterer.alter()
        time.sleep(0.2)     # The replicas of the dropped range are deleted.

    async def tablets_before_ddl(*arguments):
        tablets = await tablets_of(*arguments)
        await asyncio.to_thread(roll_range, next(days))
        return tablets

    table, days = create_ranged(client, "days", [(0, 1)]), itertools.count()
    monkeypatch.setattr(survey, "tablets_of", tablets_before_ddl)
    with cluster.connect() as own:
        assert diagnose(own.run(examine(own.cluster, 30))) == []
    assert next(days) == 2
