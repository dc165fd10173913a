"""Formats pytest-benchmark's results, whose times are seconds per entry, as rates. Pure: opens nothing."""
from typing import Any

Result = dict[str, Any]


def rate_tables(results: list[Result]) -> dict[str, list[str]]:
    """Return the lines of each group's table. A result with a `path` is a saved one, and adds a column."""
    groups: dict[str, list[dict[str, str]]] = {}
    for result in results:
        if not result["path"]:
            saved = [other for other in results if other["path"] and other["fullname"] == result["fullname"]]
            groups.setdefault(result["group"], []).append(_row(result, saved))
    return {title: _aligned(rows) for title, rows in groups.items()}


def _row(result: Result, saved: list[Result]) -> dict[str, str]:
    info, rate = result["extra_info"], 1 / result["median"]
    limit, entry_mb = info["limit_entries_per_s"], info["entry_bytes"] / 1e6
    row = {"": result["param"], "entries/s": f"{rate:,.0f}", "MB/s": f"{rate * entry_mb:,.1f}"}
    if limit is not None:
        row |= {"C entries/s": f"{limit:,.0f}", "C MB/s": f"{limit * entry_mb:,.1f}",
                "ours / C": "{:.2f} ({:.2f}-{:.2f})".format(*info["over_limit"]),
                "floor / C": "" if info.get("floor") is None else f"{info['floor']:.2f}"}
    if "hit_rate" in info:
        row |= {"hits": f"{info['hit_rate']:.0%}", "best hits": f"{info['best_hit_rate']:.0%}",
                "cache MiB": f"{info['cache_peak_bytes'] / 2**20:.1f} of {info['cache_limit_bytes'] / 2**20:.0f}",
                "peak MiB": f"{info['memory_rise_bytes'] / 2**20:.1f}"}
    return row | {f"now / {other['source'][:12]}": f"{rate * other['median']:.2f}" for other in saved}


def _aligned(rows: list[dict[str, str]]) -> list[str]:
    heads = {head: head for row in rows for head in row}
    widths = {head: max(len(row.get(head, "")) for row in [heads, *rows]) for head in heads}
    return ["  ".join(row.get(head, "").rjust(width) if head else row[head].ljust(width)
                      for head, width in widths.items()) for row in [heads, *rows]]
