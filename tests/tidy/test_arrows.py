"""The packages in docs/architecture.md are those in the tree, and imports and cimports follow its dependencies."""
import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest
from tidy.native_modules import EXTENSIONS
from tidy.sources import MODULES, PACKAGES, ROOT, SOURCES, imports_of, module_of, name_of, ours_of, syntax_of

pytestmark = pytest.mark.shared_fork        # Each source is parsed only once.
PAGE = (ROOT / "docs/architecture.md").read_text()
# The lowest modules of kudu_storage, which every package may import. Each imports only those before it.
OPEN_TO_ALL = ("errors", "common", "common.process", "common.protos", "schema", "common.background")
FRONT = ""      # a module that only exports names, and __main__.py
# Each subpackage, or part of one that stands above the rest of it, and the others that it may import.
ARROWS = {
    "kudu_storage": {
        "_native": "",
        "table": "_native",
        "table.changes": "_native table",
        "table.row_files": "_native table",
        "table.sql": "_native table table.row_files",
        "fs": "_native",
        "wal": "_native fs",
        "tablet": "_native table fs",
        "tablet.bootstrap": "_native table fs wal tablet",
        "tablet.scrub": "_native fs wal tablet tablet.bootstrap",
        "tablet.replica": "_native table fs wal tablet tablet.bootstrap",
        "tablet.expiry": "_native table tablet",
        "tablet.backends": "_native table table.changes fs wal tablet tablet.bootstrap tablet.scrub tablet.replica "
                           "tablet.expiry",
        "recovery": "_native table fs wal tablet tablet.bootstrap tablet.scrub tablet.replica tablet.backends",
        "replay": "_native fs wal tablet tablet.bootstrap recovery",
        "embedded": "_native table table.changes table.sql fs wal tablet tablet.replica tablet.expiry tablet.backends "
                    "recovery",
        "embedded.directories": "_native table table.sql fs wal tablet tablet.backends embedded",
        "rpc": "_native",
        "client": "_native table table.changes table.sql rpc",
        "client.admin": "_native table rpc client",
        "client.backup": "_native table table.changes fs client client.admin",
        "cli": "",      # It may import all.
    },
    "consensus": {
        "raft": "",
        "transport": "raft",
        "member": "raft transport",
        "replica": "raft transport member",
        "client": "transport member replica",
    },
    "kudu_servers": {
        "tablet_copy": "",
        "tablet_replica": "",
        "security": "",
        "base": "security tablet_replica",
        "tablet_manager": "tablet_copy tablet_replica base",
        "pages": "tablet_replica base tablet_manager",
        "tserver": "security tablet_copy tablet_replica base tablet_manager pages",
        "master": "security tablet_copy tablet_replica base tablet_manager pages",
        "local": "base master tserver",
        "node": "tablet_replica base tablet_manager tserver master",
    },
}
STORAGE_FOR_CONSENSUS = {*OPEN_TO_ALL, "_native", "fs", "wal", "tablet.scrub", "rpc"}
ONLY_IN_PICKLES = {"kudu_storage.embedded.shared.tablet", "kudu_storage.wal.shared.log"}
# What the upper packages take from native modules themselves, because no storage or network package offers it.
NATIVE_IN = {
    "consensus": {
        "base.crc32c": "checksums of snapshots",
        "base.follow_ups": "work that a callback of the loop leaves for its own end",
        "base.hybrid_clock": "the timestamps of operations",
        "base.loop_time": "the loop's clock without a call of Python",
        "base.timer_wheel": "the deadlines of proposals",
        "encoding.canonical_field": "the usual forms of requests between replicas",
        "encoding.cursor": "the reading of those requests",
        "encoding.fields": "fields that Kudu's messages do not declare",
        "encoding.protobuf_writer": "the writing of those requests",
        "wal.batch": "the cached batches from which requests take operations",
        "wal.entries": "entries that the state machine is given",
        "wal.entry": "the types of operations",
        "wal.operations": "operations in a log's batches, as slices",
        "wal.segment": "the batches from the disk from which requests take operations",
        "wal.writer": "tokens of what is appended",
    },
    "kudu_servers": {
        "base.arena": "the spare chunks of rows, which the memory limit sizes",
        "base.buffer_pool": "the buffers that are kept, which the memory limit sizes",
        "base.crc32c": "checksums of what is copied",
        "base.durations": "the histograms of metrics",
        "base.follow_ups": "work that a callback of the loop leaves for its own end",
        "base.heap": "the allocators of a server's own process",
        "base.hybrid_clock": "the timestamps of writes and scans",
        "base.lock_file": "the lock of a node's directory, which a fork does not inherit",
        "base.loop_time": "the loop's clock without a call of Python",
        "base.uninterrupted": "whether gevent has patched the threads",
        "encoding.fields": "the chunks of a tablet copy, which are sent without being copied",
        "rows.layout": "the columns of a node's local lookups",
        "rows.wanted_keys": "the keys and requests of those lookups",
        "scans.point_reader": "their rows",
        "wal.batch": "the buffers that logs keep, for the memory page",
        "wal.huge_pages": "the batches that malloc does not count, for the memory limit",
        "wal.log_caches": "the limit that the caches of all logs share",
    },
}
PURE = {"bisect", "collections", "dataclasses", "enum", "typing", "cython", "libc.stdint", "libc.stdlib"}
NETWORK = {"socket", "asyncio", "ssl", "http", "urllib"}


def table_of(heading: str, page: str = PAGE) -> list[list[str]]:
    """The rows of the page's table whose first heading this is."""
    lines = page[page.index(f"\n| {heading} |"):].strip().split("\n\n")[0].splitlines()
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines[2:]]


# Package -> subpackage -> what it opens, in the page's order.
OPENS = {package: {sub.strip("`/"): opens for sub, opens, *_ in table_of(f"`{package}/`")} for package in PACKAGES}
# Extension module -> the directories that it includes, in the page's order.
NATIVE = {module.strip("`"): set(re.findall(r"`(\w+)/`", parts)) for module, parts in table_of("module")}


def only_exports(path: Path) -> bool:
    body = syntax_of(path).body if path.suffix == ".py" else []
    return "\n__all__ = " in path.read_text() and bool(body) and all(
        isinstance(node, ast.Expr | ast.Import | ast.ImportFrom | ast.Assign) for node in body)


def place_of(module: str) -> tuple[str, str]:
    """The top-level package of a module, and its subpackage or the part of it that ARROWS names."""
    package, sub, part, *_ = [*module.split("."), FRONT, FRONT]
    if f"{sub}.{part}" in (*OPEN_TO_ALL, *ARROWS[package]):
        return package, f"{sub}.{part}"
    return package, sub if sub in (*OPEN_TO_ALL, *ARROWS[package]) else FRONT


def subpackages_in(directory: Path) -> set[str]:
    return {path.parent.name for path in directory.glob("*/__init__.py")}


def require_no_cycle(graph: Mapping[str, set[str]]) -> None:
    try:
        TopologicalSorter({name: targets - {name} for name, targets in graph.items()}).prepare()
    except CycleError as error:
        pytest.fail("an import cycle: " + " <- ".join(error.args[1]))


def imports_within(directory: str = "") -> list[tuple[str, str]]:
    """Each module in this directory with each module of this project that it imports."""
    return [(module_of(path), name) for path in SOURCES if ROOT / directory in path.parents
            for name in sorted(ours_of(path))]


def require_none(imports: Iterable[tuple[str, str]]) -> None:
    wrong = [f"{module} must not import {name}" for module, name in imports]
    assert not wrong, "\n".join(wrong)


def test_the_page_has_each_package_below_those_that_it_imports() -> None:
    for package in PACKAGES:
        order, arrows = list(OPENS[package]), ARROWS[package]
        assert set(order) == subpackages_in(ROOT / package) == {
            sub.split(".")[0] for sub in arrows} | ({"common", "schema"} if package == "kudu_storage" else set())
        assert not [(sub, other) for sub, others in arrows.items() for other in others.split()
                    if order.index(other.split(".")[0]) > order.index(sub.split(".")[0])]


def test_the_reference_shows_objects_under_modules_that_only_export_names() -> None:
    shown = {name for page in (ROOT / "docs/reference").glob("*.md")
             for name in re.findall(r"^::: (\S+)", page.read_text(), re.MULTILINE)} - MODULES.keys()
    homes = {name.rpartition(".")[0] for name in shown}
    assert {home for home in homes if not only_exports(MODULES[home])} == {
        "kudu_storage.client",          # install_as_kudu() needs the package itself.
        "kudu_storage.client.client",   # kudu-python has its classes under this name.
        "kudu_storage.client.aio"}


def test_the_page_has_each_native_module_with_its_directories() -> None:
    assert {name.removeprefix("kudu_storage._native."): {path.parent.name for path in files} - {"_native"}
            for name, files in EXTENSIONS.items() if name.startswith("kudu_storage._native.")} == NATIVE


def test_the_functions_and_classes_that_the_page_leads_to_exist() -> None:
    words = {word for path in SOURCES for word in re.findall(r"\w+", path.read_text())}
    for _, response, *_ in table_of("question", (ROOT / "docs/internals/code_map.md").read_text()):
        names = [name for name in re.findall(r"`([\w.]+)(?:\(\))?`", response) if not re.search(r"\.p[yx]\w*$", name)]
        assert {part for name in names for part in name.split(".")} <= words, response


def test_each_imported_module_exists_under_that_name() -> None:
    require_none((module, name) for module, name in imports_within() if name not in MODULES)


def height_of(module: str) -> int:
    """The commands sit on top of the three packages."""
    is_command = module == "kudu_storage.__main__" or place_of(module) == ("kudu_storage", "cli")
    return len(PACKAGES) if is_command else PACKAGES.index(place_of(module)[0])


def test_the_three_packages_import_one_way() -> None:
    require_none((module, name) for module, name in imports_within()
                 if height_of(name) > height_of(module))


def test_no_stub_leads_upwards() -> None:
    above = {"kudu_storage": "consensus|kudu_servers", "consensus": "kudu_servers"}
    found = {module_of(path) for package, names in above.items() for path in (ROOT / package).rglob("*.pyi")
             if re.search(rf"^(from|import) ({names})\b", path.read_text(), re.MULTILINE)}
    assert not found


def test_consensus_imports_only_storage_and_rpc() -> None:
    require_none((module, name) for module, name in imports_within("consensus")
                 if place_of(name)[0] == "kudu_storage" and place_of(name)[1] not in STORAGE_FOR_CONSENSUS)


def test_servers_import_neither_the_embedded_tablet_nor_the_replica_library() -> None:
    require_none((module, name) for module, name in imports_within("kudu_servers")
                 if place_of(name) in {("kudu_storage", "embedded"), ("consensus", "replica")}
                 and module != "kudu_servers.node.adoption")


def follows_an_arrow(module: str, name: str) -> bool:
    (package, sub), (other_package, other) = place_of(module), place_of(name)
    if other_package != package or sub in {FRONT, other, "cli"} or only_exports(MODULES[module]) \
            or module in ONLY_IN_PICKLES:
        return True
    if sub == "common.background" and name.startswith("kudu_storage._native.base."):
        return True
    if sub in OPEN_TO_ALL:
        return other in OPEN_TO_ALL[:OPEN_TO_ALL.index(sub)]
    return other in {*OPEN_TO_ALL, *ARROWS[package][sub].split()}


def test_imports_within_a_package_follow_the_arrows() -> None:
    require_none(pair for pair in imports_within() if not follows_an_arrow(*pair))


def test_native_modules_import_from_lower_layers() -> None:
    layer_of = {name: layer for layer, (module, parts) in enumerate(NATIVE.items()) for name in (module, *parts)}
    native = [(module, name, module.split(".")[2], name.split(".")[2])
              for module, name in imports_within("kudu_storage/_native")
              if module.count(".") > 1 and name.startswith("kudu_storage._native.")]
    require_none((module, name) for module, name, sub, other in native if layer_of[other] > layer_of[sub])


def test_no_module_imports_what_imports_it() -> None:
    """Not even lazily or for annotations, which only hides it. What both need belongs into a module below both."""
    graph: dict[str, set[str]] = defaultdict(set)
    built_into = {module_of(path): extension for extension, files in EXTENSIONS.items() for path in files}
    for path in SOURCES:
        module = module_of(path)
        graph[built_into.get(module, module)] |= {built_into.get(name, name) for name in ours_of(path)}
    require_no_cycle(graph)


def test_no_package_imports_what_imports_it() -> None:
    """What a package shares with the modules of its parent belongs in a sibling package."""
    def directory_of(path: Path) -> str:
        is_on_top = path.parent.parent == ROOT or module_of(path) == "kudu_storage.cli.main"
        return name_of(path if is_on_top else path.parent)

    graph: dict[str, set[str]] = defaultdict(set)
    for path in SOURCES:
        if path.parent.parent != ROOT and module_of(path) not in ONLY_IN_PICKLES and not only_exports(path):
            graph[directory_of(path)] |= {directory_of(MODULES[name]) for name in ours_of(path)}
    require_no_cycle(graph)


def test_the_raft_core_imports_nothing_that_could_act() -> None:
    """No clock, random number, file, socket or thread: only values, OpId and majorities."""
    allowed = {*PURE, "kudu_storage.common.opid", "kudu_storage.common.majority"}
    require_none((module_of(path), name) for path in SOURCES if ROOT / "consensus/raft" in path.parents
                 for name in imports_of(path)
                 if not (name.startswith("consensus.raft") or name in allowed or name.split(".")[0] in PURE))


def test_the_upper_packages_take_from_native_modules_only_what_is_listed() -> None:
    for package, listed in NATIVE_IN.items():
        found = {name for _, name in imports_within(package) if name.startswith("kudu_storage._native")}
        assert found == {f"kudu_storage._native.{name}" for name in listed}


def opens_no_sockets(path: Path) -> bool:
    package, sub = place_of(module_of(path))
    if name_of(path).startswith(("kudu_storage/embedded/shared/", "kudu_storage/fs/object_stores/")):
        return False        # The page names these two exceptions.
    return sub in OPEN_TO_ALL or OPENS[package].get(sub.split(".")[0]) in {"nothing", "files"}


def test_only_network_packages_open_sockets() -> None:
    # Logs and tablets can be awaited, which is all that storage packages use asyncio for.
    awaitable = {"wal.log_waiters", "common.background.blocking", "common.background.loop_pool",
                 "common.background.tasks", "table.write_queue", "embedded.aio", "table.async_threads",
                 "table.async_sql", "table.async_transaction",
                 "common.process.event_loop", "_native.wal.futures"}
    require_none((module_of(path), name) for path in filter(opens_no_sockets, SOURCES) for name in imports_of(path)
                 if name.split(".")[0] in NETWORK
                 and not (name.startswith("asyncio") and module_of(path).removeprefix("kudu_storage.") in awaitable))


def test_the_product_imports_nothing_that_only_tests_have() -> None:
    assert not [path for path in SOURCES for name in imports_of(path)
                if name.split(".")[0] in {"crcmod", "support"} or name.startswith("kudu_storage._native.testing")]
