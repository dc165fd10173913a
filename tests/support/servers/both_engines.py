"""Local clusters of our servers or of Kudu's, for tests of administration."""
import pytest
from support.commands import run_ours
from support.real_kudu.oracle import REAL_FLAGS, require_kudu
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table

ENGINES = ["ours", pytest.param("real", marks=pytest.mark.interop)]


def new_cluster(engine: str, tserver_count: int, master_count: int = 1, *more_flags: str) -> LocalCluster:
    """A cluster that has not been started. Its heartbeats are frequent, so that changes are noticed soon."""
    flags = ["raft_heartbeat_interval_ms=200", "leader_failure_max_missed_heartbeat_periods=6", *more_flags]
    with pytest.MonkeyPatch.context() as patch:
        if engine == "real":
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
            flags += REAL_FLAGS
        return LocalCluster(tserver_count, masters=master_count, engine=engine, flags=flags,
                            tserver_flags={"heartbeat_interval_ms": 200})


def wait_for_ksck(cluster: LocalCluster, *flags: str) -> str:
    """Wait until our ksck finds nothing wrong, and return its report."""
    last = None

    def is_healthy() -> bool:
        nonlocal last
        last = run_ours("cluster", "ksck", cluster.master_addresses, *flags)
        return last.returncode == 0

    try:
        wait_until(is_healthy, "a healthy cluster")
    except AssertionError as error:
        error.add_note(str(last and last.stdout + last.stderr))
        raise
    return last.stdout


def write_events(cluster: LocalCluster, keys: range) -> None:
    with cluster.connect() as client:
        table, session = client.table("events"), client.new_session(timeout_ms=60_000)
        for key in keys:
            session.apply(table.new_insert({"id": key}))
        session.flush()


def create_events(cluster: LocalCluster, replicas: int = 3) -> None:
    """Create the table `events`, which suits a SteadyWriter, with four tablets and 100 rows."""
    with cluster.connect() as client:
        create_table(client, "events", {"id": "int64 key"}, buckets=4, replicas=replicas)
    write_events(cluster, range(100))
    wait_for_ksck(cluster)
