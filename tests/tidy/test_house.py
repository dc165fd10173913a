"""The house rules that a machine can check, beside the arrows: banned calls, stubs, what the repository may hold."""
import ast
import re
import subprocess
from pathlib import Path

import pytest
from tidy.sources import PACKAGES, ROOT, SOURCES, bound_name, name_of, syntax_of

pytestmark = pytest.mark.shared_fork        # Each source is parsed only once.
FUNCTION = r"^[ ]*cdef (?!extern|class)[\w *\[\].]*?\w+\(([^()]|\([^()]*\))*\)([^\n]*)"
RETURNS_OBJECT = r"\s*cdef (inline )?(object|list|bytes|str|dict|tuple|_?[A-Z]\w*[a-z]\w*) \w+\("


def python_in(*directories: str) -> list[Path]:
    return [path for path in SOURCES if path.suffix == ".py" and name_of(path).startswith(directories)]


def called_in(path: Path) -> set[str]:
    return {node.func.id for node in ast.walk(syntax_of(path))
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)}


def test_the_raft_core_calls_nothing_that_could_act() -> None:
    banned = {"open", "print", "input", "eval", "exec", "hash", "id", "__import__"}
    assert not [f"{name_of(path)}: {name}" for path in python_in("consensus/raft/")
                for name in called_in(path) & banned]


def test_values_open_no_files() -> None:
    values = {*python_in("kudu_storage/common/", "kudu_storage/schema/")} - {
        *python_in("kudu_storage/common/process/", "kudu_storage/common/background/")}
    assert not [name_of(path) for path in values if "open" in called_in(path)]


def test_each_native_function_says_how_it_fails() -> None:
    silent = [f"{name_of(path)}: {match[0].strip()}" for path in SOURCES if path.suffix in {".pyx", ".pxd"}
              for match in re.finditer(FUNCTION, re.sub(r"#.*", "", path.read_text()), re.MULTILINE)
              if not re.match(RETURNS_OBJECT, match[0]) and "except" not in match[2]]
    assert not silent, "\n".join(silent)


def test_no_native_destructor_follows_a_reference_that_the_garbage_collector_clears() -> None:
    """In a garbage cycle, such a field is None by then, and Cython reads whatever follows None in memory."""
    texts = {path: path.read_text() for path in SOURCES if path.suffix in {".pyx", ".pxd"}}
    classes = {name for text in texts.values() for name in re.findall(r"^cdef class (\w+)", text, re.MULTILINE)}
    assert not [f"{name_of(path)}: {field}" for path, text in texts.items()
                for body in re.findall(r"def __dealloc__.*\n((?: {8}.*\n)*)", text)
                for field in re.findall(r"self\.(\w+)\.", body)
                if classes.intersection(re.findall(rf"cdef (?:readonly |public )?(\w+) {field}\b",
                                                   text + texts.get(path.with_suffix(".pxd"), "")))]


def test_each_module_says_what_it_is_for() -> None:
    assert not [name_of(path) for path in python_in(*PACKAGES) if not ast.get_docstring(syntax_of(path))]


def test_no_field_of_a_dataclass_runs_a_lazy_import() -> None:
    """Dataclasses and named tuples evaluate their annotations, and a dataclass looks up a quoted one's first word."""
    wrong = []
    for path in python_in(*PACKAGES):
        statements = syntax_of(path).body
        lazy = {bound_name(alias) for node in statements if getattr(node, "is_lazy", False) for alias in node.names}
        classes = [node for node in statements if isinstance(node, ast.ClassDef) and re.search(
            "dataclass|NamedTuple", " ".join(map(ast.unparse, node.decorator_list + node.bases)))]
        wrong += [f"{name_of(path)}:{field.lineno}" for node in classes
                  for field in node.body if isinstance(field, ast.AnnAssign)
                  if lazy & {*re.findall(r"^'(\w+)", ast.unparse(field.annotation)),
                             *(name.id for name in ast.walk(field.annotation) if isinstance(name, ast.Name))}]
    assert not wrong, 'write these annotations as "(Name)"'


def test_no_finalizer_swallows_ctrl_c() -> None:
    bare = [f"{name_of(path)}:{node.lineno}" for path in python_in(*PACKAGES)
            if "__del__" in path.read_text() for node in ast.walk(syntax_of(path))
            if isinstance(node, ast.FunctionDef) and node.name == "__del__"
            and "finalizer" not in map(ast.unparse, node.decorator_list)]
    assert not bare, "these want the decorator of uninterrupted.U7"


def test_no_class_derives_from_the_thread_class_that_gevent_replaces() -> None:
    """If gevent patches after the import, `join()` of such a thread never returns."""
    assert not [f"{name_of(path)}: {node.name}" for path in python_in(*PACKAGES) for node in ast.walk(syntax_of(path))
                if isinstance(node, ast.ClassDef) and "threading.Thread" in map(ast.unparse, node.bases)]


def tracked_files() -> list[Path]:
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True)
    if listed.returncode:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listed.stdout.split("\0") if name and (ROOT / name).exists()]


def test_nothing_generated_is_tracked() -> None:
    built = [p for p in tracked_files() if p.suffix in {".c", ".so", ".binpb", ".pyc"}]
    handwritten = {ROOT / directory for directory in ("bench/c", "tests/support", "tests/sim/cluster/kernel")}
    assert not [p for p in built if p.suffix != ".c" or not (p.parent == ROOT / "tests" or handwritten & {*p.parents})]


def test_golden_files_stay_small() -> None:
    golden = [p for p in tracked_files() if "golden" in p.parts]
    assert sum(p.stat().st_size for p in golden) < 10 << 20
