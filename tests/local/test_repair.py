"""The scripted tests of the repair commands on real Kudu, and our commands beside its tool."""
import pytest
from sim.cluster.scripted.test_repair import (  # noqa: F401
    UNKNOWN,
    new_table,
    quiesce,
    test_a_master_starts_on_a_rebuilt_catalog,
    test_a_replaced_tablet_is_empty_and_the_others_keep_their_rows,
    test_a_replica_is_deleted_and_copied_back_without_a_leader,
    test_a_server_starts_on_what_the_offline_commands_leave,
    test_bad_arguments_and_dry_runs_change_nothing,
    wait_healthy,
)
from support.commands import run_ours, succeeds
from support.real_kudu.oracle import require_kudu
from support.waiting import wait_until

from kudu_servers.local import LocalCluster

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module", params=["real"])
def shared(request):
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "real":
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        cluster = LocalCluster(3, engine=request.param, tserver_flags={"heartbeat_interval_ms": 100},
                               flags=["raft_heartbeat_interval_ms=200", *["never_fsync"] * (request.param == "real")])
    with cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    wait_until(lambda: not any(
        succeeds("remote_replica", "list", server.address) for server in shared.tservers),
        "earlier tests' replicas to go")
    yield shared
    shared.restore()
    quiesce(shared, "stop")
    with shared.connect() as client:
        for name in client.list_tables():
            client.delete_table(name)


@pytest.mark.parametrize("shared", ["real", "ours"], indirect=True)
def test_list_check_and_dump_print_what_the_real_tool_prints(cluster):
    tablet, _ = new_table(cluster, buckets=2)
    wait_healthy(cluster)       # or a replica may start between the two runs of `check`
    server = cluster.leader("t").address

    def same(*arguments):
        real, ours = require_kudu().run("remote_replica", *arguments), run_ours("remote_replica", *arguments)
        assert ours.returncode == real.returncode
        return ours.stdout == real.stdout and (ours.stdout or ours.stderr.splitlines()[0] in real.stderr)

    for arguments in (("list", server), ("list", server, f"--tablets={tablet}", "--noinclude_schema"),
                      ("check", server), ("dump", server, tablet), ("dump", server, UNKNOWN)):
        wait_until(lambda: same(*arguments), f"the same output of {arguments}")     # noqa: B023
    assert succeeds("remote_replica", "list", server, "--table_name=other") == ""
