"""A command that fails or is interrupted undoes what it did, or says what is left and how to undo it."""
import shlex
import signal

import pytest
from support.commands import refusal, succeeds
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.client.admin import decommission
from kudu_storage.client.cluster import statuses
from sim.cluster.local_cluster import Machines, SimulatedCluster
from sim.cluster.scripted.test_failed_moves import maintenance, replica_counts
from sim.cluster.scripted.test_safe_restarts import states
from sim.cluster.scripted.test_shared_machines import tablets
from sim.cluster.scripted.test_sizes_and_moves import RATE, moves


@pytest.fixture
def cluster():
    return SimulatedCluster(4)


def is_quiescing(server):
    return "true" in succeeds("tserver", "quiesce", "status", server.address)


def create_on_the_first_three(cluster, client):
    maintenance(cluster, "enter", cluster.tservers[3])
    create_table(client, "t", {"id": "int64 key"}, buckets=1, replicas=3)
    maintenance(cluster, "exit", cluster.tservers[3])


def start_a_slow_decommission(cluster, client, *flags):
    create_on_the_first_three(cluster, client)
    cluster.set_flag(cluster.tservers[3], RATE, 1)
    Machines.current.add_host("operator")
    command = Machines.current.launch(
        "operator", ["tserver", "decommission", cluster.master_addresses, cluster.tservers[0].uuid, *flags])
    wait_until(lambda: " MiB" in str(moves(cluster)), "the copy")
    assert is_quiescing(cluster.tservers[0]) and "MAINTENANCE_MODE" in states(cluster)
    return command


def report_of(command):
    assert command.wait(200) == 1
    return Machines.current.log("operator")


def follow(report):
    """Run the commands that a report recommends, and return their names."""
    commands = [shlex.split(line)[1:] for line in report.splitlines() if line.startswith("      kudu-storage ")]
    for command in commands:
        succeeds(*command)
    return [" ".join(command[:3]) for command in commands]


@pytest.mark.slow
def test_an_interrupted_decommission_lets_its_server_serve_again_and_names_its_moves(cluster, client):
    command = start_a_slow_decommission(cluster, client)
    command.send_signal(signal.SIGINT)
    report = report_of(command)
    assert not is_quiescing(cluster.tservers[0]) and states(cluster) == ["NONE"] * 4
    assert report.count("is no longer") == 2 and follow(report) == ["cluster moves cancel"] and moves(cluster) == []


@pytest.mark.slow
def test_a_decommission_whose_target_leaves_too_undoes_only_its_own_changes(cluster, client):
    command = start_a_slow_decommission(cluster, client)
    maintenance(cluster, "enter", cluster.tservers[3])
    report = report_of(command)
    assert "try: run this command again" in report and "--ignored_tservers" not in report
    assert not is_quiescing(cluster.tservers[0]) and states(cluster) == ["MAINTENANCE_MODE", *["NONE"] * 3]


@pytest.mark.slow
def test_a_second_interrupt_ends_the_undoing_and_the_report_has_the_rest(cluster, client):
    command = start_a_slow_decommission(cluster, client)
    cluster.stop(cluster.masters[0])
    command.send_signal(signal.SIGINT)
    wait_until(lambda: not is_quiescing(cluster.tservers[0]), "the end of the quiescing")
    assert command.wait(1) is None
    command.send_signal(signal.SIGINT)
    assert command.wait(1) == 1
    cluster.restart(cluster.masters[0])
    assert follow(report_of(command)) == ["tserver state exit_maintenance", "cluster moves cancel"]
    assert states(cluster) == ["NONE"] * 4


@pytest.mark.slow
def test_a_server_is_not_unregistered_after_another_command_has_ended_its_maintenance_mode(cluster, client):
    command = start_a_slow_decommission(cluster, client)
    maintenance(cluster, "exit", cluster.tservers[0])
    cluster.set_flag(cluster.tservers[3], RATE, 0)
    report = report_of(command)
    assert "has ended the maintenance mode" in report and "has moved 1 replica," in report
    assert not is_quiescing(cluster.tservers[0]) and states(cluster) == ["NONE"] * 4


@pytest.mark.slow
def test_a_failure_in_the_last_step_restores_the_heartbeats_and_keeps_earlier_states(cluster, client):
    async def unregister_and_fail(*arguments, **options):
        await unregister(*arguments, **options, remove_state=False)
        raise statuses.cluster_error(statuses.TIMED_OUT, "the response was lost")

    create_on_the_first_three(cluster, client)
    leaving, unregister = cluster.tservers[0], decommission.unregister
    maintenance(cluster, "enter", leaving)
    succeeds("tserver", "quiesce", "start", leaving.address)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(decommission, "unregister", unregister_and_fail)
        report = refusal("tserver", "decommission", cluster.master_addresses, leaving.uuid)
    assert report.startswith("Timed out: the response was lost\n") and "sends heartbeats again" in report
    assert leaving.address in succeeds("tserver", "list", cluster.master_addresses)
    assert is_quiescing(leaving) and "MAINTENANCE_MODE" in states(cluster)
    assert follow(report)[:2] == ["tserver state exit_maintenance", "tserver quiesce stop"]
    assert not is_quiescing(leaving) and states(cluster) == ["NONE"] * 4


@pytest.mark.slow
def test_a_server_that_no_master_has_seen_since_its_start_can_be_decommissioned(cluster, client):
    create_on_the_first_three(cluster, client)
    lost, uuid = cluster.tservers[0], cluster.tservers[0].uuid
    cluster.kill(lost)
    cluster.restart(cluster.masters[0], wait=False)
    wait_until(lambda: len(states(cluster)) == 3, "the other servers to register")
    assert "It is unregistered" in succeeds("tserver", "decommission", cluster.master_addresses, uuid)
    assert replica_counts(cluster) == [0, 1, 1, 1]


@pytest.mark.slow
def test_a_move_that_times_out_says_how_to_cancel_it(cluster, client):
    create_on_the_first_three(cluster, client)
    cluster.set_flag(cluster.tservers[3], RATE, 1)
    move = ("tablet", "change_config", "move_replica", cluster.master_addresses, *tablets(cluster),
            cluster.tservers[0].uuid)
    assert follow(refusal(*move, cluster.tservers[1].uuid)) == []
    assert follow(refusal(*move, cluster.tservers[3].uuid, "--move_copy_timeout_sec=1")) == ["cluster moves cancel"]
    assert moves(cluster) == []
