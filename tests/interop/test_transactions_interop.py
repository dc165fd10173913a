"""The files of a Kudu server that ran multi-row transactions give the rows that the server gave."""
import contextlib
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.real_kudu import oracle

import kudu_storage.client as kudu_client
from kudu_storage import Tablet
from kudu_storage.directories import Directories
from kudu_storage.errors import Unsupported
from kudu_storage.fs.files.layout import find_tablets
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.new_tablet import rebuild_as_new_tablet
from kudu_storage.replay import replay
from kudu_storage.table.sql.source import ReadPoint

MASTER_FLAGS = ["--txn_manager_enabled", "--txn_manager_status_table_num_replicas=1"]
# Without maintenance only a schema change flushes, and the log keeps all operations.
TSERVER_FLAGS = ["--enable_txn_system_client_init", "--enable_maintenance_manager=false"]
TABLES = ("unflushed", "flushed", "altered")
Rows = list[tuple[Any, ...]]


@contextlib.contextmanager
def transactions(cluster: oracle.MiniCluster) -> Iterator[Callable[..., None]]:
    """Yield a function that runs commands of Transactions.java."""
    command = cluster.binaries.java_command(Path(__file__).with_name("Transactions.java"))
    errors = cluster.folder / "java.log"
    with errors.open("w") as log, subprocess.Popen([*command, cluster.master_address], stdin=subprocess.PIPE,
                                                   stdout=subprocess.PIPE, stderr=log, text=True) as java:
        def run(*lines: str) -> None:
            for line in lines:
                print(line, file=java.stdin, flush=True)
                assert java.stdout.readline().strip() == line, errors.read_text()[-4000:]

        try:
            yield run
        finally:
            java.kill()


def create(client: kudu_client.Client, name: str) -> None:
    builder = kudu_client.schema_builder()
    builder.add_column("id").type(kudu_client.int64).nullable(False).primary_key()
    builder.add_column("text", kudu_client.string)
    client.create_table(name, builder.build(), kudu_client.Partitioning().set_range_partition_columns("id"),
                        n_replicas=1)


def write(client: kudu_client.Client, name: str, kind: str, *keys: int) -> None:
    table, session = client.table(name), client.new_session("sync")
    for key in keys:
        session.apply(getattr(table, f"new_{kind}")({"id": key} if kind == "delete" else {"id": key, "text": kind}))


def add_column(client: kudu_client.Client, name: str) -> None:
    alterer = client.new_table_alterer(client.table(name))
    alterer.add_column("score", kudu_client.int32, default=7)
    alterer.alter()


def served(cluster: oracle.MiniCluster) -> dict[str, Rows]:
    with kudu_client.connect(cluster.master_address) as client:
        return {name: sorted(client.table(name).scanner().read_all_tuples()) for name in TABLES}


def assert_files_have(root: Path, tablets: dict[str, str], expected: dict[str, Rows]) -> None:
    with Directories(root) as found:
        for name, rows in expected.items():
            result = replay(root, tablets[name], data_dirs=[root])
            assert (result.report.problems, result.report.unfinished_transactions) == ([], {})
            assert list(result.tablet.rows()) == rows
            source = found.open(name)
            blocks = source.scan(source.schema.names, (), None, ReadPoint())
            assert sorted(row for block in blocks for row in block.to_tuples()) == rows


def test_committed_rows_are_read_and_served_and_aborted_ones_are_not(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    with oracle.MiniCluster(kudu, tmp_path, master_flags=MASTER_FLAGS, tserver_flags=TSERVER_FLAGS) as cluster:
        [real] = cluster.tservers
        with kudu_client.connect(cluster.master_address) as client, transactions(cluster) as run:
            for name in TABLES:
                create(client, name)
                write(client, name, "insert", 0, 1)
                write(client, name, "delete", 1)
            run("begin", *(f"insert {name} 20 30" for name in TABLES), "abort")
            for name in TABLES:
                write(client, name, "insert", 25)       # it waits for the abort to release the tablet's lock
            run("begin", *(f"insert {name} 0 10" for name in TABLES))
            add_column(client, "altered")
            run("commit")
            add_column(client, "flushed")
            run("begin", "insert flushed 40 45", "commit")
            for name in TABLES:
                write(client, name, "update", 2)
                write(client, name, "delete", 3, 4)
                write(client, name, "insert", 4)
            write(client, "flushed", "update", 40)
        expected = served(cluster)
        assert [len(rows) for rows in expected.values()] == [10, 15, 10]
        tablets = {name: cluster.tablet_ids(name)[0] for name in TABLES}

        # Rows appear at the commit timestamp, which is earlier than the operation that finalizes the commit.
        results = {name: replay(real.root, tablets[name], data_dirs=[real.root]) for name in TABLES}
        at = commit_timestamp(real.root, tablets["flushed"])
        for snapshot in (at, at + 1):
            sums = cluster.checksums(at=snapshot)
            assert {name: result.tablet.checksum(at=snapshot) for name, result in results.items()} == \
                {name: sums[tablets[name]] for name in TABLES}, snapshot - at
        assert [results["unflushed"].tablet.count(at=snapshot) for snapshot in (at, at + 1)] == [2, 11]

        real.kill()
        assert_files_have(real.root, tablets, expected)
        ours = oracle.OurTabletServer(kudu, real.folder)
        ours.address = real.address
        cluster.tservers[:] = [ours]
        cluster.start()
        assert served(cluster) == expected
        with kudu_client.connect(cluster.master_address) as client:
            for name in TABLES:
                write(client, name, "update", 5)
                write(client, name, "delete", 6)
        expected = served(cluster)
        ours.kill()
        assert_files_have(real.root, tablets, expected)

        with Tablet.open(real.root, tablet_id=tablets["altered"]) as tablet:
            tablet.flush()
        cluster.tservers[:] = [real]
        cluster.start()                                 # Kudu's bootstrap rewrites the logs
        assert served(cluster) == expected
        real.kill()
        assert_files_have(real.root, tablets, expected)

    for name, rows in expected.items():
        segments = shutil.copytree(real.root / "wals" / tablets[name], tmp_path / f"segments-{name}")
        rebuild_as_new_tablet(find_tablets(segments)[0], tmp_path / f"new-{name}")
        with Tablet.open(tmp_path / f"new-{name}") as tablet:
            assert sorted(tablet.scanner().read_all_tuples()) == rows


def commit_timestamp(root: Path, tablet_id: str) -> int:
    states = read_superblock(root / "tablet-meta" / tablet_id).message.txn_metadata.values()
    return min(state.commit_timestamp for state in states if state.commit_timestamp)


def test_an_open_transaction_is_omitted_and_keeps_the_tablet_from_opening(kudu: oracle.KuduBinaries,
                                                                          tmp_path: Path) -> None:
    with oracle.MiniCluster(kudu, tmp_path, master_flags=MASTER_FLAGS, tserver_flags=TSERVER_FLAGS) as cluster, \
            kudu_client.connect(cluster.master_address) as client, transactions(cluster) as run:
        create(client, "open")
        run("begin", "insert open 0 3", "commit", "begin", "insert open 3 6")
        [tablet_id], root = cluster.tablet_ids("open"), cluster.tservers[0].root
        cluster.kill()
    report = replay(root, tablet_id, data_dirs=[root]).report
    assert (report.rows, report.problems, list(report.unfinished_transactions.values())) == (3, [], ["OPEN"])
    with pytest.raises(Unsupported, match=r"transaction \d+ is unfinished"):
        Tablet.open(root, tablet_id=tablet_id)
