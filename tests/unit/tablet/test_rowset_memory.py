"""Between uses, a rowset keeps only its indexes in memory. All its blocks are the block cache's."""
import pyarrow as pa
import pytest
from support.allocated import IS_REPORTED, allocated_bytes

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.common.limits import KIB

ROWSET_COUNT, ROW_COUNT = 24, 6000      # A rowset has a full dictionary, a full block of keys and a full bloom filter.
CACHE_BYTES = 1024 * KIB
ROWSET_BYTES_MAX = 12 * KIB
TEXTS = pa.array([f"{row:050}" for row in range(ROW_COUNT)])


def key_of(rowset, row):
    return (row * ROWSET_COUNT + rowset) * 0x9E3779B97F4A7C15 % 2**63


def rows_of(rowset):
    return pa.table({"id": [key_of(rowset, row) for row in range(ROW_COUNT)], "text": TEXTS})


def scan(tablet):
    assert sum(map(len, pa.RecordBatchReader.from_stream(tablet.scanner()))) == ROWSET_COUNT * ROW_COUNT


def get(tablet):
    for rowset in range(ROWSET_COUNT):
        for row in 0, 0, 0, 1, 2:       # The second visit of a block unpacks it.
            assert tablet.get(key_of(rowset, row))[1] == TEXTS[row].as_py()


def get_many(tablet):
    assert all(tablet.get_many([key_of(rowset, row) for rowset in range(ROWSET_COUNT) for row in range(5)]))


def insert_duplicates(tablet):
    for count in ROWSET_COUNT * 20, 1:      # The keys of a large write are looked up together.
        keys = [key_of(number % ROWSET_COUNT, number) for number in range(ROWSET_COUNT * 20)]
        for first in range(0, ROWSET_COUNT * min(count, 20), count):
            rows = pa.table({"id": keys[first:first + count], "text": TEXTS[:count]})
            assert tablet.apply_arrow(rows, "insert", on_error="collect", error_limit=0).refused == count


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("rowsets") / "t"
    schema = kudu.schema_builder_from(rows_of(0), "id").build()
    with Tablet.create(path, schema, durability="os", maintenance="manual") as tablet:
        for rowset in range(ROWSET_COUNT):
            tablet.insert_arrow(rows_of(rowset))
            tablet.flush()
    return path


@pytest.mark.slow
def test_blocks_of_codewords_share_the_charge_for_their_dictionary(tmp_path):
    rows = pa.table({"id": range(200_000), "text": TEXTS.take([row % 4000 for row in range(200_000)])})
    with Tablet.create(tmp_path / "t", kudu.schema_builder_from(rows, "id").build(), durability="os",
                       maintenance="manual") as tablet:
        tablet.insert_arrow(rows)
        tablet.flush()
        assert all(tablet.get_many(range(0, len(rows), 100)))
        # Unpacked, a row has 12 bytes. The 13 blocks of codewords would add 13 if each counted the dictionary.
        assert 12 * len(rows) < tablet.maintenance.cache_stats()["bytes"] < 20 * len(rows)


@pytest.mark.skipif(not IS_REPORTED, reason="counting what is allocated takes mallinfo2(), of glibc 2.33")
@pytest.mark.parametrize("use", [scan, get, get_many, insert_duplicates])
def test_using_all_rowsets_leaves_no_more_than_the_cache_holds(directory, use):
    def kept_bytes(cache_bytes):
        with Tablet.open(directory, durability="os", maintenance="manual", block_cache_size=cache_bytes) as tablet:
            before = allocated_bytes()
            use(tablet)
            return allocated_bytes() - before

    kept_bytes(0)       # This fills the process's pools of buffers.
    # A tablet keeps the same each time that it is opened. Python's table of interned strings may double in one round.
    assert min(kept_bytes(CACHE_BYTES), kept_bytes(CACHE_BYTES)) <= CACHE_BYTES + ROWSET_COUNT * ROWSET_BYTES_MAX
