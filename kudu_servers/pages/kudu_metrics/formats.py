"""Kudu's JSON and Prometheus formats of its metrics. Pure."""
import re
from collections import Counter
from typing import Any, Final

from kudu_servers.pages.kudu_metrics.definitions import Definition
from kudu_servers.pages.kudu_metrics.entities import Mean, Selected, Value
from kudu_servers.pages.kudu_metrics.histograms import PER_SECOND, QUANTILES, estimates_s, quantiles_s
from kudu_storage._native.base import Durations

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
