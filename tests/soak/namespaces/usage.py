"""Samples what a server uses, and judges whether that has stopped growing."""
import contextlib
import math
import os
import re
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

MIB = 1 << 20


class Usage(NamedTuple):
    """`memory_mib` does not include `pooled_mib`, the buffers that the server keeps for reuse."""

    memory_mib: float
    descriptors: float
    threads: float
    disk_mib: float
    pooled_mib: float


# From the third quarter of a run to the fourth, a flat figure grows by at most this share of itself plus SLACK.
GROWTH_SHARE_MAX = 0.05
SLACK = Usage(memory_mib=2, descriptors=5, threads=2, disk_mib=16, pooled_mib=math.inf)
POOLED_MIB_MAX = 64 + 8     # The pools of column blocks and of log batches may grow up to their caps.


def measure(pid: int, root: Path, pooled_bytes: int = 0) -> Usage | None:
    """Memory is anonymous memory, resident or swapped, and disk is allocated blocks. None if the process has ended."""
    try:
        status = dict(re.findall(r"^(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE))
        memory_kib, descriptors = int(status["RssAnon"]) + int(status["VmSwap"]), len(os.listdir(f"/proc/{pid}/fd"))
    except (OSError, KeyError):
        return None
    block_count = 0
    for directory, _, names in os.walk(root):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                block_count += os.lstat(os.path.join(directory, name)).st_blocks
    pooled_mib = pooled_bytes / MIB
    return Usage(memory_kib / 1024 - pooled_mib, descriptors, int(status["Threads"]), block_count * 512 / MIB,
                 pooled_mib)


def quarters(samples: Sequence[Usage]) -> list[Usage]:
    """The medians of each quarter of at least four samples. Medians ignore the peaks of faults and compactions."""
    parts = [samples[len(samples) * number // 4:len(samples) * (number + 1) // 4] for number in range(4)]
    return [Usage(*map(statistics.median, zip(*part, strict=True))) for part in parts]


def growing(samples: Sequence[Usage]) -> list[str]:
    """The figures that are not flat in the second half of the samples, and the pools if they ever exceed their caps."""
    *_, third, fourth = quarters(samples)
    names = [name for name, before, after, slack in zip(Usage._fields, third, fourth, SLACK, strict=True)
             if after > before * (1 + GROWTH_SHARE_MAX) + slack]
    return names + ["pooled_mib"] * any(sample.pooled_mib > POOLED_MIB_MAX for sample in samples)
