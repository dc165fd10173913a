"""Kudu's JSON and Prometheus formats of its metrics. Pure."""
import re
from bisect import bisect_left
from collections import Counter
from itertools import accumulate
from math import ceil
from typing import Any, Final

from kudu_servers.pages.kudu_metrics.definitions import Definition
from kudu_servers.pages.kudu_metrics.entities import Mean, Selected, Value
from kudu_storage._native.base import BOUNDS_S, Durations

# The fields of Kudu's histograms, estimated from buckets whose bounds double.
# The count, the sum and the mean are exact. Every other field is a value from the right bucket, so it is off by less
# than a factor of two, unless it is below 16 microseconds or above 17 seconds.

# The JSON field of each quantile.
QUANTILES: Final = {"min": 0, "percentile_75": 0.75, "percentile_95": 0.95, "percentile_99": 0.99,
                    "percentile_99_9": 0.999, "percentile_99_99": 0.9999, "max": 1}
PER_SECOND: Final = {"microseconds": 1e6, "milliseconds": 1e3, "seconds": 1.0}
_RANGES_S: Final = tuple(zip((0.0, *BOUNDS_S), BOUNDS_S, strict=False))
_NO_QUANTILES: Final = dict.fromkeys(QUANTILES, 0.0)


def estimates_s(durations: Durations) -> list[tuple[float, int]]:
    """Return a duration and the count for each bucket that is not empty, in ascending order.

    All durations are at the same position within their buckets, which is chosen so that they add up to the known sum.
    So a single duration is reported exactly, and the mean is between the lowest and the highest.
    """
    *counts, overflow_count = durations.counts
    used = [(low, high, count) for (low, high), count in zip(_RANGES_S, counts, strict=True) if count]
    least_s = sum(low * count for low, _, count in used)
    room_s = sum((high - low) * count for low, high, count in used)
    position = 0.5 if overflow_count or not used else min(max((durations.total_s - least_s) / room_s, 0), 1)
    found = [(low + position * (high - low), count) for low, high, count in used]
    if overflow_count:
        rest_s = durations.total_s - least_s - position * room_s
        found.append((max(rest_s / overflow_count, BOUNDS_S[-1]), overflow_count))
    return found


def quantiles_s(durations: Durations) -> dict[str, float]:
    """Return the quantiles by field. As in Kudu, those of an empty histogram are 0."""
    if not durations.total_s:
        return _NO_QUANTILES
    found = estimates_s(durations)
    ranks = list(accumulate(count for _, count in found))
    if not ranks:       # copied while its first duration was being added
        return _NO_QUANTILES
    return {field: found[bisect_left(ranks, ceil(share * ranks[-1]))][0] for field, share in QUANTILES.items()}


MASTER: Final = "kudu.master"
TABLET_SERVER: Final = "kudu.tabletserver"
_SERVER_PREFIXES: Final = {MASTER: "kudu_master_", TABLET_SERVER: "kudu_tserver_"}
_NOT_IN_NAMES: Final = re.compile(r"\W", re.ASCII)


def json_metric(name: str, definition: Definition, value: Value, *, schema: bool, raw_histograms: bool
                ) -> dict[str, Any]:
    """Return one metric. The options are the query parameters `include_schema` and `include_raw_histograms`."""
    row: dict[str, Any] = {"name": name, **schema_fields(name, definition)} if schema else {"name": name}
    if isinstance(value, Durations):
        row |= _json_histogram(value, PER_SECOND[definition.unit], raw_histograms)
    elif isinstance(value, Mean):
        row |= {"value": value.value, **value._asdict()}
    else:
        row["value"] = value
    return row


def schema_fields(name: str, definition: Definition) -> dict[str, str]:
    return {"label": name.replace("_", " ").capitalize(), "type": definition.type, "unit": definition.unit,
            "description": definition.help, "level": definition.level}


def _json_histogram(durations: Durations, scale: float, is_raw: bool) -> dict[str, Any]:
    count, total = durations.count, durations.total_s * scale
    row: dict[str, Any] = {"total_count": count, "total_sum": round(total), "mean": total / count if count else 0,
                           **{field: round(seconds * scale) for field, seconds in quantiles_s(durations).items()}}
    if is_raw and count:
        counts: Counter[int] = Counter()
        for seconds, some in estimates_s(durations):
            counts[round(seconds * scale)] += some
        row |= {"values": list(counts), "counts": list(counts.values())}
    return row


def prometheus_text(entity: Selected) -> str:
    """Return an entity's series. Kudu puts the id of a tablet or table into their names, so each series is a family of
    its own. These have no HELP lines, which would be a third of the text."""
    server_prefix = _SERVER_PREFIXES.get(entity.id) if entity.type == "server" else None
    prefix = server_prefix or _NOT_IN_NAMES.sub("_", f"kudu_{entity.type}_{entity.id}_")
    lines = []
    for short_name, (definition, value) in entity.metrics.items():
        if isinstance(value, str):
            continue
        name, unit = prefix + short_name, f'unit_type="{definition.unit}"'
        if server_prefix:
            lines.append(f"# HELP {name} {definition.help}\n")
        if isinstance(value, Durations):
            scale = PER_SECOND[definition.unit]
            lines.append(f"# TYPE {name} summary\n")
            lines += [f'{name}{{{unit}, quantile="{QUANTILES[field]}"}} {round(seconds * scale)}\n'
                      for field, seconds in quantiles_s(value).items()]
            lines.append(f"{name}_sum {round(value.total_s * scale)}\n{name}_count {value.count}\n")
        elif isinstance(value, Mean):
            lines.append(f"# TYPE {name} gauge\n{name}{{{unit}}} {value.value}\n"
                         f"{name}_count{{{unit}}} {value.total_count}\n{name}_sum{{{unit}}} {value.total_sum}\n")
        else:
            lines.append(f"# TYPE {name} {definition.type}\n{name}{{{unit}}} {value}\n")
    return "".join(lines)
