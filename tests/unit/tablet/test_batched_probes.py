"""Large writes look up their keys in all rowsets at once. Each row must end as it would in a dict."""
import random

import pyarrow as pa
import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import TabletFailed

KEYS = {
    "integers": lambda number: (number * 0x9E3779B97F4A7C15 % 2**64 - 2**63,),
    "a common prefix": lambda number: (f"https://example.org/{number * 7919 % 100_003}",),
    "equal first bytes": lambda number: (number % 3, "\0" * (number % 4) + "padding to a tie " + str(number)),
    "short and empty": lambda number: (f"{number:o}".lstrip("0").replace("0", "\0"),),
}


def frame(keys, value):
    columns = {f"k{i}": column for i, column in enumerate(zip(*keys, strict=True))}
    return pa.table(columns if value is None else {**columns, "value": [value] * len(keys)})


def create(path, key, **options):
    first = frame([key(1)], 0)
    return Tablet.create(path, kudu.schema_builder_from(first, first.column_names[:-1]).build(), durability="os",
                         maintenance="manual", **options)


@pytest.mark.parametrize(("kind", "cache"), [*zip(KEYS, ["64MiB", "0", "24KiB", "0"], strict=True)])
def test_rows_are_found_in_overlapping_rowsets(kind, cache, tmp_path):
    rng, key, model = random.Random(kind), KEYS[kind], {}
    with create(tmp_path / "t", key, block_cache_size=cache) as tablet:
        for step in range(24):
            operation = "insert" if step < 3 else rng.choice(["insert", "upsert", "update", "delete"])
            low, count = rng.choice([0, 0, 9000]), 6000 if step < 3 else rng.choice([5, 60, 70, 3000])
            keys = [key(rng.randrange(low, 20_000)) for _ in range(count)]
            refused = 0
            for one in keys:
                if operation != "upsert" and (one in model) == (operation == "insert"):
                    refused += 1
                elif operation == "delete":
                    del model[one]
                else:
                    model[one] = step
            report = tablet.apply_arrow(frame(keys, None if operation == "delete" else step), operation,
                                        on_error="collect", error_limit=0)
            assert report.refused == refused, (step, operation)
            if step < 3 or rng.random() < 0.3:
                tablet.flush()
        assert sorted(tablet.scanner().read_all_tuples()) == sorted((*one, value) for one, value in model.items())


def test_a_corrupt_bloom_filter_lets_no_duplicate_in(tmp_path):
    key = KEYS["integers"]
    keys = [key(number) for number in range(25_000)]
    with create(tmp_path / "t", key) as tablet:
        tablet.insert_arrow(frame(keys, 0))
        tablet.flush()
    header = b"\x02\0\0\0\x08\x0d"      # of a filter with thirteen hash functions
    (path,) = [path for path in (tmp_path / "t" / "data").glob("*.data") if path.read_bytes().count(header) > 3]
    data = bytearray(path.read_bytes())
    at = data.index(header, data.index(header) + 1) + 100
    data[at:at + 1000] = bytes(1000)
    path.write_bytes(data)
    tablet = Tablet.open(tmp_path / "t", durability="os", maintenance="manual")
    with pytest.raises(TabletFailed, match=r"bloom filter.*checksum"), tablet:
        tablet.apply_arrow(frame([key(number) for number in range(30_000, 33_000)], 1), "insert")
