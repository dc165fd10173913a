"""The house rules that a machine can check: arrows between rooms, banned calls, what the repository may hold."""
from __future__ import annotations

import ast
import re
import subprocess
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

# Each room and the rooms that it may import, itself aside. errors is open to all.
ROOMS = {
    "errors": set(),
    "common": set(),
    "protos": set(),
    "_native": {"common", "protos"},
    "table": {"common", "protos", "_native"},
    "row_files": {"common", "protos", "_native", "table"},
    "fs": {"common", "protos", "_native"},
    "wal": {"common", "protos", "_native", "fs"},
    "cfile": {"common", "protos", "_native", "fs"},
    "tablet": {"common", "protos", "_native", "table", "fs", "cfile"},
    "copies": {"common", "protos", "_native", "fs", "wal", "tablet"},
    "replay": {"common", "protos", "_native", "table", "fs", "wal", "cfile", "tablet"},
    "embedded": {"common", "protos", "_native", "table", "fs", "wal", "cfile", "tablet", "copies", "replay"},
    "replicated": {"common", "protos", "_native", "fs", "wal", "tablet", "copies", "replay", "embedded"},
    "bootstrap": {"replay", ""},
    "rpc": {"common", "protos", "_native"},
    "client": {"common", "protos", "_native", "table", "rpc", ""},
    "cli": {"common", "protos", "_native", "table", "row_files", "fs", "wal", "cfile", "tablet", "copies",
            "replay", "embedded", "rpc", "client", ""},
}
# The native rooms by floor: a module takes from its own room and from lower floors.
NATIVE_FLOORS = [{"base", "encoding"}, {"wal", "columns"}, {"cfile", "rows", "messages", "row_files"},
                 {"memrowset", "deltas"}, {"scans", "rewrites"}, {"applying"}]
FLOOR_OF = {room: floor for floor, rooms in enumerate(NATIVE_FLOORS) for room in rooms}
DISK_ROOMS = {"row_files", "fs", "wal", "cfile", "tablet", "copies", "replay", "embedded", "replicated"}
SOURCES = sorted(p for p in [*ROOT.glob("kudu_storage/**/*"), *ROOT.glob("consensus/**/*")]
                 if p.suffix in {".py", ".pyx", ".pxd"} and "build" not in p.parts)
OURS = r"((?:kudu_storage|consensus)[\w.]*)"
IMPORT = re.compile(rf"^\s*(?:from\s+{OURS}\s+c?import|c?import\s+{OURS})", re.MULTILINE)

FUNCTION = r"^[ ]*cdef (?!extern|class)[\w *\[\].]*?\w+\(([^()]|\([^()]*\))*\)([^\n]*)"
RETURNS_OBJECT = r"\s*cdef (inline )?(object|list|bytes|str|dict|tuple|_?[A-Z]\w*[a-z]\w*) \w+\("


def room_of(path: Path) -> str:
    parts = path.relative_to(ROOT).parts
    if parts[0] == "consensus":
        return "consensus"
    return parts[1] if len(parts) > 2 else Path(parts[1]).stem if parts[1] == "errors.py" else ""


def imported_rooms(text: str) -> Iterator[str]:
    for match in IMPORT.finditer(text):
        parts = (match[1] or match[2]).split(".")
        if parts[0] == "consensus":
            yield "consensus"
        else:
            yield parts[1] if len(parts) > 1 else ""


@pytest.mark.parametrize("path", SOURCES, ids=lambda p: str(p.relative_to(ROOT)))
def test_arrows_between_rooms_point_left(path: Path) -> None:
    room = room_of(path)
    for other in imported_rooms(path.read_text()):
        assert other != "consensus" or room == "consensus", f"{path} imports consensus"
        if room in ROOMS and other not in {room, "errors"}:
            assert other in ROOMS[room], f"{room} must not import {other or 'the package itself'}"


def module_of(path: Path) -> str:
    """Its name; a package stands for its __init__.py."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def imported_at_run_time(node: ast.AST) -> Iterator[str]:
    """Also within functions, and not for annotations alone. `from a import b` gives a.b, whatever b is."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        yield from (f"{node.module}.{alias.name}" for alias in node.names)
    for_annotations = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    for child in node.orelse if for_annotations else ast.iter_child_nodes(node):
        yield from imported_at_run_time(child)


def test_no_module_imports_what_imports_it() -> None:
    """Not even within a function, which only hides the circle. What both need belongs into a module below both."""
    known = {module_of(path): path for path in SOURCES if path.suffix in {".py", ".pyx"}}
    graph = {}
    for name, path in known.items():
        imported = imported_at_run_time(ast.parse(path.read_text())) if path.suffix == ".py" else ()
        graph[name] = {target if target in known else target.rpartition(".")[0] for target in imported} - {name}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        pytest.fail("a circle of imports: " + " <- ".join(error.args[1]))


@pytest.mark.parametrize("path", sorted(ROOT.glob("kudu_storage/_native/*/*.p[yx][xd]")),
                         ids=lambda p: str(p.relative_to(ROOT / "kudu_storage/_native")))
def test_native_modules_take_from_lower_floors(path: Path) -> None:
    room = path.parent.name
    for other in re.findall(r"^\s*from kudu_storage\._native\.(\w+)[\w.]* c?import", path.read_text(), re.MULTILINE):
        assert other == room or FLOOR_OF[other] < FLOOR_OF[room], f"{room} must not take from {other}"


RAFT = sorted((ROOT / "consensus/raft").glob("**/*.py"))
PURE = {"__future__", "bisect", "collections", "dataclasses", "enum", "typing"}


@pytest.mark.parametrize("path", RAFT, ids=lambda p: p.name)
def test_the_raft_core_imports_nothing_that_could_act(path: Path) -> None:
    """No clock, luck, file, socket or thread: values, and of the packages below it only OpId."""
    for node in ast.walk(ast.parse(path.read_text())):
        names = [a.name for a in node.names] if isinstance(node, ast.Import) else []
        if isinstance(node, ast.ImportFrom):
            assert node.level == 0 and node.module is not None
            names = [node.module]
        for name in names:
            ours = name.startswith("consensus.raft") or name == "kudu_storage.common.opid"
            assert ours or name.split(".")[0] in PURE, f"{path.name} imports {name}"
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            assert node.func.id not in {"open", "print", "input", "eval", "exec", "hash", "id", "__import__"}, path.name


# What consensus/ takes from native modules itself, as no disk or wire room has it. All else comes through those.
NATIVE_IN_CONSENSUS = {
    "base.crc32c": "checksums of snapshots and of what is copied",
    "messages.consensus_fields": "fields of requests between replicas",
    "messages.consensus_ops": "operations in these requests, as slices",
    "wal.operations": "operations in a log's batches, as slices",
    "wal.writer": "tokens of what is appended",
}


def test_consensus_takes_from_native_modules_only_what_is_listed() -> None:
    sources = [path.read_text() for path in ROOT.glob("consensus/**/*.py")]
    found = {name for text in sources for name in re.findall(r"import kudu_storage\._native|"
                                                             r"from kudu_storage\._native(?:\.([\w.]+))? import", text)}
    assert found == NATIVE_IN_CONSENSUS.keys()


CONSENSUS_ROOMS = {"raft": set(), "transport": {"raft"}, "replica": {"raft", "transport"}, "tablet_copy": {"transport"},
                   "tablet": {"raft", "transport", "replica"}, "security": set(),
                   "server": {"security", "raft", "transport", "replica", "tablet"},
                   "local": {"server", "master", "tserver"},
                   "pages": {"raft", "transport", "replica", "tablet", "server"},
                   "master": {"security", "raft", "transport", "tablet_copy", "tablet", "server", "tserver", "pages"},
                   "tserver": {"security", "raft", "transport", "replica", "tablet_copy", "tablet", "server", "pages"}}


@pytest.mark.parametrize("path", [p for p in SOURCES if ROOT / "consensus" in p.parents[1:]],
                         ids=lambda p: str(p.relative_to(ROOT)))
def test_arrows_within_consensus_point_left(path: Path) -> None:
    room = path.relative_to(ROOT).parts[1]
    for name in re.findall(r"^\s*(?:from|import)\s+consensus\.(\w+)", path.read_text(), re.MULTILINE):
        assert name == room or name in CONSENSUS_ROOMS[room], f"{room} must not import {name}"


@pytest.mark.parametrize("path", [p for p in SOURCES if room_of(p) in DISK_ROOMS | {"common", "_native"}],
                         ids=lambda p: str(p.relative_to(ROOT)))
def test_disk_rooms_open_no_sockets(path: Path) -> None:
    # A log's tokens can be awaited; that is all of asyncio that a disk room knows.
    banned = "socket|ssl|http|urllib" if path.name in {"log.py", "log_waiters.py"} else "socket|asyncio|ssl|http|urllib"
    assert not re.search(rf"^\s*(import|from)\s+({banned})\b", path.read_text(), re.MULTILINE)


@pytest.mark.parametrize("path", [p for p in SOURCES if room_of(p) in {"common", "protos"} and p.suffix == ".py"],
                         ids=lambda p: str(p.relative_to(ROOT)))
def test_values_open_no_files(path: Path) -> None:
    calls = [n.func.id for n in ast.walk(ast.parse(path.read_text()))
             if isinstance(n, ast.Call) and isinstance(n.func, ast.Name)]
    assert "open" not in calls


def test_crcmod_is_imported_by_the_slow_twin_alone() -> None:
    users = [p.name for p in SOURCES if re.search(r"^\s*(import|from)\s+crcmod", p.read_text(), re.MULTILINE)]
    assert users == ["format.py"]


def test_the_slow_twin_is_not_imported_at_run_time() -> None:
    assert not [p for p in SOURCES if re.search(r"kudu_storage\.wal(\.format| import format)\b", p.read_text())]


@pytest.mark.parametrize("path", [p for p in SOURCES if p.suffix == ".pyx"], ids=lambda p: p.name)
def test_each_native_module_has_a_stub(path: Path) -> None:
    assert path.with_suffix(".pyi").exists()


@pytest.mark.parametrize("path", [p for p in SOURCES if p.suffix in {".pyx", ".pxd"}], ids=lambda p: p.name)
def test_each_native_function_says_how_it_fails(path: Path) -> None:
    code = re.sub(r"#.*", "", path.read_text())
    for match in re.finditer(FUNCTION, code, re.MULTILINE):
        assert re.match(RETURNS_OBJECT, match[0]) or "except" in match[2], match[0].strip()


@pytest.mark.parametrize("path", [p for p in SOURCES if p.suffix == ".py"], ids=lambda p: str(p.relative_to(ROOT)))
def test_each_module_says_what_it_is_for(path: Path) -> None:
    assert ast.get_docstring(ast.parse(path.read_text()))


def tracked_files() -> list[Path]:
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True)
    if listed.returncode:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listed.stdout.split("\0") if name and (ROOT / name).exists()]


def test_nothing_generated_is_tracked() -> None:
    built = [p for p in tracked_files() if p.suffix in {".c", ".so", ".binpb", ".pyc"}]
    assert not [p for p in built if "bench" not in p.parts and p.name != "fork_server.c"]


def test_golden_files_stay_small() -> None:
    golden = [p for p in tracked_files() if "golden" in p.parts]
    assert sum(p.stat().st_size for p in golden) < 10 << 20
