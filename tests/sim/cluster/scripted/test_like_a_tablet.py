"""What a cluster's table shares with an embedded tablet has the same effect on both, or both refuse it."""
import pyarrow
import pytest

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage import Tablet
from kudu_storage.errors import ClusterError, KuduStorageError, RowErrors, RowExists, WrongType
from kudu_storage.schema.alterer import ColumnChange
from kudu_storage.schema.builder import without_column_ids
from sim.cluster.local_cluster import SimulatedCluster

ALTERATIONS = {
    "clear_default": lambda it: it.alter_column("n").clear_default(),
    "clear_default and another change": lambda it: it.alter_column("n").comment("none").clear_default(),
    "clear_default and a new name": lambda it: it.alter_column("n", "m").clear_default(),
    "default after clear_default": lambda it: it.alter_column("n").clear_default().default(3),
    "clear_default after default": lambda it: it.alter_column("n").default(3).clear_default(),
    "remove_default": lambda it: it.alter_column("n").remove_default(),
    "default after remove_default": lambda it: it.alter_column("n").remove_default().default(3),
    "remove_default and another change": lambda it: it.alter_column("n").comment("none").remove_default(),
    "default": lambda it: it.alter_column("n").default(0),
    "default of None": lambda it: it.alter_column("n").default(None),
    "default of a renamed column": lambda it: (it.alter_column("n", "m"), it.alter_column("m").default(3)),
    "default of a new column": lambda it: (it.add_column("m", "int8"), it.alter_column("m").default(3)),
    "default of a replaced column":
        lambda it: (it.drop_column("n"), it.add_column("n", "float"), it.alter_column("n").default(3)),
    "rename": lambda it: it.alter_column("n").rename("m"),
    "encoding": lambda it: it.alter_column("n").encoding("rle"),
    "compression": lambda it: it.alter_column("n").compression("zlib"),
    "block_size": lambda it: it.alter_column("n").block_size(8192),
    "comment": lambda it: it.alter_column("n").comment("items"),
    "immutable": lambda it: it.alter_column("n").immutable(),
    "a new column": lambda it: it.add_column("m", "decimal").precision(5).scale(1).default(2).nullable(False)
        .encoding("plain").compression("lz4").block_size(8192).comment("price").immutable(),
    "a new column whose default is cleared": lambda it: it.add_column("m", "varchar", default="a").length(3)
        .clear_default(),
}


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def schema():
    builder = kudu.schema_builder()
    builder.add_column("id", "string", nullable=False, primary_key=True)
    builder.add_column("n", "int32", default=10)
    return builder.build()


def write(session, *operations):
    for operation in operations:
        session.apply(operation)
    session.flush()


@pytest.mark.slow
def test_each_alteration_gives_the_same_schema(client, tmp_path):
    assert {name for name in vars(ColumnChange) if not name.startswith("_")} <= set(ALTERATIONS)
    for number, (name, change) in enumerate(ALTERATIONS.items()):
        with Tablet.create(tmp_path / str(number), schema(), durability="os") as tablet:
            alterers = tablet.new_table_alterer(), client.new_table_alterer(create_table(client, name, schema()))
            for alterer in alterers:
                change(alterer)
            embedded, remote = (without_column_ids(alterer.alter().schema).columns for alterer in alterers)
            assert remote == embedded != schema().columns, name


@pytest.mark.slow
def test_a_change_that_cannot_be_made_is_refused_beside_one_that_can(client):
    stale = create_table(client, "t", schema())
    for setting, value in (("precision", 5), ("scale", 1), ("length", 3), ("type", "int8"), ("nullable", False)):
        alterer = client.new_table_alterer(stale)
        getattr(alterer.alter_column("n").comment("items"), setting)(value)
        with pytest.raises(kudu.KuduBadStatus, match="unsupported alter operation"):
            alterer.alter()
    alterer = client.new_table_alterer(stale)
    alterer.add_column("m", "int8")
    alterer.alter()
    alterer = client.new_table_alterer(stale)
    alterer.alter_column("m").default(3)
    with pytest.raises(kudu.KuduNotFound, match="open the table again"):
        alterer.alter()


@pytest.mark.slow
def test_sessions_scanners_and_lookups_agree(client, tmp_path):
    with Tablet.create(tmp_path / "t", schema(), durability="os") as tablet:
        remote = create_table(client, "t", schema())
        for table, session, now in ((tablet, tablet.new_session(), tablet.now),
                                    (remote, client.new_session(), lambda: client.cluster.latest_timestamp + 1)):
            write(session, table.new_insert(("a", 1)))
            before = now()
            session.apply(table.new_insert(("discarded", 0)))
            assert (session.discard(), session.discard(), session.pending_count) == (1, 0, 0)
            write(session, table.new_insert(("b", 2)))
            assert table.scanner().set_read_mode("latest").set_snapshot(before).read_all_tuples() == [("a", 1)]
            for mode in ("latest", "read_your_writes"):
                rows = table.scanner().set_snapshot(before).set_read_mode(mode).read_all_tuples()
                assert sorted(rows) == [("a", 1), ("b", 2)]
            for keys in ({"id": ["a"]}, pyarrow.table({"id": ["a"]})):
                for call in (table.get_many, table["id"].in_list):
                    with pytest.raises(WrongType, match=r"pass its column, as in frame\['id'\]"):
                        call(keys)
            assert table.get_many({"b": "any value", "id": 0}) == [("b", 2), None]


@pytest.mark.slow
def test_only_the_loop_that_closes_a_scanner_ends_quietly(client):
    def batches(scanner):
        while scanner.has_more_rows():
            yield scanner.next_batch()

    def until_stop_iteration(scanner):
        return iter(scanner.next_batch, None)

    table = create_table(client, "t", {"id": "int64 key"}, buckets=2)
    table.insert_arrow(pyarrow.table({"id": range(100)}))
    for loop in (batches, until_stop_iteration, iter, kudu.Scanner.xbatches):
        scanner, count = table.scanner(), 0
        for _ in loop(scanner):
            count += 1
            scanner.close()
        assert 0 < count < 100
        for read in (scanner.read_all_tuples, scanner.to_arrow, scanner.count, lambda: list(scanner)):     # noqa: B023
            with pytest.raises(KuduStorageError, match="closed"):
                read()
        assert len(scanner.open().read_all_tuples()) == 100


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, flags={"rpc_max_message_size": 16 << 20})], ids=["16 MiB"])
def test_narrow_rows_are_written_to_servers_with_the_lowest_message_size(cluster, client):
    table = create_table(client, "t", {"id": "int8 key"})
    assert table.upsert_arrow(pyarrow.table({"id": pyarrow.repeat(pyarrow.scalar(1, "int8"), 500_000)})) == 500_000


def in_session(mode):
    def insert(table, keys):
        session = table.new_session(mode)
        session.set_timeout_ms(1000)
        write(session, *(table.new_insert((key,)) for key in keys))

    return insert


INSERTS = {
    "a frame": lambda table, keys: table.insert_arrow(pyarrow.table({"id": keys}), timeout=1),
    "a list": lambda table, keys: table.insert_many([(key,) for key in keys], timeout=1),
    "a manual session": in_session("manual"),
    "a background session": in_session("background"),
}


@pytest.mark.slow
def test_only_rejected_rows_raise_row_errors(tmp_path):
    with SimulatedCluster(2) as cluster, cluster.connect() as client, \
            Tablet.create(tmp_path / "t", schema(), durability="os") as tablet:
        remote = create_table(client, "t", schema(), buckets=2, replicas=1)
        for table in tablet, remote:
            table.insert_many(rows := [(str(key),) for key in range(8)])
            for name, insert in INSERTS.items():
                with pytest.raises(RowErrors) as raised:
                    insert(table, ["0", name])
                assert isinstance(raised.value, kudu.KuduBadStatus) and table.contains(name)
                assert [(type(one), one.key) for one in raised.value.errors] == [(RowExists, {"id": "0"})]
        # The other server still rejects its rows, which must not hide those that time out.
        for event in lambda: cluster.kill(cluster.tservers[0]), lambda: client.delete_table("t"):
            event()
            for name, insert in INSERTS.items():
                with pytest.raises(ClusterError) as failed:
                    insert(remote, [key for key, in rows])
                assert isinstance(failed.value, kudu.KuduBadStatus) and not isinstance(failed.value, RowErrors), name
