"""`master unsafe_rebuild`: what it concludes from replicas that disagree, and what a power cut leaves."""
import pytest
from support.effort import some
from support.files.crash_disk import CrashedDirectory, each_state, fates

from kudu_servers.master.offline_catalog import check_no_catalog, create_catalog, update_catalog
from kudu_servers.master.rules.partitions import rules_message
from kudu_servers.master.rules.rebuilding import Reported, rebuild
from kudu_servers.master.state.sys_catalog import Entry, parse_entries
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import pb
from kudu_storage.errors import ReplicaPresent
from kudu_storage.fs.roots import server_roots
from kudu_storage.schema.partition import HashDimension, PartitionSchema, RangeHashSchema
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.bootstrap.log_replay import replay_files


def replica(tablet, server="a", *, name="t", table_id="T", version=0, start=b"", end=b"", columns=("id",), voters=3,
            data_state="TABLET_DATA_READY", buckets=()):
    return Reported(server, pb.ListTabletsResponsePB.StatusAndSchemaPB(
        tablet_status={"tablet_id": tablet, "table_name": name, "table_id": table_id, "last_status": "",
                       "tablet_data_state": data_state,
                       "partition": {"partition_key_start": start, "partition_key_end": end, "hash_buckets": buckets}},
        schema={"columns": [{"id": n, "name": column, "type": "INT64"} for n, column in enumerate(columns)]},
        partition_schema={"range_schema": {}}, schema_version=version), voters)


def rebuilt_from(*replicas, new_id=b"new", **options):
    return rebuild(replicas, lambda: new_id, **options)


def test_the_newest_replica_gives_a_table_its_name_and_columns():
    rebuilt = rebuilt_from(replica("1", name="renamed", version=2, columns=("id", "v"), end=b"m"),
                           replica("2", start=b"m"))
    table = rebuilt.tables[b"T"]
    assert (table.name, table.version, len(table.schema.columns)) == (b"renamed", 2, 2)
    assert rebuilt.tablets.keys() == {b"1", b"2"} and table.next_column_id > 100


def test_a_second_rebuild_skips_the_ids_of_columns_that_were_added_and_dropped_since_the_first():
    first, second = (rebuilt_from(replica("1", version=version)).tables[b"T"] for version in (0, 2))
    assert second.next_column_id > first.next_column_id + 300


def test_stale_replicas_are_left_out_and_reported():
    rebuilt = rebuilt_from(replica("old", table_id="dropped", version=9), replica("new", "b"), replica("new", "c"),
                           replica("tombstone", name="gone", table_id="G", data_state="TABLET_DATA_TOMBSTONED"))
    assert (list(rebuilt.tables), list(rebuilt.tablets)) == ([b"T"], [b"new"])
    assert [key for key, problem in rebuilt.problems.items() if problem] == [("t", "old", "a")]


def test_a_dropped_table_gives_a_live_one_of_its_name_neither_schema_nor_tablets():
    stale = replica("old", table_id="dropped", version=9, start=b"m", columns=("other", "v"))
    rebuilt = rebuilt_from(stale, replica("new", "b", end=b"m"), replica("new", "c", end=b"m"))
    assert (list(rebuilt.tables), list(rebuilt.tablets)) == ([b"T"], [b"new"])
    assert [column.name for column in rebuilt.tables[b"T"].schema.columns] == ["id"]
    assert "belongs to table dropped" in rebuilt.problems["t", "old", "a"]


def test_the_tablets_of_two_complete_tables_with_one_name_are_not_mixed():
    rebuilt = rebuilt_from(replica("1", end=b"m"), replica("4", start=b"m"),
                           replica("2", table_id="S", end=b"m"), replica("3", table_id="S", start=b"m"))
    assert (list(rebuilt.tables), rebuilt.tablets.keys()) == ([b"T"], {b"1", b"4"})


def test_a_table_that_got_a_new_id_in_an_earlier_rebuild_keeps_all_tablets():
    rebuilt = rebuilt_from(replica("1", end=b"m"), replica("2", table_id="later", start=b"m"), merged={"t"})
    assert len(rebuilt.tablets) == 2 and not rebuilt.guesses


def test_each_range_keeps_its_own_hash_schema():
    """The range from 10 was added later. The oldest tablet knows it only as it was before it was dropped."""
    schema = pb.SchemaPB(columns=[{"id": 0, "name": "id", "type": "INT64", "is_key": True}])
    ten, twenty = ((2**63 + bound).to_bytes(8) for bound in (10, 20))

    def hashed(bucket_count):
        return PartitionSchema(Schema.from_pb(schema), (), (0,),
                               (RangeHashSchema(ten, twenty, (HashDimension((0,), bucket_count),)),))

    added = replica("added", start=bytes(4) + ten, end=bytes(4) + twenty, buckets=[0])
    oldest = replica("oldest", end=ten)
    for one, bucket_count in ((added, 2), (oldest, 5)):
        one.entry.schema.CopyFrom(schema)
        one.entry.partition_schema.CopyFrom(rules_message(hashed(bucket_count)))
    for replicas in ((added, oldest), (oldest, added)):
        assert rebuilt_from(*replicas).tables[b"T"].partition_schema == rules_message(hashed(2))


def test_ranges_with_different_hash_schemas_do_not_overlap():
    """The last of the high range's two buckets has no end, and the low range has a third bucket."""
    zero, one, two = (bytes([0, 0, 0, bucket]) for bucket in range(3))
    tablets = [replica("low 1", start=one, end=one + b"m", buckets=[1]),
               replica("low 2", start=two, end=two + b"m", buckets=[2]),
               replica("high 1", start=one + b"m", buckets=[1])]
    stale = replica("dropped", start=zero + b"a", end=zero + b"z", buckets=[0])
    assert rebuilt_from(*tablets, stale).tablets.keys() == {b"low 1", b"low 2", b"high 1"}


def test_the_replication_factor_follows_the_voters_unless_it_is_given():
    def factor(voters, **options):
        return rebuilt_from(replica("1", voters=voters), **options).tables[b"T"].num_replicas

    assert [factor(voters) for voters in range(7)] == [3, 1, 3, 3, 3, 5, 5] and factor(5, num_replicas=1) == 1


def stored(root, kind):
    return parse_entries(kind, replay_files(server_roots(root).tablet("0" * 32), include_pending=True).tablet.scan())


def test_a_table_is_replaced_in_a_catalog_and_keeps_its_owner(tmp_path):
    first = rebuilt_from(replica("1", table_id=""), replica("2", name="other", table_id="O"), new_id=b"first")
    first.tables[b"first"].owner = "ann"
    create_catalog(server_roots(tmp_path), first)
    for new_id in (b"second", b"third"):
        update_catalog(server_roots(tmp_path), rebuilt_from(replica("3", table_id=""), new_id=new_id))
    assert {key: table.owner for key, table in stored(tmp_path, Entry.TABLE).items()} == {b"third": "ann", b"O": ""}
    assert {key: one.table_id for key, one in stored(tmp_path, Entry.TABLET).items()} == {b"2": b"O", b"3": b"third"}


@pytest.mark.slow
def test_a_power_cut_leaves_the_whole_catalog_or_directories_for_another_run(tmp_path):
    rebuilt, disk, reruns = rebuilt_from(replica("1")), RecordingDisk(), set()
    (root := tmp_path / "master").mkdir()
    create_catalog(server_roots(root), rebuilt, disk=disk)
    calls = disk.calls()

    def check(path, digest, fate):
        try:
            check_no_catalog(server_roots(path))
        except ReplicaPresent:
            reruns.add(False)
        else:
            reruns.add(True)
            create_catalog(server_roots(path), rebuilt)
        assert stored(path, Entry.TABLET) == rebuilt.tablets

    for made in (*some(range(len(calls)), 6), len(calls)):
        each_state(CrashedDirectory(root, calls[:made]), fates(made, 1), check)
    assert reruns == {False, True}


def test_a_namesake_of_the_same_shape_fills_no_gap_and_is_a_guess_unless_its_voters_have_deleted_it():
    current = [replica("new", server, start=b"m") for server in "bc"]
    for lacking_count, guesses in ((0, {"dropped"}), (1, {"dropped"}), (2, set())):
        stale = replica("old", table_id="dropped", end=b"m")._replace(lacking_count=lacking_count)
        rebuilt = rebuilt_from(stale, *current)
        assert (rebuilt.tablets.keys(), rebuilt.guesses.keys()) == ({b"new"}, guesses)


def test_overlapping_tablets_are_a_guess_until_one_is_named():
    both = replica("first", voters=1), replica("second", "b", voters=1)
    assert rebuilt_from(*both).guesses.keys() == {"first"}
    chosen = rebuilt_from(*both, unwanted={"second"})
    assert (list(chosen.tablets), chosen.guesses) == ([b"first"], {})


def test_a_gap_is_a_shortfall_only_if_enough_servers_are_absent_to_have_a_whole_tablet():
    low, high = replica("1", end=b"m"), replica("2", start=b"m")
    assert [len(rebuilt_from(*replicas, absent_count=count).shortfalls)
            for replicas, count in (([low], 2), ([low], 3), ([high], 3), ([low, high], 3))] == [0, 1, 1, 0]
