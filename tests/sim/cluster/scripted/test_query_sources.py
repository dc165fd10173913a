"""What query engines need of a cluster's table."""
from __future__ import annotations

import copy
import pickle
import threading

import pytest
from support.servers.both_engines import write_events

from kudu_servers.local.tables import create_table
from kudu_storage.query.source import ReadPoint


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
