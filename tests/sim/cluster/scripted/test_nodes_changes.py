"""A group of nodes grows, shrinks, moves and is recovered with a fault in the middle, or with a wrong option.

The operator repeats a command that has failed, and runs those that errors and the status print.
"""
import contextlib
import itertools
import time

import pytest
from support.rpc.dated_certificates import dated, rpc_flags

from kudu_servers import Node
from kudu_storage.errors import InvalidArgument, Timeout
from sim.cluster.local_cluster import Machines
from sim.cluster.nodes import FLAGS, SCHEMA, commands_in
from sim.cluster.scripted.test_masters_way_out import cases
from sim.cluster.scripted.test_nodes_way_out import Scene
from sim.cluster.world import note

OUTAGE_S = 6
DELAYS_S = (0.03, 0.3, 0.8)


def kill(scene, node):
    node.kill()
    time.sleep(OUTAGE_S)
    scene.start(node)


def wipe(scene, node):
    node.wipe()
    time.sleep(OUTAGE_S)
    scene.tell_peers(node)
    scene.start(node)


def partition(scene, node):
    world = Machines.current.world
    links = [link for other in scene.nodes.values() if other is not node
             for link in itertools.permutations((node.host, other.host))]
    note(f"{node} is cut off")
    for link in links:
        world.cut(*link)
    time.sleep(OUTAGE_S)
    for link in links:
        world.restore(*link)


FAULTS = (kill, wipe, partition)


def change(scene, node, action, *arguments, strike=lambda: None):
    """Run a `node` command until it has succeeded. `strike` is called once it has begun."""
    command = ["node", action, node.directory, *arguments, "--timeout=20"]
    process = node.begin(*command)
    strike()
    for _ in range(3):
        if process.wait() == 0 or "the group has no node" in process.output():
            return
        note(said := process.output())
        scene.until(scene.running()[0], lambda status: status.is_available)
        process = node.begin(*command)
    pytest.fail(f"the command fails again and again: {said}")


def after(delay_s, fault, scene, node):
    return lambda: (time.sleep(delay_s), fault(scene, node))


def start_new(scene, name):
    scene.tell_peers(node := scene.new_node(name))
    node.start()
    scene.members.append(node)
    return node


def remove(scene, node, through, **strike):
    """Its directory is deleted at once, as the command advises."""
    change(scene, through, "remove", node.name, **strike)
    scene.members.remove(node)
    node.wipe()


@cases("names, fault, victim, delay_s", ["a", "abc"], FAULTS, ["new", "old"], DELAYS_S)
def test_a_group_grows_by_two_with_a_fault_in_the_middle(names, fault, victim, delay_s):
    scene = Scene(names)
    for name in "xy":
        node = start_new(scene, name)
        struck = node if victim == "new" else scene.leader()
        has_only_copy = fault is wipe and victim == "old" and len(scene.members) == 2
        change(scene, node, "add", strike=after(delay_s, kill if has_only_copy else fault, scene, struck))
        scene.heal(node)
    advised = scene.go_on(node)
    # Each of two voters is needed.
    assert not advised or (fault is wipe and names == "a" and set(advised) == {"node recover"})


@cases("names, fault, victim, delay_s", ["abc", "abcde"], FAULTS, ["leaving", "staying"], DELAYS_S)
def test_a_group_shrinks_by_two_with_a_fault_in_the_middle(names, fault, victim, delay_s):
    scene = Scene(names)
    for _ in range(2):
        node = scene.leader()
        through = scene.other(node)
        has_only_copy = fault is wipe and victim == "staying" and len(scene.members) == 2
        remove(scene, node, through, strike=after(delay_s, kill if has_only_copy else fault, scene,
                                                  node if victim == "leaving" else through))
        scene.heal(through)
    advised = scene.go_on(through)
    assert not advised or (fault is wipe and names == "abc" and set(advised) == {"node recover"})


@cases("fault, victim, delay_s", FAULTS, ["moved", "other"], DELAYS_S)
def test_a_node_changes_its_address_with_a_fault_in_the_middle(fault, victim, delay_s):
    scene = Scene()
    (node := scene.leader()).stop()
    scene.write()
    node.port += 10
    scene.tell_peers(node)
    node.start()
    after(delay_s, fault, scene, struck := node if victim == "moved" else scene.other(node))()
    advised = scene.go_on(struck, node)
    # An empty node at a new address is a new node.
    assert not advised or ((fault, victim) == (wipe, "moved") and advised == ["node remove", "node add"])


def create_second_table(node):
    node.table("second", create=SCHEMA, timeout=60)


@cases("name, uses_tls", "bc", [False, True], quick=[("c", False)])
def test_a_node_that_is_needed_for_a_majority_moves_with_an_outdated_catalog(tmp_path, name, uses_tls):
    """It cannot win an election, and the node that can has only its former address. One case kills the leader."""
    scene = Scene(tls=certificates_in(tmp_path / "tls", dated("ca", 4_000_000_000)), insecure=False, flags=FLAGS) \
        if uses_tls else Scene()
    (moved := scene["a"]).stop()
    scene["b"].call(create_second_table)
    (down := scene[name]).kill()
    moved.port += 10
    scene.tell_peers(moved)
    moved.start()
    scene.assert_works(moved)
    down.start()
    assert not scene.go_on(moved)


@cases("names, leaving", ["ab", "abc"], ["moved", "other"], quick=[("ab", "other")])
def test_a_node_is_removed_right_after_one_has_moved(names, leaving):
    """The tablet's configuration still has the former address."""
    scene = Scene(names)
    (moved := scene["a"]).stop()
    moved.port += 10
    scene.tell_peers(moved)
    moved.start()
    moved.call(Node.ready, 60)
    node, through = (moved, scene["b"]) if leaving == "moved" else (scene["b"], moved)
    remove(scene, node, through)
    scene.assert_works(through)
    assert not scene.go_on(through)
    assert "the replica of tablet" not in Machines.current.log(through.name), "it was evicted"


@cases("names, fault, delay_s", ["abc", "abcde"], FAULTS, [0.01, 0.05, 0.5, 2])
def test_a_lost_majority_is_recovered_with_a_fault_in_the_middle(names, fault, delay_s):
    scene = Scene(names)
    node, victim, lost = scene["a"], scene["b"], scene.members[len(names) // 2:]
    for one in lost:
        one.wipe()
        one.start()
    (command,) = commands_in(str(scene.until(node, lambda status: "recover" in str(status), follows_advice=False)))
    process = node.begin(*command, "--timeout=0")
    after(delay_s, fault, scene, node if fault is kill else victim)()
    process.wait()
    assert "even if they were acknowledged" in process.output() or fault is kill
    for one in scene.members:       # The lost nodes stay members only if the command has ended.
        scene.heal(one)
    assert set(scene.go_on(node)) <= {"node recover", "node add"}


# -- options -----------------------------------------------------------------------------------------------------------
def certificates_in(directory, authority):
    directory.mkdir()
    rpc_flags(directory, dated("all", 4_000_000_000, authority), authority)
    return str(directory)


@cases("slip", ["forgotten", "forgotten and insecure", "of another authority"])
def test_a_node_with_the_wrong_certificates_is_not_counted_on_and_says_so(tmp_path, slip):
    scene = Scene(tls=certificates_in(tmp_path / "right", dated("ca", 4_000_000_000)), insecure=False, flags=FLAGS)
    (node := scene.leader()).stop()
    if slip == "forgotten":
        with pytest.raises(InvalidArgument, match="tls=Tls"):
            node.start(tls=None)
    else:
        other = certificates_in(tmp_path / "wrong", dated("other", 4_000_000_000))
        node.start(**{"tls": other} if slip == "of another authority" else {"tls": None, "insecure": True})
        scene.write(through=scene.other(node))
        with pytest.raises(Timeout, match=r"certificate|TLS") as raised:
            node.call(Node.ready, 5)
        assert "node recover" not in str(raised.value)
        recovery = node.begin("node", "recover", node.directory, "--timeout=1")
        assert recovery.wait() == 1 and "would split the group" in recovery.output()
        status = scene.status(scene.other(node))
        assert status.is_available and status.failures_survived == 0, status
        node.stop()
    node.start()
    assert not scene.go_on(node)


@pytest.mark.slow
def test_a_node_refuses_the_name_of_another():
    scene = Scene()
    scene["a"].stop()
    with pytest.raises(InvalidArgument, match="try: me='a'"):
        scene["a"].start(me="b")
    scene["a"].start()
    assert not scene.go_on(scene["a"])


@cases("is_wiped", [False, True])
def test_peers_that_name_a_replaced_node_do_no_harm(is_wiped):
    scene = Scene()
    change(scene, start_new(scene, "d"), "add")
    remove(scene, scene["c"], scene["d"])
    scene["c"].start()
    (scene["a"].wipe if is_wiped else scene["a"].kill)()
    scene["a"].start()
    assert not scene.go_on(scene["a"])


@pytest.mark.slow
def test_an_emptied_node_that_is_started_without_its_peers_joins_once_it_has_them():
    scene = Scene()
    (node := scene["a"]).wipe()
    node.start(peers=None)
    with contextlib.suppress(Timeout):
        node.call(Node.ready, 10)
    assert scene.status(scene["b"]).failures_survived == 0
    node.stop()
    scene.start(node)
    scene.go_on(node)
