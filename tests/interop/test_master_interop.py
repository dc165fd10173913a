"""Our masters under the real tool, beside real masters, and in their directories."""
import contextlib
import itertools
import json
import re
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.commands import run_ours, succeeds
from support.ports import reserve_address
from support.real_kudu.oracle import (
    KuduBinaries,
    MiniCluster,
    OurMaster,
    OurServer,
    OurTabletServer,
    Server,
    checksums,
    wait_healthy,
)
from support.waiting import wait_until

from kudu_storage import client as kudu_client

QUICK = ("--raft_heartbeat_interval_ms=150", "--leader_failure_max_missed_heartbeat_periods=10",
         "--heartbeat_interval_ms=100")
# Where no leader is killed, a server that is slow for a moment causes no election.
STEADY = (*QUICK, "--leader_failure_max_missed_heartbeat_periods=30")
# Each kind of master then reads the other's flushed rows, not only its log.
FLUSHING = ("--flush_threshold_secs=1", "--flush_upper_bound_ms=1")


def test_the_real_tool_works_on_a_cluster_of_ours(kudu: KuduBinaries, tmp_path: Path) -> None:
    with MiniCluster(kudu, tmp_path, 0, ours=4, our_master=True, tserver_flags=STEADY) as cluster:
        master = cluster.master_address

        def run(command: str) -> str:
            return kudu.run(*command.split(), check=True).stdout

        def replicas() -> dict[str, str]:
            listed = run(f"table list {master} -tables=t -list_tablets")
            return {uuid: role for role, uuid in re.findall(r"([LVN]) ([0-9a-f]{32})", listed)}

        cluster.create_table("t", [{"column_name": "key", "column_type": "INT64"}], ["key"], replicas=3)
        run(f"table add_column {master} t note STRING")
        assert "note STRING NULLABLE" in cluster.describe("t")
        assert "actual rows  : 200" in cluster.loadgen("--table_name=t", "--num_rows_per_thread=100", "--run_scan")
        run(f"table copy {master} t {master} -dst_table=u")
        for scan in ("table scan", "perf table_scan"):
            assert "Total count 200" in run(f"{scan} {master} u")
        assert len(set(cluster.checksums().values())) == 1
        run(f"table delete {master} u")
        assert cluster.table_names() == ["t"]

        (tablet,), before = cluster.tablet_ids("t"), replicas()
        (spare,) = (server for server in cluster.tservers if server.uuid not in before)
        successor, leaving = (server for server in cluster.tservers if before.get(str(server.uuid)) == "V")
        cluster.hand_over(tablet, successor, lambda: replicas()[str(successor.uuid)] == "L")
        cluster.wait_healthy()
        run(f"tablet change_config move_replica {master} {tablet} {leaving.uuid} {spare.uuid}")
        assert set(replicas()) ^ set(before) == {leaving.uuid, spare.uuid}
        run(f"remote_replica check {successor.address}")
        wait_until(lambda: "TOMBSTONED" in run(f"remote_replica list {leaving.address}"), "a tombstone")
        run(f"remote_replica copy {tablet} {spare.address} {leaving.address} -force_copy")
        assert len(run(f"remote_replica dump {successor.address} {tablet}").splitlines()) == 200

        for kind, server in (("master", cluster.master), ("tserver", spare)):
            assert str(server.uuid) in run(f"{kind} list {master}")
            assert str(server.uuid) in run(f"{kind} status {server.address}")
            assert str(server.root) in run(f"{kind} get_flags {server.address}")


def other_kind(server: Server) -> Server:
    """For the same directory and address."""
    if isinstance(server, OurServer):
        other = Server(server.binaries, f"kudu-{server.kind}", server.folder, server.flags)
    else:
        other = (OurMaster if server.name == "kudu-master" else OurTabletServer)(server.binaries, server.folder,
                                                                                 server.flags)
    other.address = server.address
    return other


@contextlib.contextmanager
def running(servers: list[Server]) -> Iterator[None]:
    try:
        for server in servers:
            server.start(wait_ready=False)
        for server in servers:
            server.wait_ready()
        yield
    finally:
        for server in servers:
            server.kill()


def our_masters(kudu: KuduBinaries, directory: Path) -> tuple[list[Server], str]:
    addresses = [reserve_address() for _ in range(3)]
    masters: list[Server] = []
    for number, address in enumerate(addresses):
        masters.append(OurMaster(kudu, directory / f"m{number}", [
            *QUICK, *FLUSHING, "--master_auto_join_retry_interval_secs=1", "--default_num_replicas=1",
            f"--master_addresses={','.join(addresses)}"]))
        masters[-1].address = address
    return masters, ",".join(addresses)


def test_a_cluster_of_ours_becomes_a_real_one_and_ours_again_while_a_client_writes(kudu: KuduBinaries,
                                                                                   tmp_path: Path) -> None:
    servers, masters = our_masters(kudu, tmp_path)
    for number in range(3):
        servers.insert(2 * number, OurTabletServer(kudu, tmp_path / f"t{number}",
                                                   [*QUICK, f"--tserver_master_addrs={masters}"]))
        servers[2 * number].address = reserve_address()
    builder, enough, acknowledged = kudu_client.schema_builder(), threading.Event(), [0]
    builder.add_column("key", kudu_client.int64, nullable=False).primary_key()

    def write() -> None:
        table, session = client.table("t"), client.new_session(timeout_ms=90_000)
        while not enough.wait(0.02):
            session.apply(table.new_insert({"key": acknowledged[0]}))
            session.flush()
            acknowledged[0] += 1

    with running(servers), kudu_client.Client(masters.split(","), admin_timeout_ms=90_000) as client, \
            ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as ending:
        wait_until(lambda: len(client.list_tablet_servers()) == 3, "three tablet servers")
        client.create_table("t", builder.build(), kudu_client.Partitioning().add_hash_partitions("key", 2), 3)
        ending.callback(enough.set)
        writing = pool.submit(write)
        for step, at in enumerate(itertools.chain(range(6), range(6))):
            (servers[at].kill if step % 3 else servers[at].stop)()
            servers[at], count = other_kind(servers[at]), acknowledged[0]
            servers[at].start()
            wait_healthy(kudu, masters)
            kudu.run("table", "add_column", masters, "t", f"c{step}", "INT8", check=True)
            wait_until(lambda count=count: writing.done() or acknowledged[0] > count, "more writes")
        enough.set()
        writing.result()
        assert sorted(client.table("t").scanner().open().read_all_tuples()) == \
            [(key, *[None] * 12) for key in range(acknowledged[0])]
        wait_healthy(kudu, masters)
        assert len(checksums(kudu, masters)) == 2


def test_mixed_masters_form_one_group_and_ours_opens_a_kudu_directory(kudu: KuduBinaries, tmp_path: Path) -> None:
    servers, masters = our_masters(kudu, tmp_path)
    servers[0] = other_kind(servers[0])

    def cluster_ids() -> list[str]:
        listed = kudu.run("master", "list", masters, "-columns=cluster_id", "-format=json").stdout
        return [row["cluster_id"] for row in json.loads(listed or "[]") if row["cluster_id"]]

    with running(servers):
        wait_until(lambda: len(cluster_ids()) == 3, "all to know their cluster")
        (cluster_id,) = set(cluster_ids())
        wait_until(lambda: re.search(r"FlushMRSOp\S+ complete", servers[0].log_text()), "a flush")
        servers[0].kill()
        servers[1].kill()
        servers[0] = other_kind(servers[0])
        servers[0].start()
        wait_until(lambda: cluster_ids() == [cluster_id] * 2, "a leader among the two")


def test_our_tablet_server_follows_kudus_masters_and_our_emptied_master_returns_to_them(kudu: KuduBinaries,
                                                                                        tmp_path: Path) -> None:
    servers, masters = our_masters(kudu, tmp_path)
    servers[1:] = map(other_kind, servers[1:])
    for server in servers[1:]:      # Kudu's master exits if its check at the start meets one that is joining.
        server.flags = [*server.flags, "--master_auto_join_cluster=false"]
    ours, tserver = servers[0], OurTabletServer(kudu, tmp_path / "t", [
        *QUICK, f"--tserver_master_addrs={servers[1].address}"])

    def members() -> list[str]:
        return sorted(run_ours("master", "list", masters, "--columns=rpc-addresses,member_type", "--format=csv").lines)

    with running([*servers, tserver]):
        wait_until(lambda: all(f"registered with master {one.address}" in tserver.log_text() for one in servers),
                   "heartbeats to all masters")
        wait_until(lambda: len(members()) == 3, "three masters")
        ours.kill()
        shutil.rmtree(ours.root)
        ours.start(wait_ready=False)
        advised = wait_until(lambda: re.search("`kudu-storage (master remove .*?)`", ours.log_text()), "a command")
        succeeds(*advised[1].split())
        wait_until(lambda: members() == sorted(f"{one.address},VOTER" for one in servers), "three voters")
        ours.kill()
        wait_until(lambda: not run_ours("master", "remove", masters, ours.address).returncode, "the removal")
        wait_until(lambda: f"{ours.address} is no longer a master" in tserver.log_text(), "the tablet server")
