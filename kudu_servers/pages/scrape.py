"""The response to a request for metrics: our own (metrics.py) and those under Kudu's names, filtered and rendered."""
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kudu_servers.pages import metrics
from kudu_servers.pages.kudu_metrics.definitions import Definition
from kudu_servers.pages.kudu_metrics.entities import KuduEntity, Selected, Selection, fits
from kudu_servers.pages.kudu_metrics.formats import json_metric, prometheus_text, schema_fields
from kudu_servers.pages.metrics import Entity
from kudu_servers.pages.renderer import json_rows
from kudu_servers.pages.site import Query, Row, paced
from kudu_storage.errors import InvalidArgument

# Yields a server's entities. It may leave out those that the query's parameter `names` does not ask for.
type Measure = Callable[[Query], Iterable[Entity | KuduEntity]]
_TRUE: Final = ("1", "t", "true", "y", "yes")
_OWN_LEVEL: Final = "info"


def wants_kudus(query: Query) -> bool:
    """Whether a request asks for the metrics under Kudu's names."""
    return query.get("names") != "own"


def as_prometheus(measure: Measure, query: Query) -> bytes:
    own, kudus = _selected(measure, {**query, "merge_rules": ""})
    return b"".join([metrics.for_prometheus(own), *(prometheus_text(entity).encode() for entity in paced(kudus))])


def as_json(measure: Measure, query: Query) -> str:
    own, kudus = _selected(measure, query)
    return json_rows(_joined(own, kudus, schema=query.get("include_schema", "").lower() in _TRUE,
                             raw_histograms=query.get("include_raw_histograms", "").lower() in _TRUE))


def _selected(measure: Measure, query: Query) -> tuple[list[Entity], Iterator[Selected]]:
    selection, names = Selection.of(query), query.get("names", "all")
    if names not in ("all", "own", "kudu"):
        raise InvalidArgument(f"the query parameter `names` must be all, own or kudu, not {names!r:.80}")
    wants_own = names != "kudu" and _OWN_LEVEL in selection.levels and not selection.merge_rules
    own, kudus = [], []
    for entity in paced(measure(query)):
        if isinstance(entity, KuduEntity):
            kudus.append(entity)
        elif wants_own and (entity := _filtered(entity, selection)).values:
            own.append(entity)
    return own, selection.apply(paced(kudus))


def _filtered(entity: Entity, selection: Selection) -> Entity:
    """Filter one of our own entities. `ids` matches any of its labels, and `metrics` the names that Prometheus sees."""
    kind, labels, values = entity
    if not selection.admits(kind, ",".join(labels.values()), labels):
        values = {}
    elif selection.metrics:
        values = {name: value for name, value in values.items() if fits(f"kudu_{kind}_{name}", selection.metrics)}
    return Entity(kind, labels, values)


def _joined(own: list[Entity], kudus: Iterable[Selected], *, schema: bool, raw_histograms: bool) -> Iterator[Row]:
    """Yield the entities. A tablet or table appears once, with both kinds of metrics: collectors index them by id."""
    def row_of(entity: Selected) -> Row:
        attributes = {} if entity.attributes is None else {"attributes": entity.attributes}
        return {"type": entity.type, "id": entity.id, **attributes,
                "metrics": [json_metric(name, *metric, schema=schema, raw_histograms=raw_histograms)
                            for name, metric in entity.metrics.items()]}

    left = {(entity.type, entity.id): entity for entity in kudus}
    for entity in own:
        row = metrics.for_json(entity)
        if schema:
            for metric in row["metrics"]:
                metric |= schema_fields(metric["name"], _own_definition(entity, metric["name"]))
        if (same := left.pop((row["type"], row["id"]), None)) is not None:
            other = row_of(same)
            row["attributes"] = row["attributes"] | other["attributes"]
            row["metrics"] = list({metric["name"]: metric for metric in row["metrics"] + other["metrics"]}.values())
        yield row
    yield from map(row_of, left.values())


def _own_definition(entity: Entity, name: str) -> Definition:
    unit = next((unit for unit in ("bytes", "seconds") if unit in name), "units")
    return Definition(metrics.type_of(name, entity.values[name]), unit, _OWN_LEVEL, metrics.HELP[entity.type][name])
