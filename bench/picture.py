"""Draws the README's picture, docs/benchmarks.svg, from the figures in bench/README.md.

Run it after you have changed one of those figures. It measures nothing.
"""
import argparse
import math
import re
from collections.abc import Iterator
from typing import NamedTuple
from xml.sax.saxutils import escape

from bench import ROOT

PAGE, PICTURE = ROOT / "bench/README.md", ROOT / "docs/benchmarks.svg"
FIGURE = re.compile(r"(\d+\.?\d*) \((\d+\.?\d*)(?:–| to )(\d+\.?\d*)\)")


class Bar(NamedTuple):
    """A comparison, whose ratio is the first figure with a spread after each text of `place` in turn."""

    workload: str
    other: str
    place: tuple[str, ...]      # It begins with a heading.
    is_time: bool = False       # The page has our time over the other's, and not our rate.


class Ratio(NamedTuple):
    median: float
    least: float
    greatest: float


GROUPS = {
    "Log": [
        Bar("Appends in batches, no fsync", "LMDB", ("Appends and reads", "Beside LMDB")),
        Bar("Appends in batches, no fsync", "one C thread", ("Appends and reads", "| 16 entries of 1 KiB in a list |")),
        Bar("Synced appends of four processes", "SQLite", ("Several processes", "| four processes |"))],
    "Tablet": [
        Bar("Bulk inserts, no fsync, in CPU time", "SQLite", ("Against sqlite3", "| insert, from Arrow")),
        Bar("Reads by key, in CPU time", "SQLite", ("Against sqlite3", "| read by key |")),
        Bar("Synced writes of four processes", "SQLite", ("Several processes", "| four processes |", ") |")),
        Bar("Replay of a log of wide rows", "Kudu", ("Replay", "| wide:"))],
    "Node": [Bar("Synced writes, one at a time", "dqlite", ("Against dqlite", "| writes per second, one at a time"))],
    "RaftReplica": [
        Bar("Synced writes of a client, 64 in flight", "etcd",
            ("Replicas against etcd and a C program", "`consensus.connect()`", "| 64 calls in flight |", ") |"))],
    "Cluster": [
        Bar("Loading three replicas, no fsync", "Kudu", ("Tablet servers", "| `perf loadgen`")),
        Bar("A table scan", "Kudu", ("Tablet servers", "| `perf table_scan`")),
        Bar("TPC-H through DuckDB", "Parquet files", ("TPC-H through DuckDB", "| geometric mean"), is_time=True)],
}

WIDTH, ROW_HEIGHT, GROUP_GAP, TOP = 860, 24, 10, 84
AXIS_LEFT, AXIS_RIGHT = 470, 785
FASTER, SLOWER, INK, MUTED, GRID = "#5b9bd5", "#e69f00", "#1f2328", "#59636e", "#d8dee4"


def ratio_of(bar: Bar, page: str) -> Ratio:
    """Return our speed over the other system's, as the page states it."""
    heading, *texts = bar.place
    rest = page.partition(f"# {heading}\n")[2].partition("\n#")[0]
    for text in texts:
        rest = rest.partition(text)[2]
    if not (found := FIGURE.search(rest.partition("\n")[0])):
        raise LookupError(f"bench/README.md has no figure with a spread after {bar.place}")
    median, least, greatest = map(float, found.groups())
    return Ratio(1 / median, 1 / greatest, 1 / least) if bar.is_time else Ratio(median, least, greatest)


def text_at(x: float, y: float, words: str, color: str = INK, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" fill="{color}"{style}>{escape(words)}</text>'


def elements_of(ratios: dict[Bar, Ratio], bottom: int) -> Iterator[str]:
    lowest = math.floor(math.log2(min(1, *(ratio.least for ratio in ratios.values()))))
    highest = math.ceil(math.log2(max(2, *(ratio.greatest for ratio in ratios.values()))))

    def x_of(ratio: float) -> int:
        return round(AXIS_LEFT + (AXIS_RIGHT - AXIS_LEFT) * (math.log2(ratio) - lowest) / (highest - lowest))

    bold = ' font-weight="bold"'
    yield text_at(16, 22, "Speed of kudu-storage over that of another system", style=f'{bold} font-size="16"')
    yield text_at(16, 44, "A bar is the median of alternating rounds on two cores, and its line is their spread. "
                          "Right of 1, kudu-storage is faster.", MUTED)
    for power in range(lowest, highest + 1):
        x = x_of(2.0 ** power)
        yield f'<path d="M{x} {TOP - 2}V{bottom}" stroke="{GRID if power else MUTED}"/>'
        tick = str(2 ** power) if power >= 0 else f"1/{2 ** -power}"
        yield text_at(x, TOP - 12, tick, MUTED, ' text-anchor="middle"')
    y = TOP + ROW_HEIGHT // 2
    for group, bars in GROUPS.items():
        yield text_at(16, y, group, style=bold)
        for bar in bars:
            ratio = ratios[bar]
            left, right = sorted((x_of(1), x_of(ratio.median)))
            yield text_at(112, y, bar.workload)
            yield text_at(372, y, bar.other, MUTED)
            yield (f'<rect x="{left}" y="{y - 8}" width="{right - left}" height="16" '
                   f'fill="{FASTER if ratio.median >= 1 else SLOWER}"/>')
            yield f'<path d="M{x_of(ratio.least)} {y}H{x_of(ratio.greatest)}" stroke="{INK}"/>'
            yield text_at(WIDTH - 16, y, f"{ratio.median:.1f} ×", style=f'{bold} text-anchor="end"')
            y += ROW_HEIGHT
        y += GROUP_GAP


def picture_of(page: str) -> str:
    """Return the SVG. It has its own background, so that it can be read on a dark page too."""
    ratios = {bar: ratio_of(bar, page) for bars in GROUPS.values() for bar in bars}
    bottom = TOP + ROW_HEIGHT * len(ratios) + GROUP_GAP * (len(GROUPS) - 1)
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + 14}" '
        f'viewBox="0 0 {WIDTH} {bottom + 14}" font-family="Helvetica, Arial, sans-serif" font-size="13">',
        "<!-- `python bench picture` draws this from bench/README.md. -->",
        '<rect width="100%" height="100%" fill="#fff"/>', *elements_of(ratios, bottom), "</svg>\n"])


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    PICTURE.write_text(picture_of(PAGE.read_text("utf-8")), "utf-8")
