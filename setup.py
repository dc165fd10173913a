"""Build steps that pyproject.toml cannot state: the Cython extensions, and the protobuf descriptors with their stub.

Each .pyx file is an extension module, unless another includes it.
Generated C goes to the build directory, never beside its source. Environment:
    KUDU_STORAGE_DEBUG=1              bounds checks and assertions in the native code
    KUDU_STORAGE_SANITIZE=address,undefined   (or thread) instrument the native code
"""
from __future__ import annotations

import gc
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import zlib
from functools import cache
from pathlib import Path
from typing import ClassVar

from Cython import __version__ as cython_version
from Cython.Compiler.Main import main as cython_main
from setuptools import Command, Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

ROOT = Path(__file__).parent
PACKAGES = ("kudu_storage", "consensus", "kudu_servers")
DEBUG = os.environ.get("KUDU_STORAGE_DEBUG") == "1"
SANITIZE = os.environ.get("KUDU_STORAGE_SANITIZE", "")
GENERATED = Path(os.environ.get("KUDU_STORAGE_CYTHON_DIR", "build/cython"))
CPU_COUNT = len(os.sched_getaffinity(0))
# Cython's own support code is compiled once, into this module, instead of into each.
SHARED = "kudu_storage._native._cython"
SHARED_SOURCE = Path(*SHARED.split("."))
PROTOS = "kudu_storage/common/protos"
STUB_GENERATOR = f"{PROTOS}/stub_generator.py"
# Cython marks the code that runs once, at import. Optimising it takes a seventh of the compiler's time.
COLD = ("CYTHON_SMALL_CODE", '__attribute__((cold, optimize("O0")))')
CIMPORT = re.compile(r"^\s*from\s+((?:kudu_storage|consensus|kudu_servers)[\w.]*)\s+cimport\s+(\w*)", re.MULTILINE)
INCLUDE = re.compile(r'^include "(.+)"', re.MULTILINE)
DIRECTIVES = {
    "language_level": 3,
    "boundscheck": DEBUG,
    "wraparound": False,
    "cdivision": True,
    "initializedcheck": DEBUG,
    "auto_pickle": False,       # it takes a pointer to bytes for text, and the copy then points to freed memory
    "embedsignature": True,
    "emit_code_comments": DEBUG,
    "freethreading_compatible": False,
}
# Most of the C is Cython's glue between Python and our loops, and optimising it like them gains nothing. spare_glue()
# says so to the compiler. Where its patterns do not match, as they may not with another Cython, a build takes longer.
GLUE = ("KUDU_STORAGE_GLUE", "" if DEBUG or SANITIZE else '__attribute__((optimize("O1", "wrapv")))')
# Helpers that run at import or after an error.
COLD_HELPERS = (r"AddTraceback|CreateCodeObjectForTraceback|\w+_code_objects?|PyCode_New|GetBuiltinName|Import\w*"
                r"|check_binary_version|[GS]etVtable|MergeVtables|PyType_Ready|ExportFunction|ApiExport\w*"
                r"|FetchCommon\w*|Raise[A-Z]\w*|WriteUnraisable|Coroutine_Throw|NonPyLong\w*|CyFunction_init")


def compiler_flags() -> list[str]:
    # -O2 would save an eighth of the compiler's time, and cost scans, flushes and replays up to a tenth of their speed.
    flags = ["-Og", "-g1", "-UNDEBUG"] if DEBUG else ["-O3", "-g0", "-fno-plt"]
    flags += ["-std=gnu23", "-fvisibility=hidden", "-Wno-unreachable-code", "-Wno-attributes", "-Wno-unused-function"]
    if SANITIZE:
        # Instrumented code takes more than twice as long to compile with -O1.
        flags += ["-g1", "-Og", "-fno-omit-frame-pointer", f"-fsanitize={SANITIZE}"]
        if "undefined" in SANITIZE:
            flags += ["-fno-sanitize-recover=undefined"]
    return flags


def extension(source: Path) -> Extension:
    """source: from the root."""
    return Extension(
        ".".join(source.with_suffix("").parts),
        [str(GENERATED / source.with_suffix(".c"))],
        include_dirs=["kudu_storage/_native/base", "kudu_storage/_native/cfile"],
        depends=headers(),      # no .pxd: the C is written anew when a cimport changed
        extra_compile_args=compiler_flags(),
        extra_link_args=[f"-fsanitize={SANITIZE}"] if SANITIZE else [],
        define_macros=[("KUDU_STORAGE_DEBUG", "1" if DEBUG else "0"), COLD, GLUE],
    )


@cache
def headers() -> list[str]:
    return sorted(str(path.relative_to(ROOT)) for path in (ROOT / "kudu_storage/_native").rglob("*.h"))


class BuildDescriptors(Command):
    """Compile kudu_storage/common/protos/**/*.proto into one FileDescriptorSet, and write the type stub of pb.py."""

    description = "compile the message schemas into one descriptor set and a type stub"
    user_options: ClassVar[list[tuple[str, str | None, str]]] = [("inplace", "i", "write beside the sources")]
    boolean_options: ClassVar[list[str]] = ["inplace"]
    editable_mode = False
    build_lib: str | None = None
    inplace = False

    def initialize_options(self) -> None:
        self.build_lib = None
        self.inplace = False

    def finalize_options(self) -> None:
        self.set_undefined_options("build_py", ("build_lib", "build_lib"))

    def target(self) -> Path:
        base = ROOT if self.editable_mode or self.inplace else Path(self.build_lib or "build/lib")
        return base / PROTOS / "descriptors.binpb"

    def stub(self) -> Path:
        return self.target().with_name("pb.pyi")

    def run(self) -> None:
        source_root = ROOT / PROTOS
        sources = sorted(str(p.relative_to(source_root)) for p in source_root.rglob("*.proto"))
        self.target().parent.mkdir(parents=True, exist_ok=True)
        subprocess.run(
            [sys.executable, "-m", "grpc_tools.protoc", f"-I{source_root}", "--include_imports",
             f"--descriptor_set_out={self.target()}", *sources],
            check=True,
        )
        subprocess.run([sys.executable, ROOT / STUB_GENERATOR, self.target(), self.stub()], check=True)

    def get_outputs(self) -> list[str]:
        return [str(self.target()), str(self.stub())]

    def get_output_mapping(self) -> dict[str, str]:
        return {}

    def get_source_files(self) -> list[str]:
        return [STUB_GENERATOR, *(str(p.relative_to(ROOT)) for p in (ROOT / PROTOS).rglob("*.proto"))]


class BuildExt(build_ext):
    """Compile as many modules at a time as there are CPUs, and Python's headers once for all of them."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or CPU_COUNT

    def build_extensions(self) -> None:
        header = Path(self.build_temp) / "python_api.h"
        header.parent.mkdir(parents=True, exist_ok=True)
        header.write_text("#define PY_SSIZE_T_CLEAN\n#include <Python.h>\n")
        precompiled = header.with_suffix(".h.gch")
        precompiled.unlink(missing_ok=True)
        # A compiler that cannot precompile the header reads it as text.
        subprocess.run(
            [*self.compiler.compiler_so, *(f"-I{directory}" for directory in self.include_dirs), *compiler_flags(),
             "-x", "c-header", header, "-o", precompiled], check=False)
        for module in self.extensions:
            module.extra_compile_args += ["-include", str(header)]
        super().build_extensions()


class BuildPy(build_py):
    """Leave Cython sources, schema texts and the stub generator out of the wheel: only what runs is installed."""

    def find_package_modules(self, package: str, package_dir: str) -> list[tuple[str, str, str]]:
        return [m for m in super().find_package_modules(package, package_dir)
                if not m[2].endswith((".pyx", ".c", STUB_GENERATOR))]


build.sub_commands = [*build.sub_commands, ("build_descriptors", None)]


def included_by(source: Path) -> list[Path]:
    return [source.parent / name for name in INCLUDE.findall(source.read_text())]


@cache
def taken_from(source: Path) -> list[Path]:
    """Return a native source's own .pxd file, and the files that it includes or cimports."""
    found = [source.with_suffix(".pxd"), *included_by(source)]
    for module, name in CIMPORT.findall(source.read_text()):
        path = ROOT.joinpath(*module.split("."))
        found += [path.with_suffix(".pxd"), path / f"{name}.pxd"]
    return [path for path in found if path.exists()]


def last_change(source: Path) -> float:
    """Of the source, and of all that it takes from."""
    seen, left = set(), [source]
    while left:
        path = left.pop()
        if path not in seen:
            seen.add(path)
            left += taken_from(path)
    return max(path.stat().st_mtime for path in seen)


def spare_glue(code: str) -> str:
    """Saves a third of the compiler's time. `cdef` functions, and all of ours that have a loop, stay as they are."""
    def mark(start: str, name: str, marks: str) -> str:
        return re.sub(rf"\nstatic {start}(?=[\w *]*?\b{name})", f"\nstatic {marks} ", code)

    code = mark("(?:CYTHON_INLINE )?", rf"__[Pp]yx_+(?:{COLD_HELPERS})\(", "CYTHON_SMALL_CODE")
    # The other helpers, the wrappers that read arguments, properties, and the slots of types.
    code = mark("(?!CYTHON_)", r"__(?:Pyx|pyx_(?:pw|[gs]etprop|tp|sq|mp)_)\w+\(", GLUE[0])
    # The compiler still inlines the helpers that are small. In C23, CYTHON_UNUSED cannot stand after `static`.
    code = mark("CYTHON_INLINE ", r"__Pyx\w+\(", "__attribute__((unused))")
    # Bodies of `def` functions without a loop. Only a function's last line begins with a brace.
    return mark("", r"__pyx_(?:pf|gb)_\w+\(.*\{\n(?:(?!\}| *(?:for|while) \().*\n)*\}\n", GLUE[0])


def translate(sources: list[Path]) -> None:
    """Write the C of modules, as the command `cython` does. Raises SystemExit for an error in a source."""
    gc.set_threshold(200_000)       # else Cython spends a fifth of its time on walks through its syntax trees
    options = [f"-X{name}={value}" for name, value in DIRECTIVES.items()]
    for source in sources:
        target = GENERATED / source.with_suffix(".c")
        target.parent.mkdir(parents=True, exist_ok=True)
        # The next build trusts a file by its time, so one that a kill or a full disk cut short must not have the name.
        with tempfile.TemporaryDirectory(dir=target.parent) as directory:
            unfinished = Path(directory, target.name)
            if source == SHARED_SOURCE:
                subprocess.check_call([sys.executable, "-m", "cython", *options, f"--generate-shared={unfinished}"])
            else:
                sys.argv = ["cython", *options, f"--shared={SHARED}", "-o", str(unfinished), str(source)]
                cython_main(command_line=1)
                unfinished.write_text(spare_glue(unfinished.read_text("latin-1")), "latin-1")
            unfinished.replace(target)


def translate_side_by_side(sources: list[Path]) -> None:
    # A pool would have to pickle translate(), which it cannot find in a file that pip runs by exec().
    workers = [multiprocessing.get_context("fork").Process(target=translate, args=(sources[first::CPU_COUNT],))
               for first in range(min(CPU_COUNT, len(sources)))]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    if any(worker.exitcode for worker in workers):
        raise SystemExit("Cython could not translate a module; its message stands above")


def is_translated(source: Path) -> bool:
    target = GENERATED / source.with_suffix(".c")
    return target.exists() and (source == SHARED_SOURCE or target.stat().st_mtime > last_change(ROOT / source))


def native_modules() -> list[Extension]:
    """With the C of each module. What an earlier build left is taken while it fits.

    cythonize() would make all of it anew in each installation by pip, whose copy of Cython is as new as that, and it
    spends four seconds of one CPU on the search for cimported files.
    """
    files = {path for package in PACKAGES for path in (ROOT / package).rglob("*.pyx")}
    # The largest come first, so that no CPU is left alone with one of them at the end.
    found = sorted(files.difference(*map(included_by, files)),
                   key=lambda source: (-sum(path.stat().st_size for path in (source, *included_by(source))), source))
    sources = [SHARED_SOURCE, *(path.relative_to(ROOT) for path in found)]
    made_by = GENERATED / "made-by"
    wanted = f"{cython_version} {DEBUG} {SANITIZE} {zlib.crc32((ROOT / 'setup.py').read_bytes())}"
    fits = made_by.exists() and made_by.read_text() == wanted
    if not fits:
        made_by.unlink(missing_ok=True)
    translate_side_by_side([source for source in sources if not (fits and is_translated(source))])
    made_by.write_text(wanted)
    return [extension(source) for source in sources]


setup(
    ext_modules=native_modules(),
    cmdclass={"build_descriptors": BuildDescriptors, "build_ext": BuildExt, "build_py": BuildPy},
)
