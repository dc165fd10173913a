"""The soak's verdict on growth."""
import os
from pathlib import Path

import pytest

from soak.namespaces.usage import MIB, Usage, growing, measure

STEADY = Usage(memory_mib=100, descriptors=60, threads=12, disk_mib=50, pooled_mib=30)


@pytest.mark.parametrize("name", Usage._fields)
def test_a_figure_that_triples_during_a_run_is_growing(name: str) -> None:
    samples = [STEADY._replace(**{name: getattr(STEADY, name) * (1 + number / 50)}) for number in range(100)]
    assert growing(samples) == [name]


def test_warming_up_and_peaks_are_not_growth() -> None:
    warming_up = [STEADY._replace(memory_mib=2 * number) for number in range(50)]
    peak = Usage(*(10 * value for value in STEADY))._replace(pooled_mib=60)
    assert growing([*warming_up, *[STEADY] * 40, *[peak] * 10]) == []


def test_pools_may_grow_up_to_their_caps() -> None:
    assert growing([STEADY._replace(pooled_mib=number) for number in range(70)]) == []


def test_disk_usage_counts_blocks_and_not_holes(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        file.seek(100 * MIB)
        file.write(os.urandom(MIB))
        os.fsync(file.fileno())
    assert 1 <= measure(os.getpid(), tmp_path).disk_mib < 10
