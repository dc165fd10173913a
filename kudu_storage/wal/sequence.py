"""Determines which segments are consecutive, from headers and names that were already read. Pure."""
from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Sequence

from kudu_storage.wal.reader import Segment
from kudu_storage.wal.report import Problem
from kudu_storage.wal.segment_writers import continues


def trusted_run(segments: Sequence[Segment]) -> tuple[list[Segment], list[Segment]]:
    """Return the gapless run of segments that starts at the first readable one, in order, and the remaining segments.

    A segment of another history ends the run, as a gap does.

    Kudu orders segments by the number in the header, but a header has no checksum. If the file names' numbers are
    consecutive and the headers' are not, the names are used.
    """
    ordered = sorted(segments, key=lambda s: s.sequence)
    numbers = [s.sequence for s in ordered]
    names = sorted(s.name_sequence for s in segments if s.name_sequence is not None)
    if not _consecutive(numbers) and len(names) == len(segments) and _consecutive(names):
        ordered = sorted(segments, key=lambda s: s.name_sequence or 0)
        numbers = names
    end = 1
    while end < len(ordered) and numbers[end] == numbers[end - 1] + 1 \
            and continues(ordered[end - 1].header, ordered[end].header):
        end += 1
    return ordered[:end], ordered[end:]


def _consecutive(numbers: Sequence[int]) -> bool:
    return all(after == before + 1 for before, after in itertools.pairwise(numbers))


def tablet_problems(segments: Sequence[Segment]) -> list[Problem]:
    """Report headers of one log that have different tablet ids. Headers have no checksum."""
    counts = Counter(s.header.tablet_id for s in segments)
    if len(counts) < 2:
        return []
    usual = counts.most_common(1)[0][0]
    advice = "move the segment away if it belongs to another tablet; a corrupt header does not affect the entries"
    return [Problem("contradiction", s.sequence, 0,
                    f"the header names tablet {_text(s.header.tablet_id)}, other segments name {_text(usual)}", advice)
            for s in segments if s.header.tablet_id != usual]


def _text(name: bytes) -> str:
    return name.decode("ascii", "backslashreplace")
