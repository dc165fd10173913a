"""Kudu's own tool and Java client on a group of nodes without TLS."""
import json
from pathlib import Path

from support.real_kudu import oracle


def checksums_of_healthy(kudu, node, node_count):
    """Wait until ksck is content with this many servers of each kind, and return the checksums."""
    oracle.wait_healthy(kudu, node.masters)
    report = json.loads(kudu.run("cluster", "ksck", node.masters, "--ksck_format=json_compact", check=True).stdout)
    for summaries in report["master_summaries"], report["tserver_summaries"]:
        assert [server["health"] for server in summaries] == ["HEALTHY"] * node_count
    assert [table["replication_factor"] for table in report["table_summaries"]] == [node_count]
    return oracle.checksums(kudu, node.masters)


def test_ksck_is_content_after_a_start_a_refill_and_a_removal(kudu, nodes):
    nodes.found()
    first = checksums_of_healthy(kudu, nodes["a"], 3)
    assert len(first) == 1 and 0 not in first.values()
    nodes.wipe("b")
    nodes.start("b")
    nodes.settle()
    assert checksums_of_healthy(kudu, nodes["b"], 3) == first
    nodes["a"].remove("c")
    nodes.stop("c")
    assert checksums_of_healthy(kudu, nodes["a"], 2) == first


def test_the_java_client_and_the_nodes_read_what_the_other_has_written(kudu, nodes):
    nodes.found()
    lines = kudu.run_java(Path(__file__).with_name("NodeRows.java"), nodes["a"].masters)
    assert lines == ["{0=first, 1=first, 2=first}", "3 100"]
    for name, node in nodes.items():
        assert nodes.keys_on(name) == [0, 1, 2, 50]
        assert node.table("java").get_many(range(100), consistency="local") == [(key, "java") for key in range(100)]
