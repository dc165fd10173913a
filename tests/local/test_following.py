"""`table copy --follow`: the target comes to equal the source, wherever a run ends."""
import itertools
import os
import pty
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partialmethod

import pytest
from support.commands import refusal
from support.models.table_histories import all_types, altered, contents, counted, hashed_ranges, rows_of, write
from support.servers.both_engines import new_cluster
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table
from kudu_storage.client.admin.table_copy import CopySettings
from kudu_storage.client.backup import copy_state, following
from kudu_storage.client.backup.copy_state import StateRow
from kudu_storage.client.backup.following import Follower
from kudu_storage.client.cluster.catalog import Catalog
from kudu_storage.errors import ClusterError, KuduNotSupported, NotFound

pytestmark = pytest.mark.simulated_servers


@pytest.fixture(scope="module")
def clusters():
    with new_cluster("ours", 1) as source, new_cluster("ours", 1) as target:
        yield source, target


@pytest.fixture
def clients(clusters):
    with clusters[0].connect() as source, clusters[1].connect() as target:
        yield source, target


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(following, "_ROUND_PAUSE_S", 0)
    monkeypatch.setattr(following, "_RETRY_S", 0.05)


class Killed(BaseException):
    pass


def catch_up(clients, name, target_name, *, killed_at=None, follower=None):
    """Run a follower until its stream has nothing more. It may be killed before its nth write. Returns whether not."""
    source, target = clients
    calls = itertools.count()

    def mortal(function):
        def call(*arguments):
            if next(calls) == killed_at:
                raise Killed
            return function(*arguments)
        return call

    follower = follower or Follower(source, name, target, target_name, CopySettings(), 60)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kudu.Table, "changes", partialmethod(kudu.Table.changes, follow=False))
        for owner, function in ((StateRow, "store"), (following, "alter"), (following, "write_all")):
            patch.setattr(owner, function, mortal(getattr(owner, function)))
        try:
            follower.follow_once()
        except Killed:
            return False
    return True


def assert_equal(source, target):
    assert contents(target, with_owner=False) == contents(source, with_owner=False)


@pytest.mark.slow
@pytest.mark.parametrize("history", [all_types, hashed_ranges, counted])
def test_a_copy_follows_its_source_however_often_it_is_killed(clients, history):
    """Each attempt gets one write further, and the source's name is the first one throughout."""
    source, target = clients
    name, first_name = history.__name__, None
    for current in history(source, name):
        counts = itertools.count(step=1 if first_name else 4)       # the first snapshot starts over each time
        first_name = first_name or current
        kills = next(count for count in counts if catch_up(clients, first_name, name, killed_at=count))
        assert kills >= 3
        assert_equal(source.table(current), target.table(name))


@pytest.mark.slow
@pytest.mark.parametrize("backup_count", [1, 2])
@pytest.mark.parametrize("history", [all_types, hashed_ranges, counted])
def test_a_copy_starts_from_a_backup_however_often_it_is_killed(clients, history, backup_count, tmp_path):
    source, target = clients
    for number, name in enumerate(history(source, f"{history.__name__} {backup_count}")):
        if number < backup_count:
            backup_table(source.table(name), tmp_path)
    for count in itertools.count(step=2):
        if catch_up(clients, name, name, killed_at=count,
                    follower=Follower(source, name, target, name, CopySettings(), 60, str(tmp_path))):
            break
    assert count > 2
    assert_equal(source.table(name), target.table(name))


def test_a_copy_takes_the_rows_of_a_backup_and_needs_it_only_once(clients, tmp_path):
    source, target = clients
    table = create_table(source, "seeded", {"id": "int64 key"})

    def rows_written(directory):
        follower = Follower(source, "seeded", target, "seeded", CopySettings(), 60, str(directory))
        catch_up(clients, "seeded", "seeded", follower=follower)
        return follower.count.rows

    with pytest.raises(NotFound, match="no backup of table 'seeded'"):
        rows_written(tmp_path)
    write(table, "insert", {"id": 1}, {"id": 2})
    backup_table(table, tmp_path)
    write(table, "delete", {"id": 1})
    assert (rows_written(tmp_path), rows_written(tmp_path / "gone")) == (3, 0)
    assert_equal(table, target.table("seeded"))


@pytest.mark.interop
def test_a_copy_follows_a_source_on_kudus_servers(clients):
    target = clients[1]
    with new_cluster("real", 1) as cluster, cluster.connect() as source:
        for name in hashed_ranges(source, "from Kudu"):
            catch_up((source, target), "from Kudu", "from Kudu")
            assert_equal(source.table(name), target.table("from Kudu"))
        table = altered(source.table(name), lambda it: it.add_column("newest", kudu.int8))
        catch_up((source, target), name, "from Kudu")
        table = altered(table, lambda it: it.drop_column("newest"))
        with pytest.raises(KuduNotSupported, match="add any nullable column"):
            catch_up((source, target), name, "from Kudu")
        table = altered(table, lambda it: it.add_column("newer", kudu.int8))
        catch_up((source, target), name, "from Kudu")
        assert_equal(table, target.table("from Kudu"))


@pytest.mark.slow
def test_a_row_that_a_killed_run_copied_is_gone_once_the_source_has_deleted_it(clients):
    source, target = clients
    table = create_table(source, "short lived", {"id": "int64 key"},
                         partitioning=kudu.Partitioning().add_hash_partitions("id", 2))
    for key in range(2):        # during the first snapshot, and during a later round
        write(table, "insert", {"id": key})
        for count in itertools.count():
            assert not catch_up(clients, table.name, table.name, killed_at=count)
            if rows_of(target.table(table.name)):
                break
        write(table, "delete", {"id": key})
        assert catch_up(clients, table.name, table.name) and rows_of(target.table(table.name)) == []


@pytest.mark.slow
def test_a_run_that_takes_over_resumes_from_what_the_other_has_done_until_then(clients, monkeypatch):
    source, target = clients
    table, take_over = create_table(source, "handed over", {"id": "int64 key"}), StateRow.take_over
    catch_up(clients, table.name, table.name)

    def after_another_round(row):
        monkeypatch.setattr(StateRow, "take_over", take_over)
        write(table, "insert", {"id": 1})
        catch_up(clients, table.name, table.name)
        write(table, "delete", {"id": 1})
        take_over(row)

    monkeypatch.setattr(StateRow, "take_over", after_another_round)
    catch_up(clients, table.name, table.name)
    copy, states = target.table(table.name), target.table("kudu_storage_copies")
    assert rows_of(copy) == [] and states.scan(states["table_id"] == copy.id).count() == 1


@pytest.mark.slow
def test_a_superseded_run_does_not_take_the_copy_back_when_it_retries(clients):
    source, target = clients
    name = create_table(source, "superseded", {"id": "int64 key"}).name
    first, second = (Follower(source, name, target, name, CopySettings(), 60) for _ in range(2))
    for follower in (first, first, second):
        catch_up(clients, name, name, follower=follower)
    with pytest.raises(ClusterError, match="has taken over"):
        catch_up(clients, name, name, follower=first)
    assert catch_up(clients, name, name, follower=second)


@pytest.mark.slow
def test_a_run_that_names_another_source_is_refused_and_ends_no_other(clients):
    source, target = clients
    table = create_table(source, "named", {"id": "int64 key"})
    running = Follower(source, "named", target, "named", CopySettings(), 60)
    catch_up(clients, "named", "named", follower=running)
    altered(table, lambda it: it.rename("renamed"))
    create_table(source, "named", {"id": "int64 key"})
    for name in ("mistyped", "named"):
        with pytest.raises(ClusterError, match="now named 'renamed'"):
            catch_up(clients, name, "named")
    assert catch_up(clients, "named", "named", follower=running) and catch_up(clients, "renamed", "named")
    source.delete_table("renamed")
    with pytest.raises(ClusterError, match=r"copy of table 'renamed'.*which was dropped"):
        catch_up(clients, "named", "named")


def test_a_prepared_target_loses_the_ranges_that_the_source_lacks(clients):
    for client, starts in zip(clients, ([0], [0, 50]), strict=True):
        partitioning = kudu.Partitioning().set_range_partition_columns("id")
        for start in starts:
            partitioning.add_range_partition({"id": start}, {"id": start + 10})
        create_table(client, "extra range", {"id": "int64 key"}, partitioning=partitioning)
    catch_up(clients, "extra range", "extra range")
    assert_equal(*(client.table("extra range") for client in clients))


@pytest.mark.slow
def test_the_row_of_a_dropped_target_goes_with_the_next_copy_to_its_name(clients):
    source, target = clients
    name = create_table(source, "again", {"id": "int64 key"}).name
    catch_up(clients, name, name)
    renamed = altered(target.table(name), lambda it: it.rename("set aside"))
    catch_up(clients, name, name)
    target.delete_table(name)
    catch_up(clients, name, name)
    states = target.table("kudu_storage_copies")
    assert set(states.scan(states["table_name"] == name, ["table_id"]).read_all_tuples()) == {
        (renamed.id,), (target.table(name).id,)}


def test_checkpoints_get_the_default_replication_factor_unless_servers_are_too_few(clients, monkeypatch):
    table, create, asked = create_table(clients[1], "one replica", {"id": "int64 key"}), Catalog.create, []

    def with_a_default_of_three(*arguments, num_replicas, **options):
        asked.append(num_replicas)
        return create(*arguments, num_replicas=num_replicas or 3, **options)

    monkeypatch.setattr(copy_state, "STATE_TABLE", "other checkpoints")
    monkeypatch.setattr(Catalog, "create", with_a_default_of_three)
    assert StateRow(table, 60).stored() is None and asked == [None, 1]


@pytest.mark.slow
def test_columns_are_followed_by_their_ids(clients):
    source, target = clients
    table = altered(create_table(source, "columns", {"id": "int64 key", "a": "string", "b": "string", "c": "int8"}),
                    lambda it: it.alter_column("b").immutable())
    write(table, "insert", (1, "a", "b", 1), (2, "a", "b", 2))
    catch_up(clients, "columns", "columns")
    write(table, "delete", {"id": 2})
    write(table, "insert", (2, "a", "another immutable value", 2))
    table = altered(table, lambda it: (it.alter_column("a", "x"), it.alter_column("b", "a"), it.alter_column("x", "b"),
                                       it.alter_column("id", "key"), it.drop_column("c"),
                                       it.add_column("c", kudu.int8, default=5)))
    table = altered(table, lambda it: (it.alter_column("c").default(6).comment("six"), it.alter_column("a").mutable()))
    next(count for count in itertools.count() if catch_up(clients, "columns", "columns", killed_at=count))
    assert_equal(table, target.table("columns"))

    altered(target.table("columns"), lambda it: (it.drop_column("c"), it.add_column("c", kudu.int8)))
    with pytest.raises(KuduNotSupported, match="was altered by something other than --follow"):
        catch_up(clients, "columns", "columns")


@pytest.mark.slow
def test_a_table_that_is_not_a_copy_of_the_source_is_left_alone(clusters, clients):
    source, target = clients
    columns = {"id": "int64 key", "v": "string"}
    write(create_table(source, "guarded", columns), "insert", (1, "source"))
    create_table(source, "other source", columns)
    create_table(target, "other schema", {**columns, "v": "int8"})
    create_table(target, "other ranges", columns, partitioning=kudu.Partitioning().add_hash_partitions("id", 2))
    write(create_table(target, "filled", columns), "insert", (2, "target"))
    create_table(target, "prepared", columns, partitioning=kudu.Partitioning().add_hash_partitions("id", 2)
                 .set_range_partition_columns("id").add_range_partition({"id": 5}, {"id": 9}))
    catch_up(clients, "guarded", "prepared")
    assert rows_of(target.table("prepared")) == rows_of(source.table("guarded"))

    def refused(name, *options, to=clusters[1]):
        return refusal("table", "copy", clusters[0].master_addresses, name, to.master_addresses, "--follow", *options)

    assert "schema differs" in refused("guarded", "--dst_table=other schema")
    assert "other range partition columns" in refused("guarded", "--dst_table=other ranges")
    assert "has rows" in refused("guarded", "--dst_table=filled")
    assert "is a copy of another table" in refused("other source", "--dst_table=prepared")
    assert "does not exist" in refused("guarded", "--nocreate_table")
    assert "same as the source" in refused("guarded", to=clusters[0])
    assert "--predicates cannot be used with --follow" in refused("guarded", '--predicates=["AND"]')
    assert target.table("filled").scanner().read_all_tuples() == [(2, "target")]


@pytest.mark.slow
def test_a_run_outlasts_outages_of_both_clusters(clusters, clients):
    source, target = clients
    table = create_table(source, "outages", {"id": "int64 key"})
    follower = Follower(source, "outages", target, "outages", CopySettings(), 60)
    catch_up(clients, "outages", "outages", follower=follower)
    follower.timeout_s = 1
    with ThreadPoolExecutor(1) as thread:
        run = thread.submit(follower.run)
        try:
            for key, cluster in enumerate(clusters):
                cluster.pause(*cluster.servers)
                if key:
                    write(table, "insert", {"id": 9})
                wait_until(lambda: follower.trouble is not None or run.done(), "a failure")
                cluster.resume(*cluster.servers)
                write(table, "insert", {"id": key})
                wait_until(lambda: run.done() or (
                    follower.trouble is None and rows_of(target.table("outages")) == rows_of(table)), "the rows")
                assert not run.done(), run.exception()
        finally:
            follower.stop()
            for cluster in clusters:
                cluster.restore()
        source.delete_table("outages")      # so that the run need not wait for an event


@pytest.mark.real_time
def test_the_command_shows_its_lag_and_ends_when_another_run_takes_over(clusters, clients):
    table = create_table(clients[0], "shown", {"id": "int64 key"})
    write(table, "insert", {"id": 1})
    screen, terminal = pty.openpty()
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", "table", "copy", clusters[0].master_addresses, "shown",
                           clusters[1].master_addresses, "--follow"], stderr=terminal) as command:
        os.close(terminal)

        def read_until(pattern):
            shown = ""
            while not re.search(pattern, shown):
                shown += os.read(screen, 4096).decode()     # fails once the command has exited

        try:
            read_until(r"shown: lag \d+\.\d s, complete until \S+Z, 1 rows written")
            catch_up(clients, "shown", "shown")
            write(table, "insert", {"id": 2})
            read_until("another `table copy --follow` has taken over")
            assert command.wait() == 1 and clients[1].table("shown").count() == 1
        finally:
            command.kill()
            os.close(screen)
