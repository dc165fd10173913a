"""`kudu-storage tserver ...` and `master ...` beside the real tool."""
import json
import re
import time
from collections.abc import Iterator

import pytest
from support.commands import Ended, both, run_ours
from support.ports import reserve_address
from support.real_kudu.oracle import KuduBinaries, MiniCluster
from support.waiting import wait_until


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as running:
        yield running


def both_at(cluster: MiniCluster, kind: str, command: str, *arguments: str) -> tuple[Ended, Ended]:
    """On the cluster's one server of that kind."""
    server = cluster.master.address if kind == "master" else cluster.tservers[0].address
    return both(cluster, kind, command, server, *arguments)


@pytest.mark.parametrize("kind", ["master", "tserver"])
@pytest.mark.parametrize("arguments", [
    ("status",), ("get_flags",), ("get_flags", "-all_flags", "-format=json"), ("get_flags", "-flags=v,webserver_port"),
    ("get_flags", "-flag_tags=unsafe,stable", "-format=csv"), ("get_flags", "-flags=nope"), ("set_flag", "v", "0"),
    ("set_flag", "webserver_port", "0", "--force"), ("set-flag", "v", "0", "--norun_consistency_check"),
], ids=" ".join)
def test_a_server_reports_the_same_to_both_tools(cluster: MiniCluster, kind: str, arguments: tuple[str, ...]) -> None:
    theirs, ours = both_at(cluster, kind, *arguments)
    assert ours == theirs and ours.returncode == 0


@pytest.mark.parametrize(("arguments", "said"), [
    (("nope", "x"), "NO_SUCH_FLAG"), (("v", "x"), "BAD_VALUE"), (("webserver_port", "0"), "--force"),
], ids=str)
def test_flags_that_cannot_change_stay(cluster: MiniCluster, arguments: tuple[str, ...], said: str) -> None:
    theirs, ours = both_at(cluster, "tserver", "set_flag", *arguments)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout) == (1, "")
    for done in (theirs, ours):
        assert done.stderr.startswith("Remote error: ") and said in done.stderr


def test_a_flag_changes_until_the_server_ends(cluster: MiniCluster) -> None:
    server = cluster.tservers[0].address
    assert run_ours("tserver", "set_flag", server, "scanner_ttl_ms", "70000") == Ended(0, "", "")
    assert run_ours("tserver", "get_flags", server, "--flags=scanner_ttl_ms", "--format=csv").stdout.startswith(
        "scanner_ttl_ms,70000,false,")


@pytest.mark.parametrize("kind", ["master", "tserver"])
def test_server_clocks_advance(cluster: MiniCluster, kind: str) -> None:
    theirs, ours = both_at(cluster, kind, "timestamp")
    assert 0 < int(theirs.stdout) < int(ours.stdout)


@pytest.mark.parametrize("arguments", [
    ("tserver", "list"), ("tserver", "list", "-format=json"), ("tserver", "list", "-columns="),
    ("tserver", "list", "-columns=UUID,seqno,rpc_addresses,http-addresses,version,start_time,state,location"),
    ("master", "list"), ("master", "list", "-format=csv"), ("master", "list", "-columns=nope"),
    ("master", "list", "-columns=uuid,cluster_id,seqno,rpc_addresses,http-addresses"),
    ("master", "list", "-columns=version,start_time,role,member_type"),
    ("tserver", "list", "-columns=uuid,role"),
], ids=" ".join)
def test_lists_are_the_real_tools(cluster: MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, *arguments[:2], "MASTERS", *arguments[2:])
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
    assert ours.stderr.partition(":")[0] == theirs.stderr.partition(":")[0]


@pytest.mark.parametrize("kind", ["master", "tserver"])
@pytest.mark.parametrize("flag", ["-format=csv", "-format=json", "-memtracker_output=json",
                                  "-memtracker_output=json_compact"])
def test_memory_trackers_differ_only_in_their_numbers(cluster: MiniCluster, kind: str, flag: str) -> None:
    def agree() -> bool:        # trackers come and go with a server's work
        theirs, ours = (re.sub(r"\d+", "0", done.stdout) for done in both_at(cluster, kind, "dump_memtrackers", flag))
        return ours == theirs and "root" in ours

    wait_until(agree, "the same trackers")


def test_the_authorization_cache_is_refreshed_as_by_the_real_tool(cluster: MiniCluster) -> None:
    theirs, ours = both(cluster, "master", "authz_cache", "refresh", "MASTERS")
    assert ours == theirs
    theirs, ours = both(cluster, "master", "authz_cache", "refresh", f"MASTERS,{reserve_address()}", "--force")
    assert ours.returncode == theirs.returncode == 1 and ours.stderr.startswith("Incomplete:  error from master at")


def test_heartbeats_are_recent(cluster: MiniCluster) -> None:
    reported = run_ours("tserver", "list", cluster.master_address, "-columns=heartbeat", "-format=csv").stdout
    assert all(0 <= int(line.removesuffix("ms")) < 60_000 for line in reported.splitlines()) and reported


@pytest.mark.parametrize("arguments", [
    ("tserver", "status", "SERVER"), ("master", "timestamp", "SERVER"), ("master", "set_flag", "SERVER", "v", "0"),
    ("master", "list", "SERVER"), ("tserver", "list", "SERVER"), ("table", "list", "SERVER"),
    ("table", "scan", "SERVER", "t"), ("tablet", "leader_step_down", "SERVER", "t"), ("cluster", "ksck", "SERVER"),
], ids=" ".join)
def test_servers_that_are_not_there_take_no_longer_than_the_timeout(unused_port: int,
                                                                    arguments: tuple[str, ...]) -> None:
    given = [argument.replace("SERVER", f"127.0.0.1:{unused_port}") for argument in arguments]
    began = time.monotonic()
    done = run_ours(*given, "--timeout_ms=1000", "--negotiation_timeout_ms=1000")
    assert time.monotonic() - began < 10
    assert done.returncode == 1 and "Connection refused" in done.stderr + done.stdout


@pytest.fixture
def unused_port() -> Iterator[int]:
    """Taken, so that no one else gets it, and nobody listens there."""
    import socket

    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


def test_a_tablet_server_is_quiesced_until_that_is_stopped(cluster: MiniCluster) -> None:
    server = cluster.tservers[0].address
    table = {"table_name": "led", "num_replicas": 1, "partition": {"range_partition": {"columns": ["id"]}},
             "schema": {"columns": [{"column_name": "id", "column_type": "INT32"}], "key_column_names": ["id"]}}
    assert run_ours("table", "create", cluster.master.address, json.dumps(table)).returncode == 0
    for verb, shown in (("start", "true,"), ("stop", "false,")):
        assert run_ours("tserver", "quiesce", verb, server) == Ended(0, "", "")
        theirs, ours = both(cluster, "tserver", "quiesce", "status", server, "-format=csv")
        assert ours == theirs and ours.stdout.startswith(shown)
    theirs, ours = both(cluster, "tserver", "quiesce", "start", server, "-error_if_not_fully_quiesced")
    assert ours == theirs and ours.returncode == 1      # The only replica of a tablet stays its leader.
