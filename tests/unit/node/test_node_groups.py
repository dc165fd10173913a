"""Groups of nodes heal, grow, shrink and move by themselves, and a lost majority has one command."""
import logging
import shutil
import threading
from dataclasses import replace

import pytest
from support.commands import refusal, run_ours, succeeds
from support.servers.nodes import SCHEMA, run_as_printed
from support.waiting import WAIT_S, wait_until

from kudu_servers import Node
from kudu_servers.node.group import Group
from kudu_storage.client import Partitioning
from kudu_storage.errors import InvalidArgument, Timeout


def test_a_healthy_start_and_restart_log_no_warning(nodes, caplog):
    for _ in range(2):
        caplog.clear()
        nodes.found()
        status = nodes["b"].status()
        assert (status.members, status.failures_survived, status.problems) == (nodes.peers("abc"), 1, ())
        assert [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING] == []
        assert "survives 1 further failure" in succeeds("node", "status", str(nodes.directory / "a"))
        nodes.stop(*"abc")


@pytest.mark.slow
def test_each_node_in_turn_refills_an_empty_directory(nodes):
    nodes.found()
    for key, (name, other) in enumerate(["ab", "bc", "ca"], 3):
        nodes.wipe(name)
        nodes[other].table("t").insert((key, "meanwhile"))
        status = nodes[other].status()
        assert status.failures_survived == 0 and status.problems[0].startswith(f"Node {name} does not respond")
        nodes.start(name)
        assert nodes.keys_on(name) == list(range(key + 1))
        assert nodes[name].status().failures_survived == 1
    wait_until(lambda: run_ours("cluster", "ksck", nodes["a"].masters).returncode == 0, "a content ksck")


def test_a_directory_that_is_deleted_under_a_running_node_is_refilled(nodes):
    nodes.found()
    (nodes.directory / "b").rename(nodes.directory / "deleted")
    wait_until((nodes.directory / "b/tserver/instance").exists)
    assert nodes.keys_on("b") == [0, 1, 2]


@pytest.mark.slow
def test_a_table_is_created_while_a_node_is_down(nodes):
    nodes.found()
    nodes.stop(*"abc")
    nodes.start("a"), nodes.start("b")
    nodes["a"].table("new", create=SCHEMA, timeout=WAIT_S).insert((1, "one"))
    nodes.start("c").ready(WAIT_S)
    assert nodes["c"].table("new")._local.get(1) == (1, "one")
    assert nodes["c"].table("new").num_replicas == 3


@pytest.mark.slow
def test_a_range_is_added_while_a_node_is_down(nodes):
    nodes.found()
    ranges = Partitioning().set_range_partition_columns(["id"]).add_range_partition({"id": 0}, {"id": 10})
    nodes["a"].table("ranged", create=SCHEMA, partitioning=ranges).insert((1, "first range"))
    nodes.settle()
    nodes.stop(*"abc")
    client = nodes.start("a").client
    nodes.start("b")
    alterer = client.new_table_alterer(nodes["a"].table("ranged"))
    alterer.add_range_partition({"id": 10}, {"id": 20})
    alterer.alter().insert((11, "second range"))
    nodes.start("c").ready(WAIT_S)
    assert nodes["c"].table("ranged").count() == 2 and nodes.healthy_status("c").failures_survived == 1


def test_the_command_ready_waits_for_a_program_that_has_yet_to_open_the_directory(nodes):
    starting = threading.Timer(0.5, nodes.start, ("a", "a"))
    starting.start()
    succeeds("node", "ready", str(nodes.directory / "a"))
    starting.join()


@pytest.mark.slow
def test_a_group_grows_from_one_to_five_and_shrinks_to_another_one(nodes):
    nodes["a"] = Node.open(nodes.directory / "a", me="a")
    nodes.addresses["a"] = nodes["a"].address
    table = nodes["a"].table("t", create=SCHEMA)
    for count, name in enumerate("bcde", 2):
        table.insert((count, "growing"))
        nodes["a"].add(name, nodes.start(name, "a" + name).address)
        assert nodes[name].table("t").num_replicas == count
    assert nodes.healthy_status("e").failures_survived == 2
    nodes.stop("c")
    for name in "cadb":
        nodes["b"].remove(name)
        nodes["b"].table("t").upsert((0, name))
    nodes.stop(*"abd")
    assert nodes.healthy_status("e").members == nodes.peers("e")
    assert nodes.keys_on("e") == [0, 2, 3, 4, 5]
    wait_until(lambda: run_ours("cluster", "ksck", nodes["e"].masters).returncode == 0, "a content ksck")


def test_a_new_node_joins_only_by_the_command_that_it_names(nodes):
    nodes.found("a")
    nodes.start("b", "ab")
    problem = nodes.problem("b", "To add it")
    assert list(nodes["a"].status().members) == ["a"]
    assert run_as_printed(problem) == "Node b is a member, and has caught up.\n"
    assert nodes.keys_on("b") == [0, 1, 2]


@pytest.mark.slow
def test_the_stored_membership_wins_over_outdated_peers(nodes):
    nodes.found()
    nodes["a"].add("d", nodes.start("d", "ad").address)
    nodes["a"].remove("c")
    nodes.wipe("c")
    nodes.start("c")
    nodes.problem("c", "To add it")
    nodes.wipe("c")
    nodes.start("c", "c").table("other", create=SCHEMA, timeout=WAIT_S)     # Another group is at the old address.
    nodes.stop("b")
    nodes.wipe("a")
    nodes.start("a"), nodes.start("b")
    assert nodes.keys_on("a") == [0, 1, 2]
    status = nodes["b"].status()
    assert status.members == nodes.peers("abd")
    assert f"{nodes.addresses['c']} belongs to another group" in str(status)


def test_an_emptied_first_node_founds_no_second_group(nodes):
    nodes.found("a")
    for name in "bc":
        nodes["a"].add(name, nodes.start(name).address)
    nodes.wipe("a")
    nodes.start("a", "a")
    assert nodes.keys_on("a") == [0, 1, 2]


@pytest.mark.slow
def test_a_first_node_that_has_founded_a_second_group_says_so(nodes):
    nodes.found("a")
    for name in "bc":
        nodes["a"].add(name, nodes.start(name).address)
    nodes.stop(*"bc")
    nodes.wipe("a")
    nodes.start("a", "a").ready(WAIT_S)
    nodes.start("b"), nodes.start("c")
    nodes.problem("a", "start its nodes on empty directories")
    nodes.stop("a")
    nodes.start("a")
    assert "a group of its own" in refusal("node", "add", str(nodes.directory / "a"))
    nodes.wipe("a")
    nodes.start("a", "a")
    assert nodes.keys_on("a") == [0, 1, 2]


def test_a_table_has_a_replica_on_each_node_whatever_its_creator_asks_for(nodes):
    nodes.found()
    nodes["a"].client.create_table("one", SCHEMA, Partitioning().set_range_partition_columns([]), n_replicas=1)
    assert nodes["a"].table("one").num_replicas == 3


@pytest.mark.slow
def test_a_removed_node_is_added_again_with_its_files(nodes):
    table = nodes.found()
    nodes["a"].remove("c")
    table.insert((3, "without c"))
    # Until the master has deleted its replica, that lags as one that is cut off does.
    wait_until(lambda: nodes["c"].table("t").get(3, consistency="local") == (3, "without c"))
    run_as_printed(nodes.problem("c", "To add it"))
    assert nodes.keys_on("c") == [0, 1, 2, 3]


def test_a_node_is_replaced_under_its_name_by_the_commands_that_it_names(nodes):
    nodes.found()
    wait_until(lambda: all(nodes["a"]._home.record().members.values() or [""]))
    nodes.wipe("c")
    del nodes.addresses["c"]
    nodes.start("c")
    run_as_printed(nodes.problem("c", "has a node c at another address"))
    run_as_printed(nodes.problem("c", "To add it"))
    assert nodes.healthy_status("c").members == nodes.peers("abc") and nodes.keys_on("c") == [0, 1, 2]


@pytest.mark.slow
def test_changes_that_cannot_work_are_refused(nodes):
    nodes.found()
    node, unused = nodes["a"], nodes.peers("d")["d"]
    with pytest.raises(InvalidArgument, match="first start it"):
        node.add("d", unused)
    nodes.start("d", "ad")
    with pytest.raises(InvalidArgument, match="is called d, not e"):
        node.add("e", unused)
    with pytest.raises(InvalidArgument, match="the same spelling"):
        node.add("d", unused.replace("127.0.0.1", "localhost"))
    with pytest.raises(InvalidArgument, match="has a node b at"):
        node.add("b", unused)
    with pytest.raises(InvalidArgument, match="has no node 'd'"):
        node.remove("d")
    nodes.stop("c")
    with pytest.raises(InvalidArgument, match="would have no majority; try: first start or remove c"):
        node.remove("b")
    with pytest.raises(InvalidArgument, match="belongs to node c"):
        Node.open(nodes.directory / "c", me="b", peers=nodes.peers("abc"))


def test_a_node_that_has_lost_a_leader_which_another_still_follows_is_not_ready(nodes):
    nodes.found()
    survey = nodes["a"]._run(Group.survey)
    (tablet_id,) = survey.tablets
    replicas = survey.quorum(tablet_id).replicas
    leader, cut_off, other = sorted(replicas, key=lambda address: not replicas[address].leads)
    del survey.nodes[leader].replicas[tablet_id]
    survey.nodes[cut_off].replicas[tablet_id] = replace(replicas[cut_off], leader=None)
    assert [replace(survey).is_ready(address) for address in (cut_off, other)] == [False, True]


def test_a_directory_keeps_its_name_before_it_has_stored_the_members(nodes):
    nodes.start("c")
    nodes.stop("c")
    with pytest.raises(InvalidArgument, match="belongs to node c"):
        Node.open(nodes.directory / "c", me="b", peers=nodes.peers("abc")).close()


@pytest.mark.parametrize("moved", ["b", "abc"])
def test_nodes_change_their_addresses(nodes, moved):
    nodes.found()
    nodes.stop(*moved)
    for name in moved:
        del nodes.addresses[name]
    for name in moved:
        nodes.start(name)
    nodes.settle()
    assert nodes.healthy_status("a").members == nodes.peers("abc")
    nodes.stop("c")
    nodes["a"].table("t").insert((3, "moved"))
    assert nodes.keys_on("b") == [0, 1, 2, 3]


@pytest.mark.slow
def test_a_copy_of_a_running_node_stays_out(nodes):
    table, peers = nodes.found(), nodes.peers("abc")
    nodes.stop("b")
    shutil.copytree(nodes.directory / "b", nodes.directory / "copy")
    nodes.start("b").ready(WAIT_S)
    with Node.open(nodes.directory / "copy", me="b", peers={**peers, "b": nodes.peers("x")["x"]}) as copy:
        wait_until(lambda: "its directory is a copy" in str(copy.status()))
        with pytest.raises(Timeout):
            copy.ready(0.5)
        table.insert((3, "original"))
        assert nodes.healthy_status("a").members == peers


@pytest.mark.parametrize("lost", ["master", "tserver", "kudu-storage.node"])
def test_a_node_heals_the_loss_of_a_part_of_its_directory(nodes, lost):
    nodes.found()
    nodes.stop("b")
    (nodes.directory / "b" / lost).rename(nodes.directory / "lost")
    nodes.start("b")
    assert nodes.keys_on("b") == [0, 1, 2]


def test_a_single_node_rebuilds_its_catalog_after_the_command_that_it_names(nodes):
    nodes.found("a")
    nodes.stop("a")
    (nodes.directory / "a/master/instance").write_bytes(b"corrupt")
    with pytest.raises(ValueError, match="rebuilds its catalog") as raised:
        nodes.start("a", "a")
    run_as_printed(str(raised.value))
    nodes.start("a", "a")
    assert nodes.keys_on("a") == [0, 1, 2]


@pytest.mark.parametrize("is_running", [True, False])
def test_a_lost_majority_is_recovered_and_the_lost_nodes_refill(nodes, is_running):
    nodes.found()
    directory = str(nodes.directory / "a")
    assert "has not lost its majority" in refusal("node", "recover", directory)
    nodes.stop("a")
    nodes["b"].table("t").insert((50, "only b and c have this"))
    nodes.stop("b")
    nodes.wipe("c")
    nodes.start("a")
    problem = nodes.problem("a", "Too few nodes")
    assert succeeds("node", "recover", directory, "--dry_run", "--timeout=1").endswith("Nothing was changed.\n")
    if not is_running:
        nodes.stop("a")
    assert "are lost, even if they were acknowledged" in run_as_printed(problem)
    if not is_running:
        nodes.start("a")
    nodes["a"].table("t").insert((3, "recovered"))
    nodes.start("b"), nodes.start("c")
    assert nodes.keys_on("b") == nodes.keys_on("c") == [0, 1, 2, 3]
    assert nodes.healthy_status("a").failures_survived == 1
    assert (nodes.directory / "b/set-aside/node/1/tserver/instance").exists()


@pytest.mark.slow
def test_a_recovered_node_creates_tables_and_replaces_the_lost_nodes(nodes):
    nodes.found()
    nodes.wipe(*"bc")
    run_as_printed(nodes.problem("a", "Too few nodes"))
    nodes["a"].table("new", create=SCHEMA, timeout=WAIT_S).insert((1, "one"))
    for name in "bc":
        nodes["a"].remove(name)
    nodes["a"].add("d", nodes.start("d", "ad").address)
    assert nodes.healthy_status("d").members == nodes.peers("ad") and nodes.keys_on("d") == [0, 1, 2]


@pytest.mark.slow
def test_two_of_five_recover_from_the_newer_log(nodes):
    nodes.found("abcde")
    nodes.stop("a")
    nodes["b"].table("t").insert((3, "a lacks this"))
    nodes["b"].ready(WAIT_S)
    nodes.wipe(*"cde")
    for name in "acde":
        nodes.start(name, "abcde")
    run_as_printed(nodes.problem("a", "Too few nodes"))
    assert [nodes.keys_on(name) for name in "ae"] == [[0, 1, 2, 3]] * 2


def test_another_process_takes_over_when_the_serving_one_closes(nodes):
    nodes.found("a")
    with Node.open(nodes.directory / "a") as guest:
        table = guest.table("t")
        nodes.stop("a")
        table.insert((3, "taken over"))
        guest.ready(WAIT_S)
        assert table._local.get(3) == (3, "taken over")
    assert "no process serves its directory" in run_ours("node", "status", str(nodes.directory / "a")).stdout
