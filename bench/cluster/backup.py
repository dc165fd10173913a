"""A backup beside a scan of the same table, and a restore beside a write of the same rows, in alternating rounds.

    python bench cluster.backup --rows 20000000 --rounds 3

The scan reads a snapshot into Arrow and discards it. The write upserts batches that are already in memory into a new
table. The peak memory is that of the commands, each run once for the table and once for a tenth of it.
"""
import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import pyarrow
from pyarrow import compute

import kudu_storage.client as kudu
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table, restore_table

COLUMNS = {"id": "int64 key", "time": "unixtime_micros", "host": "string", "value": "double", "status": "int32"}
BUCKETS = 4


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=20_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--engine", choices=("ours", "real"), default="ours")
    arguments = parser.parse_args()
    rows = make_rows(arguments.rows)
    with tempfile.TemporaryDirectory() as name, LocalCluster(1, engine=arguments.engine) as cluster, \
            cluster.connect() as client:
        root = Path(name, "backups")
        table = write(client, "all", rows)
        write(client, "tenth", rows[:len(rows) // 10])
        for source in ("tenth", "all"):
            backup = peak_mib("backup", cluster.master_addresses, source, str(root))
            restore = peak_mib("restore", str(root), cluster.master_addresses, "--new_table_name=restored")
            assert client.table("restored").count() == client.table(source).count()
            size_mib = sum(path.stat().st_size for path in root.rglob("part-*")) >> 20
            print(f"{client.table(source).count():,} rows, {size_mib} MiB of Parquet: peak memory {backup} MiB in the "
                  f"backup, {restore} MiB in the restore", flush=True)
            client.delete_table("restored")
            shutil.rmtree(root)

        rounds: dict[str, list[Figures]] = {"backup, restore": [], "scan, write": []}
        for _ in range(arguments.rounds):
            plain = timed("reading", len(rows), lambda: scan(table))
            ours = timed("reading", len(rows), lambda: backup_table(table, root))
            plain |= timed("writing", len(rows), lambda: write(client, "written", rows))
            client.delete_table("written")
            ours |= timed("writing", len(rows), lambda: restore_table(client, root, new_table_name="restored"))
            client.delete_table("restored")
            shutil.rmtree(root)
            rounds["backup, restore"].append(ours)
            rounds["scan, write"].append(plain)
        print_rounds(f"{len(rows):,} rows", rounds)


def make_rows(count: int) -> pyarrow.Table:
    ids = compute.cumulative_sum(pyarrow.repeat(1, count))
    values = compute.random(count, initializer=1)
    numbers = compute.multiply(values, 1000).cast("int32", safe=False)
    hosts = pyarrow.array([f"host-{number}.example.org" for number in range(1000)]).take(numbers)
    times = compute.add(compute.multiply(ids, 1000), 1_800_000_000_000_000).cast(pyarrow.timestamp("us", "UTC"))
    return pyarrow.table([ids, times, hosts, values, compute.bit_wise_and(numbers, 7).cast("int32")], list(COLUMNS))


def write(client: kudu.Client, name: str, rows: pyarrow.Table) -> kudu.Table:
    table = create_table(client, name, COLUMNS, buckets=BUCKETS)
    table.upsert_arrow(rows, timeout=120)
    return table


def scan(table: kudu.Table) -> int:
    scanner = table.scanner().set_read_mode("snapshot").set_cache_blocks(False)
    return sum(map(len, pyarrow.RecordBatchReader.from_stream(scanner)))


def timed(what: str, count: int, work: Callable[[], object]) -> Figures:
    began, cpu_began = time.perf_counter(), time.process_time()
    work()
    return {f"{what}: rows/s": count / (time.perf_counter() - began),
            f"{what}: client's CPU s": time.process_time() - cpu_began}


def peak_mib(*arguments: str) -> int:
    """Run a table command. It reports its own peak, since a child's resource usage would begin with this process's."""
    program = ("import atexit, re, sys; from kudu_storage.cli.main import main\n"
               "atexit.register(lambda: print(re.search(r'VmHWM:\\s*(\\d+)', open('/proc/self/status').read())[1]))\n"
               "main(sys.argv[1:])")
    done = subprocess.run([sys.executable, "-c", program, "table", *arguments, "--quiet"], stdout=subprocess.PIPE,
                          check=True)
    return int(done.stdout.split()[-1]) >> 10


if __name__ == "__main__":
    main()
