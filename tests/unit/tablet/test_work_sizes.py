"""Flushes and merges of many columns stay within their bytes, and tablets that have memory enough are not affected."""
import random

import pyarrow as pa
import pytest
from support.allocated import IS_REPORTED, allocated_bytes

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.common.limits import MIB
from kudu_storage.fs.blocks.log_manager import LogWritableBlock
from kudu_storage.tablet.maintenance.compaction_policy import CompactionPolicy, pick_rowsets
from kudu_storage.tablet.maintenance.rowset_layout import RowSetFacts
from kudu_storage.tablet.maintenance.work_sizes import USUAL_SIZES, work_sizes


def rows_of(keys, column_count):
    cells = pa.array([random.Random(key).randbytes(40) for key in keys], pa.binary())
    return pa.table({"id": pa.array(keys, pa.int64()), **{f"c{number}": cells for number in range(column_count - 1)}})


def schema_of(column_count):
    return kudu.schema_builder_from(rows_of([], column_count), "id").build()


@pytest.mark.parametrize(("column_count", "memory_mib"), [(8, 16), (32, 64), (300, 1024)])
def test_files_are_as_usual_where_memory_suffices(column_count, memory_mib):
    sizes = work_sizes(schema_of(column_count), memory_mib * MIB)
    for name in "block_bytes", "dictionary_bytes", "rowset_bytes_max", "batch_rows":
        assert getattr(sizes, name) == getattr(USUAL_SIZES, name)


def test_a_wide_tablet_merges_few_rowsets_and_not_those_that_are_as_large_as_it_writes():
    sizes = work_sizes(schema_of(300), 16 * MIB)
    policy, size_bytes = CompactionPolicy().within(sizes), sizes.rowset_bytes_max
    overlapping = [RowSetFacts(number, b"a", b"z", size_bytes, size_bytes) for number in range(8)]
    assert len(pick_rowsets(overlapping, policy).rowset_ids) == 2
    disjoint = [RowSetFacts(i, bytes([2 * i]), bytes([2 * i + 1]), size_bytes, size_bytes) for i in range(8)]
    assert pick_rowsets(disjoint, policy) is None


@pytest.mark.slow
@pytest.mark.skipif(not IS_REPORTED, reason="counting what is allocated takes mallinfo2(), of glibc 2.33")
def test_a_flush_and_a_merge_of_many_columns_stay_within_their_bytes(tmp_path, monkeypatch):
    work_bytes, sizes, append = 12 * MIB, [], LogWritableBlock.append
    monkeypatch.setattr(LogWritableBlock, "append", lambda *given: sizes.append(allocated_bytes()) or append(*given))
    with Tablet.create(tmp_path / "t", schema_of(100), durability="os", maintenance="manual",
                       block_cache_size=MIB) as tablet:
        maintenance = tablet.maintenance
        maintenance.work_bytes = work_bytes
        for first in range(2):
            tablet.insert_arrow(rows_of(range(first, 10_000, 2), 100))      # 20 MiB
            sizes[:] = [allocated_bytes()]
            maintenance.flush_memory()
            assert max(sizes) - sizes[0] < 2 * work_bytes       # half of a buffer may be allocated and not resident
        sizes[:] = [allocated_bytes()]
        assert maintenance.merge(policy=CompactionPolicy().within(maintenance.work_sizes()))
        assert max(sizes) - sizes[0] < 3 * work_bytes
        assert tablet.count() == 10_000
