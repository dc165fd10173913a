"""Range policies over days and a year, with wrong clocks, failovers, backups and copies."""
import json
import logging
import random
import re
import threading
import time
from logging.handlers import BufferingHandler

import pytest
from support.commands import refusal, succeeds
from support.servers.timed_tables import (
    DAY_S,
    change_policy,
    configs,
    create_timed,
    range_days,
    row_days,
    today,
    write_days,
)
from support.waiting import wait_until

from kudu_storage.backup import backup_table, restore_table
from kudu_storage.common.times import utc_text
from kudu_storage.errors import ClusterError, KuduInvalidArgument
from sim.cluster.local_cluster import Machines, SimulatedCluster
from sim.cluster.scripted.test_changed_past import copy_once, copying

on_one_server = pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])


def skip_days(count):
    """Let time pass on all hosts, and begin the test's time limit anew. Returns the new day."""
    (limit,) = (one for one in threading.enumerate() if isinstance(one, threading.Timer))
    limit.cancel()
    limit.join()
    Machines.current.world.skip_time(count * DAY_S)
    threading.Timer(limit.interval, limit.function, limit.args).start()
    return today()


def span(first, last):
    return list(range(first, last + 1))


def until_ranges(client, days, name="t"):
    wait_until(lambda: range_days(client, name) == days, f"the ranges {days}")


def page_of(cluster, table):
    return json.loads(cluster.leader().page(f"table?id={table.id}&format=json"))


def knows_cluster(master):
    return re.search(r'"cluster_id": "\w', master.page("?format=json"))


def set_clocks(cluster, days):
    for host in (Machines.current.world.own_host, *(server.host for server in cluster.servers)):
        host.set_clock_error(days * DAY_S)


@pytest.mark.slow
@on_one_server
def test_ranges_move_with_time_and_not_with_clocks(cluster, client):
    day = skip_days(0.5)
    table = create_timed(client, unit="day", ahead=1, keep=1)
    write_days(table, day, day + 1)
    with pytest.raises(KuduInvalidArgument, match="must be an integer"):
        change_policy(client, keep="30d")
    assert client.table("t").info.extra_configs == configs(unit="day", ahead=1, keep=1)
    assert [(step["step"], step["due_at"] // DAY_S) for step in page_of(cluster, table)["next_steps"]] == [
        ("add", day + 1), ("drop", day + 2)]
    skip_days(2)
    until_ranges(client, span(day + 1, day + 3))

    cluster.stop(*cluster.servers)
    set_clocks(cluster, 100)
    cluster.start()
    until_ranges(client, [*span(day + 1, day + 3), day + 102, day + 103])
    assert row_days(table) == [day + 1]
    assert "confirmed_time" in page_of(cluster, table)["range_policy"]["warning"]
    change_policy(client, confirmed_time=utc_text(time.time()))
    until_ranges(client, [day + 102, day + 103])


@pytest.mark.slow
@on_one_server
def test_paused_removed_and_soft_deleted_policies_do_nothing(cluster, client):
    day, masters = skip_days(0.5), cluster.master_addresses
    tables = {name: create_timed(client, name, unit="day", ahead=1, keep=1, buckets=2)
              for name in ("paused", "removed", "deleted", "dropped", "t")}
    change_policy(client, "paused", paused="true")
    change_policy(client, "removed", unit="")
    succeeds("table", "delete", masters, "deleted", "--reserve_seconds=999999")
    succeeds("table", "delete", masters, "dropped")
    succeeds("table", "rename_column", masters, "t", "at", "seen")
    skip_days(2)
    until_ranges(client, span(day + 1, day + 3))
    assert [range_days(client, name) for name in ("paused", "removed", "deleted")] == [[day, day + 1]] * 3
    assert "range_policy" not in page_of(cluster, tables["removed"])
    change_policy(client, "paused", paused="")
    write_days(tables["paused"], day + 3)
    succeeds("table", "recall", masters, tables["deleted"].id)
    for name in ("paused", "deleted"):
        until_ranges(client, span(day + 1, day + 3), name)


@pytest.mark.slow
def test_too_few_servers_delay_additions_but_not_drops(cluster, client):
    day = skip_days(0.5)
    table = create_timed(client, replicas=3, unit="day", ahead=2, keep=1)
    cluster.kill(cluster.tservers[0])
    skip_days(2)
    until_ranges(client, [day + 1, day + 2])
    write_days(table, day + 2)
    assert "not enough live tablet servers" in page_of(cluster, table)["range_policy"]["error"]
    cluster.restart(cluster.tservers[0])
    until_ranges(client, span(day + 1, day + 4))
    assert page_of(cluster, table)["range_policy"]["state"] == "RUNNING"


@pytest.mark.slow
@on_one_server
def test_a_restore_keeps_the_expired_ranges_of_a_policy_that_was_paused(client, tmp_path):
    day = skip_days(0.5)
    backup_table(create_timed(client, days=span(day - 3, day), unit="day", keep=1, paused="true"), tmp_path)
    restored = restore_table(client, tmp_path, new_table_name="restored")
    assert client.table(restored.name).info.extra_configs == configs(unit="day", paused="true")


@pytest.mark.slow
@on_one_server
def test_restores_and_copies_get_the_policy_and_keep_their_rows(cluster, client, tmp_path):
    day, masters, policy = skip_days(0.5), cluster.master_addresses, {"unit": "day", "ahead": 1, "keep": 1}
    logging.getLogger("kudu_storage.client.admin").addHandler(warnings := BufferingHandler(10))
    table = create_timed(client, **policy)
    write_days(table, day, day + 1)
    first = backup_table(table, tmp_path)
    restore_table(client, tmp_path, new_table_name="early")
    succeeds("table", "copy", masters, "t", masters, "--dst_table=copy")
    for name in ("early", "copy"):
        assert (client.table(name).info.extra_configs, row_days(client.table(name))) == (configs(**policy),
                                                                                         [day, day + 1])
    copy_once(client)
    assert client.table("standby").info.extra_configs == configs(**policy, paused="true") and not warnings.buffer

    skip_days(2)
    until_ranges(client, span(day + 1, day + 3))
    with copying(client) as catch_up:
        write_days(table, day + 3)
        catch_up()
    backup_table(table, tmp_path)
    for other in (client.table("standby"), restore_table(client, tmp_path, new_table_name="newest")):
        assert (range_days(client, other.name), row_days(other)) == (span(day + 1, day + 3), [day + 1, day + 3])
    change_policy(client, "standby", paused="")
    with pytest.raises(ClusterError, match="active range policy"):
        copy_once(client)

    late = restore_table(client, tmp_path, new_table_name="late", at=first.time)
    assert "set kudu_storage.ranges.keep to 1" in warnings.buffer[0].getMessage()
    skip_days(1)
    until_ranges(client, span(day, day + 4), "late")
    assert row_days(late) == [day, day + 1]


@pytest.mark.slow
@on_one_server
def test_the_command_drops_nothing_after_a_jump_of_clocks(cluster, client):
    day = skip_days(0.5)
    create_timed(client, days=span(day - 2, day))
    command = ("table", "apply_range_policy", cluster.master_addresses, "t", "--unit=day", "--ahead=1", "--keep=1")
    announced = succeeds(*command, "--dry_run")
    assert succeeds(*command) == announced.replace("Would add", "Added").replace("Would drop", "Dropped")
    assert range_days(client) == span(day - 1, day + 1) and not succeeds(*command)
    Machines.current.world.own_host.set_clock_error(50 * DAY_S)
    assert "Dropped" not in succeeds(*command, "--allow_gaps")
    cluster.stop(*cluster.servers)
    set_clocks(cluster, 50)
    cluster.start()
    for _ in range(2):
        assert "may have jumped ahead" in refusal(*command)
    assert range_days(client) == [*span(day - 1, day + 1), day + 50, day + 51]
    assert succeeds(*command, "--allow_gaps").count("Dropped") == 3
    assert "--keep must be an integer" in refusal(*command, "--keep=0")
    change_policy(client, unit="day")
    assert "policy of its own" in refusal(*command)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, masters=3)], ids=["three masters"])
def test_a_year_of_daily_ranges(cluster, client):
    """Time passes four days at once, and each such skip makes the masters elect another leader."""
    rng, first, sizes = random.Random(1), skip_days(0.5), []
    table = create_timed(client, unit="day", ahead=4, keep=3)
    for server in cluster.masters:      # in place of the five minutes in which followers learn of the policy
        cluster.restart(server)
        wait_until(lambda server=server: knows_cluster(server), "the restarted master")
    for step, day in enumerate(range(first, first + 369, 4)):
        write_days(table, *span(max(first, day - 3), day))      # into ranges that were added before the skip
        wait_until(lambda day=day: range_days(client)[:8] == span(max(first, day - 3), day + 4), f"day {day - first}")
        if step % 8 == 1:
            leader, error_days = cluster.leader(), rng.choice([7, 20])
            leader.host.set_clock_error(error_days * DAY_S)
            wait_until(lambda last=day + error_days + 4: last in range_days(client), "the wrong clock's ranges")
            cluster.kill(leader)
            leader.host.set_clock_error(0)
            cluster.restart(leader)
            wait_until(lambda leader=leader: knows_cluster(leader), "the restarted master")
        assert row_days(table) == span(max(first, day - 3), day)
        if step % 8 == 0:
            sizes.append(cluster.tservers[0].host.disks[0].used_bytes())
        skip_days(4)
    assert max(sizes[6:]) < 1.2 * max(sizes[:6]), str(sizes)
