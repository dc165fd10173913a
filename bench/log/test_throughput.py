"""Appends to the log, beside a C program that only copies, checksums and writes. bench/README.md has the method."""
import pytest

from bench.log.beside_c import in_table, measure
from bench.log.compare.cells import BATCHES, ENTRY_BYTES, Cell, size_text

SYSTEMS = ("kudu", "c")
SYNCED_SYSTEMS = ("kudu", "c-one-thread")


@in_table("WAL: entry size x entries per batch, not synced")
@pytest.mark.parametrize(("entry_bytes", "batch"), [
    pytest.param(size, batch, id=f"{size_text(size)} x {batch}") for size in ENTRY_BYTES for batch in BATCHES])
def test_sizes_and_batches(request: pytest.FixtureRequest, entry_bytes: int, batch: int) -> None:
    measure(request, Cell("sizes", "append", SYSTEMS, entry_bytes=entry_bytes, batch=batch, mode="prepared"))


@in_table("WAL: codecs, 1KiB x 16, not synced; C has only LZ4")
@pytest.mark.parametrize("codec", ["lz4", "snappy", "zlib"])
def test_codecs(request: pytest.FixtureRequest, codec: str) -> None:
    systems = SYSTEMS if codec == "lz4" else SYSTEMS[:1]
    measure(request, Cell("codecs", "append", systems, entry_bytes=1024, batch=16, mode="prepared", compression=codec,
                          calls_max=256 if codec == "zlib" else 2048))


@in_table("WAL: durability, 1KiB x 1, one producer; C syncs only for fsync")
@pytest.mark.parametrize("durability", ["os", "interval:50ms", "fsync"])
def test_durability(request: pytest.FixtureRequest, durability: str) -> None:
    if durability == "fsync":
        # The log writes zeros ahead of small appends, so that a sync has no metadata to write. So does this C program.
        measure(request, Cell("durability", "durable", ("kudu", "c-zeroed"), entry_bytes=1024, mode="threads"))
    else:
        measure(request, Cell("durability", "append", SYSTEMS, entry_bytes=1024, mode="prepared",
                              durability=durability))


@in_table("WAL: producers that each wait for a synced append of 1KiB")
@pytest.mark.parametrize(("mode", "producers"), [
    pytest.param(mode, count, id=f"{count} {name}")
    for mode, name in (("threads", "threads"), ("asyncio", "tasks")) for count in (8, 64)])
def test_producers(request: pytest.FixtureRequest, mode: str, producers: int) -> None:
    measure(request, Cell("producers", "durable", SYNCED_SYSTEMS, entry_bytes=1024, mode=mode, producers=producers))
