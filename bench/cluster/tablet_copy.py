"""Copying a tablet over the loopback: our client and the real `kudu` tool, each from our source and from a real server.

    python bench cluster.tablet_copy [--mib 256] [--rounds 5] [--dir DIR]

All four take turns on the same tablet, whose blocks hold random bytes. Each copy is a process of its own, timed from
its start to its end; each syncs what it syncs. Prints MiB a second and CPU seconds of the copying process.
"""
import argparse
import asyncio
import os
import random
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from bench import command_of
from bench.shared.real_kudu import MIB, NO_MAINTENANCE, Took, load, oracle, programs
from bench.shared.rounds import spread
from kudu_servers.tablet_copy import TabletCopyService
from kudu_storage import Tablet
from kudu_storage import client as kudu_client
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.roots import server_roots
from kudu_storage.rpc import Server, ServiceRegistry
from kudu_storage.tablet.replica.copy.held_files import StoppedReplica

ROW_BYTES = 4000


def make_tablet(root: Path, size_bytes: int) -> str:
    """Its id. Incompressible, flushed, with the log collected."""
    builder = kudu_client.schema_builder()
    builder.add_column("k", kudu_client.int64, nullable=False)
    builder.add_column("v", kudu_client.binary, nullable=False)
    rng = random.Random(1)
    with Tablet.create(root, builder.set_primary_keys(["k"]).build(), durability="os", rowset_size="32MiB") as tablet:
        session = tablet.new_session()
        for k in range(size_bytes // ROW_BYTES):
            session.apply(session.new_insert({"k": k, "v": rng.randbytes(ROW_BYTES)}))
            if k % 500 == 499:
                session.flush()
        session.flush()
        tablet.flush()
        tablet.log.gc()
        return tablet.tablet_id


def serve(root: str, tablet_id: str) -> None:
    """Until standard input ends; prints the address."""
    async def run() -> None:
        roots = server_roots(root)
        replica = StoppedReplica(roots, tablet_id)
        service = TabletCopyService({tablet_id: replica}.get, server_instance(roots).uuid)
        server = Server(ServiceRegistry([service.service()]))
        host, port = await server.start()
        print(f"{host}:{port}", flush=True)
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
        await service.close()
        await server.stop(0)
    asyncio.run(run())


def timed(command: list[str], environment: dict[str, str]) -> Took:
    before, start = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    subprocess.run(command, env=environment, check=True, capture_output=True)
    real_s = time.perf_counter() - start
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Took(real_s, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def copy(client: str, kudu: oracle.KuduBinaries, tablet_id: str, address: str, target: Path) -> Took:
    format_file_system(server_roots(target))
    place = [f"--fs_wal_dir={target}", f"--fs_data_dirs={target}"]
    arguments = ["local_replica", "copy_from_remote", tablet_id, address, *place]
    try:
        if client == "kudu":
            return timed([kudu.program("kudu"), *arguments], kudu.environment())
        return timed([sys.executable, "-m", "kudu_storage", *arguments], dict(os.environ))
    finally:
        shutil.rmtree(target)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=256)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir", type=Path, help="on the disk that is to be measured")
    parser.add_argument("--serve", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(*options.serve)
        return
    kudu = programs()
    with tempfile.TemporaryDirectory(dir=options.dir) as name:
        base = Path(name)
        tablet_id = make_tablet(base / "ours", options.mib * MIB)
        shutil.copytree(base / "ours", base / "theirs" / "fs")
        size_mib = sum(path.stat().st_blocks * 512 for path in (base / "ours").rglob("*") if path.is_file()) / MIB
        server = oracle.Server(kudu, "kudu-tserver", base / "theirs",
                               ["--tserver_master_addrs=127.0.0.1:1", *NO_MAINTENANCE])
        source = subprocess.Popen([*command_of("cluster.tablet_copy"), "--serve", str(base / "ours"), tablet_id],
                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        try:
            server.start()
            oracle.ReplicaServer(kudu, server).bootstrap(tablet_id)
            assert source.stdout is not None
            addresses = {"our source": source.stdout.readline().strip(), "real server": str(server.address)}
            measure(kudu, tablet_id, addresses, base, size_mib, options.rounds)
        finally:
            source.communicate()
            server.stop()


def measure(kudu: oracle.KuduBinaries, tablet_id: str, addresses: dict[str, str], base: Path, size_mib: float,
            rounds: int) -> None:
    took: dict[tuple[str, str], list[Took]] = {}
    for number in range(rounds):
        for source, address in addresses.items():
            for client in ("kudu-storage", "kudu"):
                took.setdefault((client, source), []).append(
                    copy(client, kudu, tablet_id, address, base / f"target{number}"))
    print(f"{size_mib:.0f} MiB, {rounds} rounds, {load()}; median (least to most)")
    for (client, source), times in took.items():
        print(f"{client:12} from {source:12} {spread([size_mib / t.real_s for t in times])} MiB/s, "
              f"{spread([t.cpu_s for t in times])} s of CPU time")


if __name__ == "__main__":
    main()
