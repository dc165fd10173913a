"""Large batches lie in huge pages, and the process's resident memory still follows the log cache's limit."""
import json
import subprocess
import sys

import pytest

MIB = 1 << 20
LIMIT_BYTES = 16 * MIB
MARGIN_BYTES = 14 * MIB     # docs/internals/log.md, "Memory"

# Each test needs a process whose memory no earlier test has used.
PRELUDE = """
import json, os, random, re, sys
from kudu_storage import Log
from kudu_storage._native.wal import drop_kept_batches, mapped_bytes, set_fast_time

def resident_bytes():
    with open("/proc/self/smaps_rollup") as file:
        return int(re.search(r"Anonymous: +(\\d+)", file.read())[1]) << 10

def append(size):
    log.append(noise[log.last.index % 1000:][:size]).wait()
    return log.get(log.last.index)

set_fast_time(1000)
dice = random.Random(1)
noise = memoryview(dice.randbytes(2 << 20))
log = Log.open(sys.argv[1], create=True, durability="os", compression="none", cache_size="16MiB")
append(1)
before = resident_bytes()
"""


def result_of(program, tmp_path):
    done = subprocess.run([sys.executable, "-c", PRELUDE + program, tmp_path], capture_output=True, text=True,
                          timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_a_process_with_few_batches_takes_no_huge_page(tmp_path):
    assert result_of("""
for _ in range(20):
    append(64 << 10)
print(mapped_bytes())
""", tmp_path) == 0


def test_a_cache_that_grows_slowly_takes_no_huge_page(tmp_path):
    assert result_of("""
set_fast_time(1e-6)
for _ in range(100):
    append(64 << 10)
print(mapped_bytes())
""", tmp_path) == 0


@pytest.mark.parametrize("sizes", [
    pytest.param("64 << 10", id="one size"), pytest.param("int(2 ** dice.uniform(6, 20))", id="mixed sizes"),
    pytest.param("(40_000, 900_000, 3000, 150_000)[log.stats()['sequence'] // 3 % 4]", id="sizes in turn"),
    pytest.param("(64_000, 20_000, 33_000, 500_000)[log.stats()['sequence'] // 2 % 4]", id="near the threshold")])
def test_the_resident_memory_stays_within_a_margin_of_the_limit(tmp_path, sizes):
    """A reader keeps one entry of each segment, and so a part of many huge pages."""
    peak_bytes, mapped_peak_bytes = result_of(f"""
kept, peak, mapped_peak = {{}}, 0, 0
while log.stats()["sequence"] <= 12:
    entry = append({sizes})
    kept.setdefault(log.stats()["sequence"], entry)
    if entry.index % 16 == 0:
        peak = max(peak, resident_bytes() - before - sum(map(len, kept.values())))
        mapped_peak = max(mapped_peak, mapped_bytes())
assert all(bytes(entry) == noise[(entry.index - 1) % 1000:][:len(entry)] for entry in kept.values())
print([peak, mapped_peak])
""", tmp_path)
    assert mapped_peak_bytes > 4 * MIB
    assert peak_bytes < LIMIT_BYTES + MARGIN_BYTES


def test_a_kept_entry_holds_only_its_own_batch(tmp_path):
    resident_bytes, mapped_bytes, mapped_at_last = result_of("""
kept = [entry for entry in map(append, [60_000] * 250) if entry.index % 25 == 0]
log.close()
drop_kept_batches()
sizes = [resident_bytes() - before, mapped_bytes()]
assert all(bytes(entry) == noise[entry.index - 1:][:60_000] for entry in kept)
del kept
drop_kept_batches()
print([*sizes, mapped_bytes()])
""", tmp_path)
    assert 0 < mapped_bytes <= 10 * 64 << 10 and mapped_at_last == 0
    assert resident_bytes < 4 * MIB         # The first 2 MiB came from malloc, which may keep them.


def test_a_forked_child_frees_and_takes_batches_without_harm_to_its_parent(tmp_path):
    assert result_of("""
kept = [append(60_000) for _ in range(100)]
if os.fork() == 0:
    del kept
    drop_kept_batches()
    log = Log.open(sys.argv[1] + "/child", create=True, durability="os")
    os._exit(any(bytes(append(70_000)) != noise[index:][:70_000] for index in range(100)))
status = os.wait()[1]
print([status, sum(bytes(entry) == noise[entry.index - 1:][:60_000] for entry in kept)])
""", tmp_path) == [0, 100]
