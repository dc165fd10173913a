"""What query engines need of a cluster's table."""
import copy
import pickle
import threading

import pytest
from support.servers.both_engines import write_events

from kudu_servers.local.tables import create_table
from kudu_storage.client.keep_alive_thread import KeepAliveThread
from kudu_storage.table.sql.source import ReadPoint


@pytest.mark.slow
def test_an_ordered_scan_has_one_order_whichever_tablet_responds_first(cluster, client):
    table = create_table(client, "events", {"id": "int64 key"}, replicas=1, buckets=3)
    write_events(cluster, range(30))
    source, expected = table._scan_source(), table.scanner().set_fault_tolerant().read_all_tuples()
    for server in cluster.tservers:
        cluster.pause(server)
        (resume := threading.Timer(0.5, cluster.resume, [server])).start()
        blocks = source.scan(["id"], (), None, ReadPoint(None, [table.id]))
        assert [row for block in blocks for row in block.to_tuples()] == expected
        resume.join()


@pytest.mark.slow
def test_a_short_scan_of_several_tablets_starts_no_keep_alive_thread(cluster, client, monkeypatch):
    source = create_table(client, "events", {"id": "int64 key"}, replicas=1, buckets=3)._scan_source()
    write_events(cluster, range(30))
    assert sum(map(len, source.scan(["id"], (), None, ReadPoint()))) == 30      # this connects to the servers
    started = []
    monkeypatch.setattr(KeepAliveThread, "_run", lambda *_: started.append(True))
    assert (sum(map(len, source.scan(["id"], (), None, ReadPoint()))), started) == (30, [])


@pytest.mark.slow
def test_a_server_that_hangs_does_not_hold_back_the_rows_of_other_tablets(cluster, client):
    source = create_table(client, "events", {"id": "int64 key"}, replicas=1, buckets=3)._scan_source()
    write_events(cluster, range(30))
    at = ReadPoint()
    assert sum(map(len, source.scan(["id"], (), None, at))) == 30
    for server in cluster.tservers:
        cluster.pause(server)
        first = next(blocks := source.scan(["id"], (), None, at))
        cluster.resume(server)
        assert len(first) + sum(map(len, blocks)) == 30


@pytest.mark.slow
@pytest.mark.frames
def test_a_table_can_be_pickled_and_copied_while_duckdb_is_imported(cluster, client):
    pytest.importorskip("duckdb")
    table = create_table(client, "events", {"id": "int64 key"}, replicas=1)
    write_events(cluster, range(3))
    pickled = pickle.dumps(table)
    client.new_table_alterer(table).rename("renamed").alter()
    loaded = pickle.loads(pickled)
    with loaded.client:
        assert (loaded.name, loaded.count()) == ("renamed", 3)
    assert copy.copy(table).client is client
