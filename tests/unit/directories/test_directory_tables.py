"""Tables in servers' directories: which are found, which replicas are read, and what is refused."""
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from support import duckdb_releases
from support.files.stopped import golden_servers
from support.wal import wal_format

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage import Tablet
from kudu_storage._native.rows import checksum
from kudu_storage.common.opid import OpId
from kudu_storage.directories import Directories
from kudu_storage.embedded.directories.replicas import LogEnd, committed_index
from kudu_storage.errors import InvalidArgument, NotFound, TabletClosed
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.files.layout import superblocks_in
from kudu_storage.fs.superblock import read_superblock, write_superblock
from kudu_storage.table.predicates import Column
from kudu_storage.table.sql.source import ReadPoint
from kudu_storage.wal.reader import list_segments

duckdb = duckdb_releases.duckdb


def schema():
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column("name", kudu.string)
    builder.add_column("note", kudu.string)
    return builder.build()


def write(owner, table, keys, **values):
    session = owner.new_session()
    for key in keys:
        session.apply(table.new_upsert({"id": key, **values}))
    session.flush()


def rows_of(directories, name, where=lambda key: (), *, limit=None, at=None):
    source = directories.open(name)
    predicates = list(where(Column(source.schema.columns[0])))
    return sorted(row for block in source.scan(source.schema.names, predicates, limit, ReadPoint(at))
                  for row in block.to_tuples())


def count(source, at):
    return sum(map(len, source.scan((), (), None, at)))


def by_range(*bounds, buckets=0):
    partitioning = kudu.Partitioning().set_range_partition_columns("id")
    for lower, upper in bounds:
        partitioning.add_range_partition({"id": lower}, {"id": upper})
    return partitioning.add_hash_partitions("id", buckets) if buckets else partitioning


@pytest.fixture(scope="module")
def killed(tmp_path_factory):
    """The directory of a killed cluster. Its third tablet server was stopped earlier, and missed all later changes."""
    directory = tmp_path_factory.mktemp("killed")
    with LocalCluster(3, folder=directory, flags={"log_segment_size_mb": 1}) as cluster, cluster.connect() as client:
        for name, partitioning, replicas in (
                ("events", by_range((0, 10), (10, 20)), 3), ("dropped", by_range((0, 20)), 3),
                ("soft", by_range((0, 20)), 3), ("plain", by_range((0, 30)), 3),
                ("spread", kudu.Partitioning().add_hash_partitions("id", 3), 1)):
            client.create_table(name, schema(), partitioning, n_replicas=replicas)
            write(client, client.table(name), range(20), name="old", note="note")
        cluster.stop(cluster.tservers[2])
        alterer = client.new_table_alterer(client.table("events")).rename("renamed").drop_column("note")
        alterer.alter_column("name", rename_to="label")
        alterer.add_column("score", kudu.int32, default=7)
        alterer.drop_range_partition({"id": 10}, {"id": 20})
        write(client, alterer.alter(), range(5), label="new", score=1)
        write(client, client.table("plain"), [20])
        client.delete_table("dropped")
        client.soft_delete_table("soft", 3600)
        cluster.kill(*cluster.masters, *cluster.tservers[:2])
    return directory


RENAMED = [(key, "new", 1) if key < 5 else (key, "old", 7) for key in range(10)]


@pytest.mark.real_time
def test_a_masters_catalog_decides_names_columns_and_tablets(killed):
    with Directories(killed) as found:
        assert found.names() == ["plain", "renamed", "spread"]
        assert found.open("renamed").schema.names == ["id", "label", "score"]
        assert rows_of(found, "renamed") == RENAMED
        assert rows_of(found, "spread") == [(key, "old", "note") for key in range(20)]
        assert len(rows_of(found, "spread", limit=11)) == 11
    with pytest.raises(TabletClosed):
        found.names()


@pytest.mark.real_time
def test_an_outdated_replica_is_read_with_the_current_columns_only_if_that_is_allowed(killed, caplog):
    paths = killed / "master-1", killed / "tserver-3"
    with Directories(*paths) as found, pytest.raises(NotFound, match=r"no majority.*--allow_missing"):
        rows_of(found, "renamed")
    with Directories(*paths, allow_missing=True) as found:
        assert {row[1:] for row in rows_of(found, "renamed")} == {("old", 7)}
    assert "may lack its latest writes" in caplog.text


@pytest.mark.real_time
def test_without_a_master_the_newest_replica_names_the_table_and_gaps_are_refused(killed):
    with Directories(*(killed / f"tserver-{number}" for number in (3, 1, 2))) as found:
        assert found.names() == ["dropped", "plain", "renamed", "soft", "spread"]
        assert len(rows_of(found, "spread")) == 20
        assert rows_of(found, "renamed", lambda key: key.between(0, 9)) == RENAMED
        with pytest.raises(NotFound, match=r"may be incomplete.* VALUES < 0; .* 20 <= VALUES.*directories of a master"):
            rows_of(found, "renamed")


@pytest.mark.real_time
@pytest.mark.parametrize("masters", [["master-1"], []])
def test_a_missing_tablet_fails_only_the_scans_that_need_it(killed, masters, caplog):
    paths = [killed / name for name in (*masters, "tserver-1", "tserver-2")]
    with Directories(*paths, allow_missing=True) as found:
        there = rows_of(found, "spread")
    assert 0 < len(there) < 20 and "is incomplete" in caplog.text
    with Directories(*paths) as found:
        with pytest.raises(NotFound, match=r"is incomplete.*HASH \(id\) PARTITION \d"):
            rows_of(found, "spread")
        assert rows_of(found, "spread", lambda key: key == there[0][0]) == there[:1]
        assert sum(tablet.opened is not None for tablet in found.open("spread").look_up().tablets) == 1


@pytest.mark.real_time
def test_a_forked_child_reads_the_tables_again(killed):
    with Directories(killed) as found:
        assert rows_of(found, "renamed") == RENAMED
        if not (child := os.fork()):
            try:
                os._exit(0 if rows_of(found, "renamed") == RENAMED else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0


def replicas_of(root, name):
    return [path for path in superblocks_in(root) if read_superblock(path).table_name == name]


@pytest.fixture
def copy(killed, tmp_path):
    return shutil.copytree(killed, tmp_path / "copy")


@pytest.mark.real_time
def test_a_replica_that_cannot_be_read_gives_way_to_the_next(copy, caplog):
    [superblock] = replicas_of(copy / "tserver-1", "plain")
    shutil.rmtree(copy / "tserver-1/wals" / superblock.name)
    with Directories(copy, allow_missing=True) as found:
        assert [row[0] for row in rows_of(found, "plain")][:20] == list(range(20))
    assert "instead of a replica that cannot be" in caplog.text
    [superblock] = replicas_of(copy / "tserver-2", "plain")
    shutil.rmtree(copy / "tserver-2/wals" / superblock.name)
    with Directories(copy) as found, pytest.raises(NotFound, match="no majority of readable replicas"):
        rows_of(found, "plain")


@pytest.mark.real_time
def test_a_tablet_is_not_replayed_again_when_another_one_changes(copy):
    [path] = replicas_of(copy / "tserver-1", "spread")
    for file in copy.rglob("*"):
        os.utime(file, (0, 0))      # a file that was written a moment ago always counts as changed
    with Directories(copy) as found:
        [tablet] = found.open("plain").look_up().tablets
        before, _ = tablet.rows(ReadPoint())
        write_superblock(path, read_superblock(path).message)
        [tablet] = found.open("plain").look_up().tablets
        assert tablet.rows(ReadPoint())[0] is before
    assert before.closed


@pytest.mark.real_time
def test_a_tombstone_is_no_replica(copy):
    [path] = replicas_of(copy / "tserver-1", "spread")
    message = read_superblock(path).message
    message.tablet_data_state = "TABLET_DATA_TOMBSTONED"
    write_superblock(path, message)
    shutil.rmtree(copy / "master-1")
    with Directories(copy) as found, pytest.raises(NotFound, match=f"no usable replica of tablet {path.name}"):
        rows_of(found, "spread")


@pytest.mark.real_time
def test_tablets_that_overlap_or_that_the_catalog_lacks_are_refused(copy):
    [path] = replicas_of(copy / "tserver-1", "spread")
    message = read_superblock(path).message
    message.tablet_id = b"f" * 32
    write_superblock(path.with_name("f" * 32), message)
    with Directories(copy) as found, pytest.raises(InvalidArgument, match="from different times"):
        rows_of(found, "spread")
    with Directories(*copy.glob("tserver-?")) as found, pytest.raises(InvalidArgument, match="overlaps"):
        rows_of(found, "spread")


def drop_last_commit(log):
    """Rewrite a log without the COMMIT of its last write."""
    [path] = (Path(file.path) for file in list_segments(log))
    data = path.read_bytes()
    entries, _ = wal_format.read_entries(data)
    last = max(entry.replicate.id.index for entry in entries if entry.replicate.HasField("write_request"))
    segment = wal_format.parse_segment(data)
    kept = [[entry] for entry in entries if entry.commit.commited_op_id.index < last]
    path.write_bytes(wal_format.build_segment(segment.header, kept, segment.codec))


@pytest.mark.real_time
def test_acknowledged_writes_count_although_no_log_has_their_commit(copy):
    for root in (copy / "tserver-1", copy / "tserver-2"):
        [superblock] = replicas_of(root, "plain")
        drop_last_commit(root / "wals" / superblock.name)
    with Directories(copy) as found:
        assert len(rows_of(found, "plain")) == 21
    with Directories(copy / "master-1", copy / "tserver-1", allow_missing=True) as found:       # one log proves nothing
        assert len(rows_of(found, "plain")) == 20
    with Directories(copy / "master-1", copy / "tserver-1", copy / "tserver-3") as found, \
            pytest.raises(NotFound, match="omits pending operations"):      # nor does a majority that lacks the other
        rows_of(found, "plain")


def test_an_operation_is_committed_once_a_majority_has_it_from_its_own_leader():
    leader = LogEnd("a", OpId(2, 9), 5, 2, frozenset("abc"))
    follower = replace(leader, uuid="b", last=OpId(2, 7))
    assert [committed_index(end, [leader, follower]) for end in (leader, follower)] == [5, 7]
    # A later leader may have copied the operation, and yet another may replace it (figure 8 of the Raft paper).
    assert committed_index(follower, [replace(leader, current_term=4), follower]) == 5
    assert committed_index(follower, [replace(leader, uuid="learner"), follower]) == 5


@pytest.mark.parametrize("server", golden_servers(), ids=lambda server: server.name)
def test_real_servers_directories_have_the_rows_that_the_servers_reported(server, tmp_path):
    with Directories(server.unpack(tmp_path), allow_missing=True) as found:
        assert {name: len(rows_of(found, name)) for name in found.names()} == server.facts["tables"]
        sources = [found.open(name) for name in found.names()]
        total = sum(checksum(block) for source in sources
                    for block in source.scan(source.schema.names, (), None, ReadPoint()))
    assert total == sum(server.checksums.values())


def test_each_query_sees_what_a_running_writer_has_added(tmp_path):
    with Tablet.open(tmp_path / "wal", create=schema(), table_name="t", fs_data_dirs=[tmp_path / "a", tmp_path / "b"],
                     fs_metadata_dir=tmp_path / "meta") as tablet, Directories(tmp_path) as found:
        write(tablet, tablet, [1])
        before = tablet.now()
        source, query = found.open("t"), ReadPoint()
        assert count(source, query) == 1
        write(tablet, tablet, [2])
        assert len(rows_of(found, "t")) == found.open("t").estimate_rows() == 2
        tablet.flush()
        write(tablet, tablet, [3])
        assert (count(source, query), count(source, ReadPoint())) == (1, 3)
        assert len(rows_of(found, "t", at=before)) == 1


@pytest.mark.frames
def test_query_engines_read_a_table_with_push_down(tmp_path, duckdb):
    polars = pytest.importorskip("polars")
    with Tablet.open(tmp_path, create=schema(), table_name="t") as tablet:
        write(tablet, tablet, range(5), name="a")
    with Directories(tmp_path) as found:
        table = found.table("t")
        assert found.sql("select id from t where id > ?", params=[3]).fetchall() == [(4,)]
        assert duckdb.from_arrow(table).filter("id > 3").fetchall() == [(4, "a", None)]
        assert table.scan_polars().filter(polars.col("id") > 3).collect().rows() == [(4, "a", None)]
        assert table.to_dataset().count_rows() == len(polars.DataFrame(table)) == 5


def test_tables_of_the_same_name_are_distinguished_by_id(tmp_path, caplog):
    for key in (1, 2):
        with Tablet.open(tmp_path / str(key), create=schema(), table_name="t") as tablet:
            write(tablet, tablet, [key])
    with Directories(tmp_path) as found:
        assert sorted(rows_of(found, name)[0][0] for name in found.names() if name.startswith("t@")) == [1, 2]
    assert "several tables are named 't'" in caplog.text


@pytest.mark.real_time
def test_invalid_directories_are_refused(killed, copy, tmp_path):
    (tmp_path / "empty").mkdir()
    for path in (tmp_path / "empty", tmp_path / "absent"):
        with pytest.raises(NotFound, match=path.name):
            Directories(killed, path)
    with pytest.raises(InvalidArgument, match="copies of the same server"):
        Directories(killed, copy)


def test_pending_operations_are_read_from_a_sole_voter_and_otherwise_reported(tmp_path, caplog):
    with Tablet.create(tmp_path, schema(), table_name="t") as tablet:
        write(tablet, tablet, [1])
        tablet._backend.sink.commit = lambda message: None      # as when it is killed after the acknowledgement
        write(tablet, tablet, [2])
    with Directories(tmp_path) as found:
        assert len(rows_of(found, "t")) == 2 and "pending" not in caplog.text
    [path] = (tmp_path / "consensus-meta").iterdir()
    message = read_consensus_metadata(path).message
    message.committed_config.peers.add(permanent_uuid=b"0" * 32, member_type="VOTER")
    write_consensus_metadata(path, message)
    with Directories(tmp_path, allow_missing=True) as found:
        assert len(rows_of(found, "t")) == 1
    assert "omits pending operations" in caplog.text
