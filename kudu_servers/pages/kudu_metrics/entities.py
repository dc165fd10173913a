"""Kudu's metric entities, and the query parameters that filter and merge them. Pure."""
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from kudu_servers.pages.kudu_metrics.definitions import LEVELS, Definition, definition_of
from kudu_storage._native.base import Durations
from kudu_storage.errors import InvalidArgument


class Mean(NamedTuple):
    """The value of a gauge that is a weighted average."""

    total_sum: float
    total_count: float

    @property
    def value(self) -> float:
        return self.total_sum / self.total_count if self.total_count else 0.0


type Value = int | str | Mean | Durations


class KuduEntity(NamedTuple):
    """A server, tablet or table, with its values by the names in definitions.py."""

    type: str
    id: str
    attributes: Mapping[str, str]
    values: Mapping[str, Value]


class Selected(NamedTuple):
    """An entity with the metrics that a request has asked for. One that was merged has no attributes."""

    type: str
    id: str
    attributes: Mapping[str, str] | None
    metrics: dict[str, tuple[Definition, Value]]


@dataclass(frozen=True, slots=True)
class Selection:
    """Kudu's query parameters. Each filter has substrings in lower case, of which one must match.

    Attributes:
        merge_rules: For a type of entity, the type that it is merged to, and the attribute that becomes its id.
    """

    types: list[str]
    ids: list[str]
    metrics: list[str]
    attributes: list[tuple[str, str]]
    levels: tuple[str, ...]
    merge_rules: dict[str, tuple[str, str]]

    @classmethod
    def of(cls, query: Mapping[str, str]) -> Selection:
        """Parse the parameters. Raises InvalidArgument. As in Kudu, an unknown level or a malformed rule is ignored."""
        def parts(key: str) -> list[str]:
            return [part for part in query.get(key, "").split(",") if part]

        attributes, level = parts("attributes"), query.get("level", "").lower()
        if len(attributes) % 2:
            raise InvalidArgument("the query parameter `attributes` must have pairs of a name and a value, as in "
                                  "attributes=table_name,visits")
        types, ids, metrics = ([part.lower() for part in parts(key)] for key in ("types", "ids", "metrics"))
        lowest = next((at for at, name in enumerate(LEVELS) if level in name), 0)
        rules = [rule.split("|") for rule in reversed(parts("merge_rules"))]
        return cls(types, ids, metrics, list(zip(attributes[::2], map(str.lower, attributes[1::2]), strict=True)),
                   LEVELS[lowest:], {rule[0]: (rule[1], rule[2]) for rule in rules if len(rule) == 3})

    def admits(self, kind: str, entity_id: str, attributes: Mapping[str, str]) -> bool:
        """Whether an entity passes the filters `types`, `ids` and `attributes`."""
        return fits(kind, self.types) and fits(entity_id, self.ids) and (not self.attributes or any(
            part in attributes.get(name, "").lower() for name, part in self.attributes))

    def apply(self, entities: Iterable[KuduEntity]) -> Iterator[Selected]:
        """Filter the entities and their metrics, and merge them if there are rules."""
        merged: dict[tuple[str, str], Selected] = {}
        for entity in entities:
            if not self.admits(entity.type, entity.id, entity.attributes) or not (metrics := self._metrics_of(entity)):
                continue
            if not self.merge_rules:
                yield Selected(entity.type, entity.id, entity.attributes, metrics)
            elif (key := self._merged_key(entity)) is not None:
                totals = merged.setdefault(key, Selected(*key, None, {})).metrics
                for name, (definition, value) in metrics.items():
                    totals[name] = definition, _merged(definition, totals[name][1], value) if name in totals else value
        yield from merged.values()

    def _metrics_of(self, entity: KuduEntity) -> dict[str, tuple[Definition, Value]]:
        values = {**entity.values, f"merged_entities_count_of_{entity.type}": 1} if self.merge_rules else entity.values
        return {name: (definition, value) for name, value in values.items()
                if (not self.metrics or fits(name, self.metrics))
                and (definition := definition_of(entity.type, name)).level in self.levels}

    def _merged_key(self, entity: KuduEntity) -> tuple[str, str] | None:
        if entity.type not in self.merge_rules:
            return entity.type, entity.id
        kind, attribute = self.merge_rules[entity.type]
        return (kind, entity.attributes[attribute]) if attribute in entity.attributes else None


def fits(text: str, parts: list[str]) -> bool:
    """Whether the text passes a filter. An empty filter passes everything."""
    return not parts or any(part in text.lower() for part in parts)


def _merged(definition: Definition, one: Value, other: Value) -> Value:
    match one, other:
        case int(), int():
            return max(one, other) if definition.merges_to_max else one + other
        case Mean(), Mean():
            return Mean(one.total_sum + other.total_sum, one.total_count + other.total_count)
        case Durations(), Durations():
            total = one.copy()
            total.add_growth(Durations(), other)
            return total
    return ", ".join(sorted({*str(one).split(", "), str(other)}))
