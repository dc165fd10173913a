"""Advice to an operator, as the doctor and commands that have failed give it. Pure."""
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

_NAMES_SHOWN: Final = 5


class Command(NamedTuple):
    """A command of this package: its name, such as "tserver unregister", and its unquoted arguments and flags."""

    name: str
    arguments: Sequence[str]
    flags: Sequence[str] = ()
    is_offline: bool = False


class Step(NamedTuple):
    """Advice in full sentences, and the commands that carry it out."""

    text: str
    commands: Sequence[Command] = ()


def listed(names: Iterable[str]) -> str:
    """Join the first few of the distinct names, sorted, for a sentence."""
    found = sorted(set(names))
    if len(found) > _NAMES_SHOWN:
        found[_NAMES_SHOWN:] = [f"{len(found) - _NAMES_SHOWN:,} more"]
    return " and ".join(filter(None, (", ".join(found[:-1]), *found[-1:])))
