"""`kudu-storage perf ...` beside the real tool: the same rows, and the same words around other times."""
import json
import re
from collections.abc import Iterator

import pytest
from support.commands import both, run_ours
from support.real_kudu.oracle import KuduBinaries, MiniCluster

COLUMNS = [{"column_name": kind.lower(), "column_type": kind, "is_nullable": kind != "INT64"}
           for kind in ("INT64", "BOOL", "INT8", "INT32", "FLOAT", "DOUBLE", "STRING", "BINARY", "DATE",
                        "UNIXTIME_MICROS")]


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    """`theirs` and `ours` take each tool's rows."""
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as running:
        for name in ("theirs", "ours"):
            made = run_ours("table", "create", running.master_address, json.dumps({
                "table_name": name, "schema": {"columns": COLUMNS, "key_column_names": ["int64"]}, "num_replicas": 1,
                "partition": {"hash_partitions": [{"columns": ["int64"], "num_buckets": 3}]}}))
            assert made.returncode == 0, made.stderr
        yield running


def steady(text: str) -> str:
    """Without times and names."""
    return re.sub(r"[\d.e+-]+ ms|_auto_[0-9a-f]+", "...", text)


def rows(cluster: MiniCluster, table: str) -> list[str]:
    return sorted(run_ours("table", "scan", cluster.master_address, table).lines[:-1])


def test_a_load_makes_a_table_and_drops_it(cluster: MiniCluster) -> None:
    theirs, ours = both(cluster, "perf", "loadgen", "MASTERS", "-run_scan", "-run_cleanup",
                        "-table_num_range_partitions=3", "-num_rows_per_thread=5000", "-num_threads=3",
                        "-buffer_size_bytes=100000", "-nouse_client_per_thread")
    assert steady(ours.stdout) == steady(theirs.stdout) and ours.returncode == theirs.returncode == 0
    assert "actual rows  : 15000" in ours.stdout
    assert sorted(cluster.table_names()) == ["ours", "theirs"]


@pytest.mark.parametrize("flags", [
    ("-num_threads=3", "-num_rows_per_thread=700"), ("-seq_start=100000", "-string_len=5"),
    ("-seq_start=200000", "-string_fixed=größe", "-use_upsert"),
], ids=" ".join)
def test_both_write_the_same_rows(cluster: MiniCluster, flags: tuple[str, ...]) -> None:
    given = ("perf", "loadgen", cluster.master_address)
    theirs = cluster.binaries.run(*given, "-table_name=theirs", *flags, check=True)
    ours = run_ours(*given, "-table_name=ours", *flags)
    assert steady(ours.stdout) == steady(theirs.stdout).replace("theirs", "ours")
    assert rows(cluster, "ours") == rows(cluster, "theirs") != []


def test_random_keys_hardly_meet(cluster: MiniCluster) -> None:
    before = len(rows(cluster, "ours"))
    done = run_ours("perf", "loadgen", cluster.master_address, "-table_name=ours", "-use_random", "-num_threads=1",
                    "-seq_start=7")
    assert done.returncode == 0 and len(rows(cluster, "ours")) == before + 1000
    again = run_ours("perf", "loadgen", cluster.master_address, "-table_name=ours", "-use_random", "-num_threads=1",
                     "-seq_start=7", "-show_first_n_errors=2")
    assert again.returncode == 1 and "Encountered 1000 write operation errors" in again.stderr
    assert again.stderr.count("key already present") == 2 and "Error from generator    0:" in again.stderr


def test_a_table_is_read_without_its_rows_being_printed(cluster: MiniCluster) -> None:
    theirs, ours = both(cluster, "perf", "table_scan", "MASTERS", "theirs")
    assert ours.stdout.partition(" cost ")[0] == theirs.stdout.partition(" cost ")[0]
    assert len(ours.lines) == 1 and ours.returncode == 0


@pytest.mark.parametrize("arguments", [
    ("loadgen", "MASTERS", "-table_name=nope"), ("loadgen", "MASTERS", "-table_name=ours", "-run_scan", "-use_upsert"),
    ("table_scan", "MASTERS", "nope"), ("loadgen", "MASTERS", "-table_num_hash_partitions=0"),
], ids=" ".join)
def test_failures_exit_with_1(cluster: MiniCluster, arguments: tuple[str, ...]) -> None:
    theirs, ours = both(cluster, "perf", *arguments)
    assert ours.returncode == theirs.returncode == 1 and ours.stderr


def test_a_load_fails_if_a_writer_thread_runs_out_of_memory(cluster, monkeypatch):
    def fail(*_, **__):
        raise MemoryError

    monkeypatch.setattr("kudu_storage.client.admin.load.write_frame", fail)
    done = run_ours("perf", "loadgen", cluster.master_address, "-table_name=ours", "-num_threads=1")
    assert done.returncode == 1 and "writer thread 0 failed: MemoryError" in done.stderr
