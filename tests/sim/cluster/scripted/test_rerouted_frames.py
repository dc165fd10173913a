"""The order of a frame's rows in a range that is not yet in the client's meta cache."""
import asyncio
import time

import pyarrow
import pytest

from kudu_servers.local.tables import create_table
from kudu_storage.client import Partitioning, arrow_writes
from kudu_storage.client.cluster import statuses
from kudu_storage.errors import KuduTimedOut
from sim.cluster.local_cluster import SimulatedCluster

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("change", ["added", "replaced"]),
              pytest.mark.parametrize("pause_s", [0, 1])]
BOUNDS = {"id": 0}, {"id": 10}


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def stale_table(cluster, client, change):
    partitioning = Partitioning().set_range_partition_columns(["id"]).add_range_partition({"id": 10}, {"id": 20})
    if change == "replaced":
        partitioning.add_range_partition(*BOUNDS)
    table = create_table(client, "t", {"id": "int64 key", "n": "int64"}, partitioning=partitioning, replicas=1)
    table.insert({"id": 10})
    with cluster.connect() as other:
        alterer = other.new_table_alterer(other.table("t"))
        if change == "replaced":
            alterer.drop_range_partition(*BOUNDS)
        alterer.add_range_partition(*BOUNDS)
        alterer.alter()
    time.sleep(2)       # The server deletes the dropped replica.
    return table


def frame_of_one_key(monkeypatch, pause_s):
    """Three batches. After a pause, the later ones are routed with the map that the first one has fetched."""
    def batches():
        for batch in rows.to_batches(1):
            yield batch
            time.sleep(pause_s)

    monkeypatch.setattr(arrow_writes, "WRITE_ROWS_MAX", 1)
    rows = pyarrow.table({"id": [1, 1, 1], "n": [1, 2, 3]})
    return pyarrow.RecordBatchReader.from_batches(rows.schema, batches())


def delay_first_write_to_new_tablet(table, monkeypatch, error=None):
    core = table.parent.cluster
    respond, known = core.writer._response_to, {tablet.id for tablet in core.locations.cached_map(table.info).tablets}

    async def respond_late(info, tablet, *arguments):
        if tablet.id not in known:
            known.add(tablet.id)
            await asyncio.sleep(10)
            if error is not None:
                raise error
        return await respond(info, tablet, *arguments)

    monkeypatch.setattr(core.writer, "_response_to", respond_late)


def test_the_last_row_with_a_key_wins(cluster, client, monkeypatch, change, pause_s):
    table, frame = stale_table(cluster, client, change), frame_of_one_key(monkeypatch, pause_s)
    delay_first_write_to_new_tablet(table, monkeypatch)
    table.upsert_arrow(frame, timeout=60)
    assert table.get(1)["n"] == 3


def test_no_row_follows_one_with_an_unknown_outcome(cluster, client, monkeypatch, change, pause_s):
    table, frame = stale_table(cluster, client, change), frame_of_one_key(monkeypatch, pause_s)
    delay_first_write_to_new_tablet(table, monkeypatch, statuses.cluster_error(statuses.TIMED_OUT, "no response"))
    with pytest.raises(KuduTimedOut, match="0 rows are written"):
        table.upsert_arrow(frame, timeout=60)
    assert table.get(1) is None
