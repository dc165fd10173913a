"""A tablet server of ours that returns at another address, beside Kudu's servers."""
from pathlib import Path

from support.ports import reserve_address
from support.real_kudu.oracle import KuduBinaries, MiniCluster, Server
from support.waiting import wait_until

from kudu_storage.fs.consensus_metadata import read_consensus_metadata

KEY = {"column_name": "key", "column_type": "INT64", "is_nullable": False}


def stored_addresses(server: Server, tablet_id: str) -> set[str]:
    peers = read_consensus_metadata(str(server.root / "consensus-meta" / tablet_id)).message.committed_config.peers
    return {f"{peer.last_known_addr.host}:{peer.last_known_addr.port}" for peer in peers}


def test_a_kudu_leader_hands_over_and_then_stores_and_uses_the_new_address(kudu: KuduBinaries, tmp_path: Path) -> None:
    with MiniCluster(kudu, tmp_path, tservers=1, ours=2, our_master=True) as cluster:
        real, moved, third = cluster.tservers
        cluster.create_table("t", [KEY], ["key"], replicas=3)
        (tablet_id,) = cluster.tablet_ids("t")
        cluster.hand_over(tablet_id, real, lambda: f"L {real.uuid}" in kudu.run(
            "table", "list", cluster.master_address, "-list_tablets").stdout)
        moved.kill()
        moved.address = reserve_address()
        cluster.start()
        addresses = {server.address for server in cluster.tservers}
        wait_until(lambda: all(stored_addresses(server, tablet_id) == addresses for server in cluster.tservers),
                 "all replicas to store the new address")

        moved.kill()
        third.kill()
        successor = Server(kudu, "kudu-tserver", moved.folder)
        successor.address = moved.address
        cluster.tservers = [real, successor]
        cluster.start()
        cluster.loadgen("--table_name=t", "--num_rows_per_thread=10", "--num_threads=1")
