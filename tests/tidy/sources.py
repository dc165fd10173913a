"""The source files, and what each imports or cimports. Nothing of them is run."""
import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

from tidy.cython_names import bindings
from tidy.native_modules import EXTENSIONS

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("kudu_storage", "consensus", "kudu_servers")        # Each imports only those before it.
GENERATED_STUB = ROOT / "kudu_storage/common/protos/pb.pyi"     # A build writes it, so a fresh clone does not have it.
SOURCES_AND_STUBS = sorted(path for package in PACKAGES for path in (ROOT / package).rglob("*")
                           if path.suffix in {".py", ".pyx", ".pxd", ".pyi"} and path != GENERATED_STUB)
SOURCES = [path for path in SOURCES_AND_STUBS if path.suffix != ".pyi"]
_CYTHON_IMPORT = re.compile(r"^[ ]*(?:from ([\w.]+) )?c?import (\([^)]*\)|[\w., \t]+$)", re.MULTILINE)


def name_of(path: Path) -> str:
    """Its path from the root, for messages."""
    return str(path.relative_to(ROOT))


def module_of(path: Path) -> str:
    """Its name; a package stands for its __init__.py, and a .pxd for the module that it declares."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


MODULES = {module_of(path): path for path in SOURCES}


@functools.cache
def syntax_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


@functools.cache
def imports_of(path: Path) -> frozenset[str]:
    """Modules, ours and others, also those imported lazily or within functions."""
    names = _of_python(syntax_of(path)) if path.suffix == ".py" else _of_cython(path.read_text())
    return frozenset(name if name in MODULES else module for module, name in names)


def ours_of(path: Path) -> set[str]:
    return {name for name in imports_of(path) if name.split(".")[0] in PACKAGES}


def _of_python(tree: ast.Module) -> Iterator[tuple[str, str]]:
    """`from a import b` gives a and a.b, whatever b is."""
    for node in ast.walk(tree):
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            assert not getattr(node, "level", 0), "imports are absolute"
            for alias in node.names:
                yield (alias.name, alias.name) if isinstance(node, ast.Import) else _origin(node.module, alias.name)


def bound_name(alias: ast.alias) -> str:
    return alias.asname or alias.name.partition(".")[0]


def _of_cython(text: str) -> Iterator[tuple[str, str]]:
    code = re.sub(r'(?s:""".*?""")|#.*', "", text)
    for module, listed in _CYTHON_IMPORT.findall(code):
        assert not module.startswith("."), "imports are absolute"
        for name in (item.split()[0] for item in listed.strip("()").split(",") if item.strip()):
            yield _origin(module, name) if module else (name, name)


def _origin(module: str, name: str) -> tuple[str, str]:
    file = _defined_in(module).get(name)
    return (file, file) if file else (module, f"{module}.{name}")


@functools.cache
def _defined_in(module: str) -> dict[str, str]:
    """Return the included file that defines each name of an extension module."""
    return {name: module_of(path) for path in EXTENSIONS.get(module, []) if module_of(path) != module
            for name, origin in bindings(path.read_text()) if origin is None}
