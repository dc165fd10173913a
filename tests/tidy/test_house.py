"""The house rules that a machine can check, beside the arrows: banned calls, stubs, what the repository may hold."""
from __future__ import annotations

import ast
import re
import subprocess
from pathlib import Path

import pytest
from tidy.sources import ROOT, SOURCES, name_of, syntax_of

FUNCTION = r"^[ ]*cdef (?!extern|class)[\w *\[\].]*?\w+\(([^()]|\([^()]*\))*\)([^\n]*)"
RETURNS_OBJECT = r"\s*cdef (inline )?(object|list|bytes|str|dict|tuple|_?[A-Z]\w*[a-z]\w*) \w+\("


def python_in(*folders: str) -> list[Path]:
    return [path for path in SOURCES if path.suffix == ".py" and name_of(path).startswith(folders)]


def called_in(path: Path) -> set[str]:
    return {node.func.id for node in ast.walk(syntax_of(path))
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)}


@pytest.mark.parametrize("path", python_in("consensus/raft/"), ids=name_of)
def test_the_raft_core_calls_nothing_that_could_act(path: Path) -> None:
    assert not called_in(path) & {"open", "print", "input", "eval", "exec", "hash", "id", "__import__"}


@pytest.mark.parametrize("path", python_in("kudu_storage/common/", "kudu_storage/protos/"), ids=name_of)
def test_values_open_no_files(path: Path) -> None:
    assert "open" not in called_in(path)


@pytest.mark.parametrize("path", [p for p in SOURCES if p.suffix == ".pyx"], ids=lambda p: p.name)
def test_each_native_module_has_a_stub(path: Path) -> None:
    assert path.with_suffix(".pyi").exists()


@pytest.mark.parametrize("path", [p for p in SOURCES if p.suffix in {".pyx", ".pxd"}], ids=lambda p: p.name)
def test_each_native_function_says_how_it_fails(path: Path) -> None:
    code = re.sub(r"#.*", "", path.read_text())
    for match in re.finditer(FUNCTION, code, re.MULTILINE):
        assert re.match(RETURNS_OBJECT, match[0]) or "except" in match[2], match[0].strip()


@pytest.mark.parametrize("path", [p for p in SOURCES if p.suffix == ".py"], ids=name_of)
def test_each_module_says_what_it_is_for(path: Path) -> None:
    assert ast.get_docstring(syntax_of(path))


def test_no_finalizer_swallows_ctrl_c() -> None:
    bare = [f"{name_of(path)}:{node.lineno}" for path in python_in("kudu_storage/", "consensus/")
            if "__del__" in path.read_text() for node in ast.walk(syntax_of(path))
            if isinstance(node, ast.FunctionDef) and node.name == "__del__"
            and "finalizer" not in map(ast.unparse, node.decorator_list)]
    assert not bare, "these want the decorator of uninterrupted.U7"


def tracked_files() -> list[Path]:
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True)
    if listed.returncode:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listed.stdout.split("\0") if name and (ROOT / name).exists()]


def test_nothing_generated_is_tracked() -> None:
    built = [p for p in tracked_files() if p.suffix in {".c", ".so", ".binpb", ".pyc"}]
    handwritten = [ROOT / directory for directory in ("bench/c", "tests", "tests/sim/cluster/kernel")]
    assert not [p for p in built if p.suffix != ".c" or p.parent not in handwritten]


def test_golden_files_stay_small() -> None:
    golden = [p for p in tracked_files() if "golden" in p.parts]
    assert sum(p.stat().st_size for p in golden) < 10 << 20
