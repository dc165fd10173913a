"""docs/reference/protocols.md lists the differences between the tables' signatures. Run this file to print the list."""
import inspect
from collections import defaultdict
from pathlib import Path

from kudu_storage import AsyncTablet, Tablet
from kudu_storage.client import Table, aio

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/protocols.md"


def names_of(cls):
    return {name for name in dir(cls) if not name.startswith("_")}


def arguments_of(cls, name):
    """The arguments of a method, with their positions and defaults."""
    parameters = inspect.signature(getattr(cls, name)).parameters.values() if callable(getattr(cls, name)) else ()
    return {one.name: ("" if one.kind is one.KEYWORD_ONLY else position, one.default)
            for position, one in enumerate(parameters)}


def listed(names):
    return ", ".join(f"`{name}`" for name in sorted(names))


def differences():
    methods = defaultdict(set)
    for embedded, remote in ((Tablet, Table), (AsyncTablet, aio.Table)):
        for name in names_of(embedded) & names_of(remote):
            here, there = arguments_of(embedded, name), arguments_of(remote, name)
            for argument in here.keys() | there.keys():
                if here.get(argument) != there.get(argument):
                    sides = (f"`{side[argument][1]!r}`" if argument in side else "absent" for side in (here, there))
                    methods[argument, *sides].add(name)
    common = names_of(Tablet) & names_of(Table)
    return "\n".join([
        "| Argument | Tablet | Cluster | Methods |", "| --- | --- | --- | --- |",
        *(f"| `{argument}` | {here} | {there} | {listed(names)} |"
          for (argument, here, there), names in sorted(methods.items())), "",
        f"- Only a tablet has {listed(names_of(Tablet) - common)}.",
        f"- Only a cluster's table has {listed(names_of(Table) - common)}.",
        f"- The tables for asyncio lack {listed(common - (names_of(AsyncTablet) & names_of(aio.Table)))}."])


def test_the_page_has_the_differences_between_the_signatures():
    assert PAGE.read_text().split("<!-- generated -->")[1].split("<!-- end -->")[0].strip() == differences()


if __name__ == "__main__":
    print(differences())
