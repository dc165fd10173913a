"""The packages in docs/architecture.md are those in the tree, and imports and cimports follow its dependencies."""
from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest
from tidy.sources import MODULES, PACKAGES, ROOT, SOURCES, imports_of, module_of, name_of, ours_of

PAGE = (ROOT / "docs/architecture.md").read_text()
OPEN_TO_ALL = {"errors", "common", "protos"}
FRONT = ""      # a package's own __init__.py and __main__.py
# Each subpackage and the sibling packages that it may import. consensus may import all of kudu_storage.
ARROWS = {
    "kudu_storage": {
        "errors": "", "common": "", "protos": "", "_native": "",
        "table": "_native",
        "changes": "_native table",
        "query": "_native table",
        "row_files": "_native table",
        "fs": "_native",
        "wal": "_native fs",
        "cfile": "_native fs",
        "tablet": "_native table fs cfile",
        "copies": "_native fs wal tablet",
        "replay": "_native table fs wal cfile tablet",
        "bootstrap": "replay",
        "lifecycle": "_native fs wal tablet replay",
        "embedded": "_native table query changes fs wal cfile tablet copies replay lifecycle",
        "directories": "_native table query fs wal tablet embedded",
        "replicated": "_native fs wal tablet copies replay lifecycle",
        "rpc": "_native",
        "rebalancing": "",
        "client": "_native table query changes rebalancing rpc",
        "backup": "_native table changes client",
        "cli": "_native table query row_files fs wal cfile tablet copies replay embedded directories rebalancing rpc "
               "client backup",
    },
    "consensus": {
        "raft": "",
        "transport": "raft",
        "replica": "raft transport",
        "tablet_copy": "transport",
        "tablet": "raft transport replica",
        "security": "",
        "server": "security raft transport replica tablet",
        "tablet_manager": "raft transport replica tablet_copy tablet server",
        "pages": "raft transport replica tablet server tablet_manager",
        "tserver": "security raft transport replica tablet_copy tablet server tablet_manager pages",
        "master": "security raft transport tablet_copy tablet server tablet_manager pages",
        "local": "server master tserver",
    },
}
# What consensus/ takes from native modules itself, because no storage or network package offers it.
NATIVE_IN_CONSENSUS = {
    "base.arena": "the spare chunks of rows, which the memory limit sizes",
    "base.buffer_pool": "the buffers that are kept, which the memory limit sizes",
    "base.crc32c": "checksums of snapshots and of what is copied",
    "base.follow_ups": "work that a callback of the loop leaves for its own end",
    "base.heap": "the allocators of a server's own process",
    "base.loop_time": "the loop's clock without a call of Python",
    "base.timer_wheel": "the deadlines of proposals",
    "messages.consensus_fields": "fields of requests between replicas",
    "messages.consensus_ops": "operations in these requests, as slices",
    "wal.batch": "the buffers that logs keep, for the memory page",
    "wal.entries": "entries that the state machine is given",
    "wal.operations": "operations in a log's batches, as slices",
    "wal.writer": "tokens of what is appended",
}
PURE = {"__future__", "bisect", "collections", "dataclasses", "enum", "typing", "cython", "libc.stdint", "libc.stdlib"}
NETWORK = {"socket", "asyncio", "ssl", "http", "urllib"}


def table_of(heading: str) -> list[list[str]]:
    """The rows of the page's table whose first heading this is."""
    lines = PAGE[PAGE.index(f"\n| {heading} |"):].strip().split("\n\n")[0].splitlines()
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines[2:]]


# Package -> subpackage -> what it opens, in the page's order.
OPENS = {package: {sub.strip("`/"): opens for sub, opens, *_ in table_of(f"`{package}/`")} for package in PACKAGES}
LAYER_OF = {sub: int(layer) for layer, subs in table_of("layer") for sub in re.findall(r"`(\w+)`", subs)}


def place_of(module: str) -> tuple[str, str]:
    """The top-level package and the subpackage of a module."""
    package, sub, *_ = [*module.split("."), FRONT]
    return package, FRONT if sub == "__main__" else sub


def subpackages_in(directory: Path) -> set[str]:
    return {path.parent.name for path in directory.glob("*/__init__.py")}


def require_no_cycle(graph: Mapping[str, set[str]]) -> None:
    try:
        TopologicalSorter({name: targets - {name} for name, targets in graph.items()}).prepare()
    except CycleError as error:
        pytest.fail("an import cycle: " + " <- ".join(error.args[1]))


@pytest.mark.parametrize("package", PACKAGES)
def test_the_page_has_each_package_below_those_that_it_imports(package: str) -> None:
    subs = list(OPENS[package])
    assert set(subs) == subpackages_in(ROOT / package) - OPEN_TO_ALL == ARROWS[package].keys() - OPEN_TO_ALL
    for place, sub in enumerate(subs):
        assert set(ARROWS[package][sub].split()) <= set(subs[:place]), sub


def test_the_page_has_each_native_package_in_a_layer() -> None:
    assert LAYER_OF.keys() == subpackages_in(ROOT / "kudu_storage/_native")


def test_the_functions_and_classes_that_the_page_leads_to_exist() -> None:
    words = {word for path in SOURCES for word in re.findall(r"\w+", path.read_text())}
    for _, answer, *_ in table_of("question"):
        names = [name for name in re.findall(r"`([\w.]+)(?:\(\))?`", answer) if not re.search(r"\.p[yx]\w*$", name)]
        assert {part for name in names for part in name.split(".")} <= words, answer


@pytest.mark.parametrize("path", SOURCES, ids=name_of)
def test_imports_follow_the_arrows(path: Path) -> None:
    package, sub = place_of(module_of(path))
    for name in ours_of(path):
        assert name in MODULES, f"there is no {name}"
        other_package, other = place_of(name)
        if other_package != package:
            assert package == "consensus", "kudu_storage must not import consensus"
        elif sub in OPEN_TO_ALL:
            assert other in {sub, "errors"}, f"{sub} must not import {name}"
        elif other == FRONT:
            assert sub in {FRONT, "client", "cli"}, f"{sub} must not import the package itself"
        elif sub != FRONT:
            assert other in {sub, *OPEN_TO_ALL, *ARROWS[package][sub].split()}, f"{sub} must not import {name}"


@pytest.mark.parametrize("path", [path for path in SOURCES if path.parent.parent.name == "_native"], ids=name_of)
def test_native_modules_import_from_lower_layers(path: Path) -> None:
    sub = path.parent.name
    for name in ours_of(path):
        if name.startswith("kudu_storage._native."):
            other = name.split(".")[2]
            assert other == sub or LAYER_OF[other] < LAYER_OF[sub], f"{sub} must not import from {other}"


def test_no_module_imports_what_imports_it() -> None:
    """Not even within a function, which only hides the cycle. What both need belongs into a module below both."""
    graph: dict[str, set[str]] = defaultdict(set)
    for path in SOURCES:
        graph[module_of(path)] |= ours_of(path, for_annotations=False)
    require_no_cycle(graph)


def test_no_package_imports_what_imports_it() -> None:
    """What a package shares with the modules of its parent belongs in a sibling package."""
    def directory_of(path: Path) -> str:
        return name_of(path if path.parent.parent == ROOT else path.parent)

    graph: dict[str, set[str]] = defaultdict(set)
    for path in SOURCES:
        if path.parent.parent != ROOT:
            graph[directory_of(path)] |= {directory_of(MODULES[name]) for name in ours_of(path)}
    require_no_cycle(graph)


@pytest.mark.parametrize("path", [path for path in SOURCES if ROOT / "consensus/raft" in path.parents], ids=name_of)
def test_the_raft_core_imports_nothing_that_could_act(path: Path) -> None:
    """No clock, random number, file, socket or thread: values, and of the packages below it only OpId."""
    for name in imports_of(path):
        is_ours = name.startswith("consensus.raft") or name == "kudu_storage.common.opid"
        assert is_ours or name in PURE or name.split(".")[0] in PURE, name


def test_consensus_takes_from_native_modules_only_what_is_listed() -> None:
    found = {name for path in SOURCES if ROOT / "consensus" in path.parents for name in ours_of(path)
             if name.startswith("kudu_storage._native")}
    assert found == {f"kudu_storage._native.{name}" for name in NATIVE_IN_CONSENSUS}


def opens_no_sockets(path: Path) -> bool:
    package, sub = place_of(module_of(path))
    return sub in OPEN_TO_ALL or OPENS[package].get(sub) in {"nothing", "files"}


@pytest.mark.parametrize("path", list(filter(opens_no_sockets, SOURCES)), ids=name_of)
def test_only_network_packages_open_sockets(path: Path) -> None:
    # A log's tokens can be awaited; that is all of asyncio that a storage package uses.
    banned = NETWORK - {"asyncio"} if path.name in {"log.py", "log_waiters.py"} else NETWORK
    assert not banned & {name.split(".")[0] for name in imports_of(path)}


def test_the_product_imports_nothing_that_only_tests_have() -> None:
    assert not [path for path in SOURCES for name in imports_of(path)
                if name.split(".")[0] in {"crcmod", "support"} or name.startswith("kudu_storage._native.testing")]


def test_servers_do_not_import_the_embedded_tablet() -> None:
    assert not [path for path in SOURCES if ROOT / "consensus" in path.parents
                and any(name.startswith("kudu_storage.embedded_tablet") for name in ours_of(path))]
