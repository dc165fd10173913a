"""Which methods and optional arguments the client's public API has, and which of them the seeds use.

options.txt lists them all. A long search fails if it has not used one, unless its line gives the reason.
"""
import functools
import inspect
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from kudu_storage import backup
from kudu_storage.client import client
from sim.cluster.features import USED, record_use

_OWNERS = (client.Client, client.Partitioning, client.RangePartition, client.Scanner, client.ScanToken,
           client.ScanTokenBuilder, client.Session, client.Table, client.TableAlterer, backup)


def _functions() -> Iterator[tuple[Any, str, str, Callable[..., object]]]:
    """Each with its owner, its attribute and its name in options.txt."""
    for owner in _OWNERS:
        for attribute, function in inspect.getmembers(owner, inspect.isfunction):
            if not attribute.startswith("_"):
                yield owner, attribute, f"{owner.__name__.rpartition('.')[2]}.{attribute}", function


def _options(function: Callable[..., object]) -> list[str]:
    return [one.name for one in inspect.signature(function).parameters.values()
            if one.default is not one.empty or one.kind is one.VAR_KEYWORD]


def offered() -> list[str]:
    """Such as "Scanner.ordered" and "Scanner.ordered(descending)"."""
    return sorted(name + suffix for _, _, name, function in _functions()
                  for suffix in ("", *(f"({option})" for option in _options(function))))


def install() -> None:
    for owner, attribute, name, function in list(_functions()):
        is_static = isinstance(inspect.getattr_static(owner, attribute), staticmethod)
        setattr(owner, attribute, (staticmethod if is_static else lambda same: same)(_observed(name, function)))


def _observed(name: str, function: Callable[..., object]) -> Callable[..., object]:
    signature, options = inspect.signature(function), _options(function)

    @functools.wraps(function)
    def observed(*arguments: Any, **keywords: Any) -> object:
        if not sys._getframe(1).f_globals["__name__"].startswith("kudu_"):      # The product's own calls do not count.
            record_use(name)
            given = signature.bind(*arguments, **keywords).arguments if options else ()
            for option in filter(given.__contains__, options):
                record_use(f"{name}({option})")
        return function(*arguments, **keywords)

    return observed


def listed() -> dict[str, str]:
    """Each method and option of options.txt, with the reason why no seed need use it, if there is one."""
    reasons: dict[str, str] = {}
    text = Path(__file__).with_suffix(".txt").read_text()
    for name, options, reason in re.findall(r"^(\w+\.\w+)\((.*?)\) *(.*)$", text, re.MULTILINE):
        reasons.setdefault(name, reason)
        reasons.update((f"{name}({option})", reason) for option in re.findall(r"\w+", options))
    return reasons


def missing(counts: Mapping[str, int]) -> list[str]:
    return [name for name, reason in listed().items() if not reason and not counts.get(USED + name)]
