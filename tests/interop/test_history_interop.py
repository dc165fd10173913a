"""One history, held by us and by a real server: whoever flushes it and folds its updates into base data, every
snapshot of it reads the same on both sides."""
import random
import shutil
from pathlib import Path

import pytest
from support.models.tablet_model import Model, check_rows, in_order, model_schema, random_operation, write_batch
from support.real_kudu import oracle
from support.waiting import wait_until

from kudu_storage import Tablet
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.replay import replay

OPTIONS = {"maintenance": "manual"}
QUIET = ["--enable_maintenance_manager=false"]
# Deltas are flushed at once, and folded into base data however few they are.
COMPACTING = ["--maintenance_manager_polling_interval_ms=20", "--flush_threshold_secs=1",
              "--tablet_delta_store_major_compact_min_ratio=0.000001"]
Sums = dict[int, int]       # checksum by snapshot


def changes(tablet: Tablet, model: Model, rng: random.Random, sums: Sums, steps: int = 5) -> None:
    """Operations of every verb, and what is seen after each step."""
    for _ in range(steps):
        write_batch(tablet, model, [random_operation(rng) for _ in range(30)])
        at = tablet.now()
        model.snapshots.append((at, dict(model.rows)))
        sums[at] = tablet.checksum(at)


def value_blocks(path: Path) -> set[int]:
    """The blocks of base columns by the superblock there, but for those of keys, which never change."""
    superblock = read_superblock(path)
    keys = {column.id for column in superblock.schema if column.is_key}
    return {column.block.id for rowset in superblock.message.rowsets for column in rowset.columns
            if column.column_id not in keys}


def expect_there(cluster: oracle.MiniCluster, sums: Sums) -> None:
    for at, total in sums.items():
        assert list(cluster.checksums(at=at).values()) == [total], f"at {at}"


def fold(tablet: Tablet) -> None:
    """Major delta compactions of all columns."""
    tablet.flush()
    columns = [column.id for column in tablet.schema if not column.is_key]
    done = [tablet.maintenance.compact_columns(rowset["id"], columns) for rowset in tablet.stats()["layout"]]
    assert any(done)


@pytest.mark.parametrize("seed", range(2))
def test_every_snapshot_is_the_same_on_both_sides(seed: int, kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    root, there = tmp_path / "ours" / "fs", tmp_path / "theirs" / "fs"
    rng, model, sums = random.Random(seed), Model(), Sums()
    with Tablet.create(root, model_schema(), **OPTIONS) as tablet:
        tablet_id = tablet.tablet_id
        changes(tablet, model, rng, sums)
        tablet.flush()                              # updates before it are UNDOs from the start
        before = value_blocks(root / "tablet-meta" / tablet_id)
        changes(tablet, model, rng, sums)           # those after it are in the log, for both to flush
        check_rows(tablet, model)
    shutil.copytree(root, there)

    with Tablet.open(root, **OPTIONS) as tablet:    # what our compaction wrote, read by the server
        fold(tablet)
        check_rows(tablet, model)
        assert {at: tablet.checksum(at) for at in sums} == sums
    assert not before & value_blocks(root / "tablet-meta" / tablet_id)
    with oracle.cluster_on_replica(kudu, root, tmp_path / "c1", flags=QUIET) as cluster:
        expect_there(cluster, sums)

    with oracle.cluster_on_replica(kudu, there, tmp_path / "c2", flags=COMPACTING) as cluster:
        (server,) = cluster.tservers                # what its compaction writes, read by us
        superblock = server.root / "tablet-meta" / tablet_id
        wait_until(lambda: before - value_blocks(superblock) or None, "a major delta compaction")
        expect_there(cluster, sums)
        cluster.stop()
        for at, rows in model.snapshots:
            result = replay(server.root, tablet_id, at=at, data_dirs=[server.root])
            assert not result.report.problems
            assert (result.report.rows, result.report.checksum) == (len(rows), sums[at]), f"at {at}"
        with Tablet.open(server.root, tablet_id, **OPTIONS) as tablet:
            check_rows(tablet, model)
            changes(tablet, model, rng, sums, 2)    # and on from there, back to the server
            fold(tablet)
            tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
            check_rows(tablet, model)
            assert tablet.scanner().ordered().open().read_all_tuples() == in_order(model.rows)
        cluster.start()
        expect_there(cluster, sums)

