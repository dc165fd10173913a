"""The rules for Cython files that are included in one extension module (docs/contributing.md#native-code)."""
import ast
import builtins
import re
from collections import defaultdict

import pytest
from tidy.cython_names import bindings
from tidy.native_modules import EXTENSIONS, PYX_FILES, dotted_name
from tidy.sources import SOURCES, name_of

pytestmark = pytest.mark.shared_fork        # Each source is parsed only once.
JOINED = {module: files for module, files in EXTENSIONS.items() if any(dotted_name(path) != module for path in files)}
INCLUDED = {path for module, files in JOINED.items() for path in files if dotted_name(path) != module}


def shadowed(texts: dict[str, str]) -> dict[str, list[str]]:
    """Return the global names that have several meanings in these files, with the origin of each meaning."""
    origins = defaultdict(set, {name: {"builtins"} for name in vars(builtins) if not name.startswith("_")})
    for file, text in texts.items():
        found = list(bindings(text))
        imported = {name for name, origin in found if origin}
        for name, origin in found:
            if origin or name not in imported:      # `cdef object name` may give an import a C variable.
                origins[name].add(origin or file.partition(".")[0])
    return {name: sorted(places) for name, places in origins.items() if len(places) > 1}


@pytest.mark.parametrize("module", JOINED)
def test_no_name_shadows_another_in_an_extension_module(module: str) -> None:
    """Cython takes the last of two Python names, and of some C names, without a warning."""
    assert not shadowed({name_of(path): path.read_text() for path in JOINED[module]})


@pytest.mark.parametrize("text", [
    "x = {\n    1: 2,\n}", "a, x = 1, 2", "x = a = 1", "x: int = 1", "if a:\n    x = 1", "for x in a:\n    pass",
    "def x(a,\n      b):\n    pass", "async def x():\n    pass", "class x(a):\n    pass", "cdef class x:\n    pass",
    "cdef inline const char* x(int a) noexcept nogil:\n    pass", "cpdef (int, int) x():\n    pass",
    "cdef int a = 1, x = 2", "cdef int[4] x", "cdef int x[4]", "cdef:\n    int x", "cdef enum:\n    a = 1\n    x",
    "cdef enum x:\n    a", "cdef packed struct x:\n    int a", "ctypedef int (*x)(int a) noexcept",
    'cdef extern from "a.h":\n    int x "b"(int a)', "cdef extern from *:\n    enum: x", "import x",
    "from a cimport (\n    b, x,\n)", "from a import b as x"])
def test_each_kind_of_global_name_is_found(text: str) -> None:
    assert shadowed({"one.pyx": "x = 0", "other.pyx": text}).keys() == {"x"}


def test_builtins_count_but_local_names_and_declarations_do_not() -> None:
    local = '"""\nx = 1\n"""\ncdef struct a:\n    int x\ndef b(x):\n    x = 1\nclass c:\n    x = 1\nb(x=1)'
    assert not shadowed({"one.pxd": "cdef int x()", "one.pyx": "cdef int x():\n    pass", "other.pyx": local})
    assert shadowed({"one.pyx": "from libc.math cimport round"}) == {"round": ["builtins", "libc.math.round"]}


def test_no_included_file_has_a_directive_comment() -> None:
    """Cython ignores it there. Use a decorator."""
    assert not [name_of(path) for path in INCLUDED if "# cython:" in path.read_text()]


def test_the_pxd_file_of_an_included_file_is_included_too() -> None:
    assert not [name_of(path) for path in SOURCES if path.with_suffix(".pyx") in INCLUDED and path not in INCLUDED]


def test_the_extension_modules_have_stubs_and_their_included_files_have_none() -> None:
    assert {dotted_name(path) for path in PYX_FILES if path.with_suffix(".pyi").exists()} == EXTENSIONS.keys()


@pytest.mark.parametrize("module", JOINED)
def test_a_stub_lists_each_class_and_function_under_the_file_that_defines_it(module: str) -> None:
    stub = JOINED[module][0].with_suffix(".pyi")
    defined = {path: {name for name, origin in bindings(path.read_text()) if origin is None}
               for path in JOINED[module] if path.suffix == ".pyx"}
    native = set().union(*defined.values())
    first, *sections = re.split(r"^# -- (\S+) -+$", stub.read_text(), flags=re.MULTILINE)
    for file, text in [(stub.with_suffix(".pyx").name, first), *zip(sections[::2], sections[1::2], strict=True)]:
        listed = {node.name for node in ast.parse(text).body if isinstance(node, (ast.ClassDef, ast.FunctionDef))}
        assert listed & native <= defined[stub.parent / file], file
