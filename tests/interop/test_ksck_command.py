"""`kudu-storage cluster ksck` beside the real tool, on clusters that are well and on those that are not."""
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.commands import Ended, run_ours
from support.real_kudu import oracle
from support.waiting import wait_until

# What changes from one moment to the next, and the words that each has for a server that is not there.
VARYING = re.compile(r"(?<=finished in )\d+s|(?<=disk, )\S+(?= rows)|(?<=\()\S+(?= from disk)")
NO_CONNECTION = re.compile(r"(Client connection negotiation failed|cannot connect to|Could not connect|finding the).*?"
                           r"( \(UNAVAILABLE\)|$|\")", re.MULTILINE)
TABLET = re.compile(r"^Tablet \w{32} of table '(\w+)'.*?(?=^Tablet \w{32} of table|^The cluster doesn't have)",
                    re.MULTILINE | re.DOTALL)


@pytest.fixture(scope="module")
def cluster(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[oracle.MiniCluster]:
    """Three tablet servers; a table on all, with rows, and one on a single server."""
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=3) as running:
        columns = [{"column_name": "k", "column_type": "INT64"}, {"column_name": "v", "column_type": "STRING"}]
        hashed = {"hash_partitions": [{"columns": ["k"], "num_buckets": 2}], "range_partition": {
            "columns": ["k"], "range_splits": [{"split_values": ["100"]}]}}
        running.create_table("three", columns, ["k"], replicas=3, partition=hashed)
        running.create_table("one", columns, ["k"])
        running.loadgen("--table_name=three", "--num_rows_per_thread=200")
        running.wait_healthy()
        yield running


def both(cluster: oracle.MiniCluster, *arguments: str) -> tuple[Ended, Ended]:
    given = ("cluster", "ksck", cluster.master_address, *arguments)
    done = cluster.binaries.run(*given)
    return Ended(done.returncode, done.stdout, done.stderr), run_ours(*given)


def both_at_rest(cluster: oracle.MiniCluster, content: Callable[[str], Any], *arguments: str) -> tuple[Ended, Ended]:
    """Tablets elect other leaders meanwhile, so the real tool is asked before and behind ours."""
    def attempt() -> tuple[Ended, Ended] | None:
        found = both(cluster, *arguments)
        return found if content(found[0].stdout) == content(both(cluster, *arguments)[0].stdout) else None

    return wait_until(attempt, "a report that stays")


def steady(text: str) -> str:
    """Threads of the real tool also order the servers of a version, and the tables whose tablets it describes."""
    by_table = iter(sorted(TABLET.finditer(text), key=lambda found: found[1]))
    text = TABLET.sub(lambda _: next(by_table)[0], text)
    text = re.sub(r"master@[^\n]*", lambda found: ", ".join(sorted(found[0].split(", "))), text)
    return NO_CONNECTION.sub(r"...\2", VARYING.sub("N", text))


def ordered(value: Any) -> Any:
    """Threads fill the real tool's lists as they come; sizes on disk grow by themselves."""
    if isinstance(value, dict):
        return {name: ordered(one) for name, one in value.items() if name != "estimated_on_disk_size"}
    return sorted(map(ordered, value), key=json.dumps) if isinstance(value, list) else value


@pytest.mark.parametrize("arguments", [
    (), ("-tables=three", "-ksck_format=plain_full"), ("-tables=one", "-ksck_format=plain_full", "-noconsensus"),
    ("-checksum_scan",), ("-checksum_scan", "-tables=t*", "-nochecksum_snapshot"), ("-tables=nope",), ("-format=csv",),
    ("-sections=TOTAL_COUNT,tablet_summaries",), ("-flags_categories_to_check=unusual,time_source",),
    ("-flags_categories_to_check=",), ("-noquiescing_info", "-truncate_server_csv_length=1"),
    ("-color=always", "-tables=one", "-ksck_format=plain_full"),
], ids=" ".join)
def test_the_report_for_people_is_the_real_tools(cluster: oracle.MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, *arguments)
    assert steady(ours.stdout) == steady(theirs.stdout)
    assert ours.returncode == theirs.returncode == 0


@pytest.mark.parametrize("form", ["json_pretty", "json_compact"])
def test_the_report_for_programs_has_the_same_content_and_form(cluster: oracle.MiniCluster, form: str) -> None:
    theirs, ours = both(cluster, f"-ksck_format={form}", "-checksum_scan")
    assert ordered(json.loads(ours.stdout)) == ordered(json.loads(theirs.stdout))
    assert ours.stdout.count("\n") == theirs.stdout.count("\n") and ours.returncode == 0
    assert [*json.loads(ours.stdout)] == [*json.loads(theirs.stdout)]
    checksums = json.loads(ours.stdout)["checksum_results"]["tables"][1]["tablets"]
    assert len(checksums) == 4 and any(replica["checksum"] for replica in checksums[0]["replica_checksums"])


def test_tables_that_are_not_there_have_no_checksums(cluster: oracle.MiniCluster) -> None:
    theirs, ours = both(cluster, "-tables=nope", "-checksum_scan")
    assert ours.returncode == theirs.returncode == 1
    assert "Not found: checksum scan error: No table found." in theirs.stdout
    assert "Not found: checksum scan error: No table found." in ours.stdout
    assert ours.stderr == theirs.stderr == "Runtime error: ksck discovered errors\n"


def test_a_dead_server_leaves_tablets_under_replicated_or_unavailable(cluster: oracle.MiniCluster) -> None:
    server = next(server for server in cluster.tservers if server.address in run_ours(
        "table", "list", cluster.master_address, "-tables=one", "-list_tablets").stdout)
    server.kill()
    try:
        theirs, ours = both_at_rest(cluster, steady)
        assert "unavailable" in ours.stdout and "TS unavailable" in ours.stdout
        assert steady(ours.stdout) == steady(theirs.stdout)
        assert (ours.returncode, ours.stderr) == (theirs.returncode, theirs.stderr) == (
            1, "Runtime error: ksck discovered errors\n")
        theirs, ours = both_at_rest(cluster, lambda text: ordered(json.loads(steady(text))),
                                    "-ksck_format=json_compact", "-sections=tserver_summaries,table_summaries")
        assert ordered(json.loads(steady(ours.stdout))) == ordered(json.loads(steady(theirs.stdout)))
    finally:
        server.start(f"--tserver_master_addrs={cluster.master_address}")


def test_without_a_master_the_report_says_so_within_the_timeout() -> None:
    ours = run_ours("cluster", "ksck", "127.0.0.1:1", "-timeout_ms=300", "-negotiation_timeout_ms=300")
    assert ours.returncode == 1 and ours.lines[-1] == "FAILED"
    assert "Not found: master consensus error: no master consensus state available" in ours.lines
    assert "UNAVAILABLE" in ours.lines[3] and "The cluster doesn't have any matching tables" in ours.lines
    assert ours.stderr.startswith("Timed out: leader master liveness check error: ")


def test_an_unauthorized_user_is_advised_to_run_as_an_administrator(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    others = ["--superuser_acl=nobody", "--user_acl=nobody"]
    with oracle.MiniCluster(kudu, tmp_path, tservers=0, master_flags=others) as running:
        theirs, ours = both(running)
    assert steady(ours.stdout) == steady(theirs.stdout)
    assert "UNAUTHORIZED" in ours.stdout
    assert ours.stderr == theirs.stderr and ours.returncode == theirs.returncode == 1


@pytest.mark.parametrize("arguments", [("-ksck_format=nope",), ("-flags_categories_to_check=nope",), ("-color=red",)],
                         ids=" ".join)
def test_wrong_flags_end_with_1(cluster: oracle.MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, *arguments)
    assert ours.returncode == theirs.returncode == 1
    assert "Usage: " in ours.stderr and ours.stdout == ""
