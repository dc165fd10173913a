"""Reads as Spark and Impala make them: a tablet is split into key ranges, and a join pushes a Bloom filter down."""
import contextlib
import random
import struct

from support.tablet.scanned_table import bloom_of

import kudu_storage.client as kudu
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT
from sim.cluster.model.rows import Read
from sim.cluster.model.tables import Table
from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads.raw_rpcs import Unserved, scan_replica, split_key_range
from sim.cluster.workloads.reading import check_rows
from sim.cluster.workloads.users import Placement, User, connected
from sim.cluster.workloads.writing import write_some

_COLUMNS = ["key", "value"]


@workload()
def run_queries(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            write_some(user, table, handle)
            with user.call("finding tablets", table).judged():
                for placement in user.tablets(handle):
                    with contextlib.suppress(Unserved):
                        _query(user, table, handle, placement)


def _query(user: User, table: Table, handle: kudu.Table, placement: Placement) -> None:
    """Each range may be read from another replica. Together they have each row of the snapshot once."""
    rng, (tablet, holds) = user.rng, placement
    keys, predicates = set(table.rows.keys()), []
    is_join = rng.random() < 0.5
    if is_join:
        keys = set(rng.sample(sorted(keys), len(keys) // 2))
        bloom = bloom_of((struct.pack("<q", key) for key in sorted(keys)), seed=rng.randrange(9))
        predicates = [{"column": "key", "in_bloom_filter": {"bloom_filters": [bloom]}}]
    timestamp = user.client.cluster.latest_timestamp + 1
    read = Read("scan by key ranges", table.rows.before(timestamp), lambda key: holds(key) and key in keys)
    ranges = split_key_range(handle, tablet, rng.choice(tablet.replicas), rng.choice(([], _COLUMNS)),
                             rng.choice((1, 1 << 30)))
    rows = [row for bounds in ranges for row in scan_replica(
        handle, tablet, rng.choice(tablet.replicas), _COLUMNS, read_mode=AT_SNAPSHOT, snap_timestamp=timestamp,
        column_predicates=predicates, **bounds)]
    check_rows(user, table, read, _COLUMNS, [row for row in rows if row[0] in keys])       # without false positives
    user.run.counts["key ranges read"] += len(ranges)
    user.run.counts["calls: a scan with a Bloom filter"] += is_join
