"""Build steps that pyproject.toml cannot state: the Cython extensions and the message-schema descriptor set.

Generated C goes to the build folder, never beside its source. Environment:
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
from functools import cache
from pathlib import Path
from typing import ClassVar

from Cython import __version__ as cython_version
from Cython.Build import cythonize
from setuptools import Command, Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

ROOT = Path(__file__).parent
DEBUG = os.environ.get("KUDU_STORAGE_DEBUG") == "1"
SANITIZE = os.environ.get("KUDU_STORAGE_SANITIZE", "")
GENERATED = Path(os.environ.get("KUDU_STORAGE_CYTHON_DIR", "build/cython"))
# Cython's own support code is compiled once, into this module, instead of into each.
SHARED = "kudu_storage._native._cython"
# Cython marks the code that runs once, at import. Optimising it takes a seventh of the compiler's time.
COLD = ("CYTHON_SMALL_CODE", '__attribute__((cold, optimize("O0")))')
CIMPORT = re.compile(r"^\s*from\s+((?:kudu_storage|consensus)[\w.]*)\s+cimport\s+(\w*)", re.MULTILINE)


def extensions() -> list[Extension]:
    compile_args = ["-Og", "-g1", "-UNDEBUG"] if DEBUG else ["-O3", "-g0", "-fno-plt"]
    compile_args += ["-fvisibility=hidden", "-Wno-unreachable-code", "-Wno-attributes"]
    link_args: list[str] = []
    if SANITIZE:
        # Instrumented code takes more than twice as long to compile with -O1.
        compile_args += ["-g1", "-Og", "-fno-omit-frame-pointer", f"-fsanitize={SANITIZE}"]
        if "undefined" in SANITIZE:
            compile_args += ["-fno-sanitize-recover=undefined"]
        link_args += [f"-fsanitize={SANITIZE}"]
    # The largest come first, so that no processor is left alone with one of them at the end.
    sources = sorted((path for package in ("kudu_storage", "consensus") for path in (ROOT / package).rglob("*.pyx")),
                     key=lambda source: (-source.stat().st_size, source))
    return [
        Extension(
            ".".join(source.relative_to(ROOT).with_suffix("").parts),
            [str(source.relative_to(ROOT))],
            include_dirs=["kudu_storage/_native/base", "kudu_storage/_native/cfile"],
            # Headers only: the C is written anew when a cimport changed.
            depends=[str(p.relative_to(ROOT)) for p in sorted((ROOT / "kudu_storage/_native").rglob("*.h"))],
            extra_compile_args=compile_args,
            extra_link_args=link_args,
            define_macros=[("KUDU_STORAGE_DEBUG", "1" if DEBUG else "0"), COLD],
        )
        for source in (ROOT.joinpath(*SHARED.split(".")).with_suffix(".c"), *sources)
    ]


def directives() -> dict[str, object]:
    return {
        "language_level": 3,
        "boundscheck": DEBUG,
        "wraparound": False,
        "cdivision": True,
        "initializedcheck": DEBUG,
        "auto_pickle": False,       # it takes a pointer to bytes for text, and the copy then points to freed memory
        "embedsignature": True,
        "freethreading_compatible": False,
    }


class BuildDescriptors(Command):
    """Compile kudu_storage/protos/**/*.proto into one FileDescriptorSet (no generated code)."""

    description = "compile the message schemas into one descriptor set"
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
        return base / "kudu_storage" / "protos" / "descriptors.binpb"

    def run(self) -> None:
        source_root = ROOT / "kudu_storage" / "protos"
        sources = sorted(str(p.relative_to(source_root)) for p in source_root.rglob("*.proto"))
        self.target().parent.mkdir(parents=True, exist_ok=True)
        subprocess.run(
            [sys.executable, "-m", "grpc_tools.protoc", f"-I{source_root}", "--include_imports",
             f"--descriptor_set_out={self.target()}", *sources],
            check=True,
        )

    def get_outputs(self) -> list[str]:
        return [str(self.target())]

    def get_output_mapping(self) -> dict[str, str]:
        return {}

    def get_source_files(self) -> list[str]:
        return [str(p.relative_to(ROOT)) for p in (ROOT / "kudu_storage" / "protos").rglob("*.proto")]


class BuildExt(build_ext):
    """Compile as many modules at a time as there are processors."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or os.cpu_count()


class BuildPy(build_py):
    """Leave Cython sources and schema texts out of the wheel: only what runs is installed."""

    def find_package_modules(self, package: str, package_dir: str) -> list[tuple[str, str, str]]:
        return [m for m in super().find_package_modules(package, package_dir) if not m[2].endswith((".pyx", ".c"))]


build.sub_commands = [*build.sub_commands, ("build_descriptors", None)]


@cache
def taken_from(source: Path) -> list[Path]:
    """Interfaces that a native source refers to: its own, and those that it cimports."""
    found = [source.with_suffix(".pxd")]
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


def native_modules() -> list[Extension]:
    """With the C of each module. What an earlier build left is taken while it fits.

    cythonize() would make all of it anew in each installation by pip, whose copy of Cython is as new as that.
    """
    all_modules, wanted = extensions(), f"{cython_version} {directives()} {SHARED}"
    made_by = GENERATED / "made-by"
    fits = made_by.exists() and made_by.read_text() == wanted
    left = []
    for module in all_modules:
        source = ROOT / module.sources[0]
        generated = (GENERATED / module.sources[0]).with_suffix(".c")
        if fits and generated.exists() and (module.name == SHARED or generated.stat().st_mtime > last_change(source)):
            module.sources = [str(generated)]
        else:
            left.append(module)
    (GENERATED / SHARED.replace(".", "/")).parent.mkdir(parents=True, exist_ok=True)
    gc.set_threshold(200_000)       # else Cython spends a fifth of its time on walks through its syntax trees
    made = {module.name: module for module in cythonize(
        left, build_dir=str(GENERATED), compiler_directives=directives(), nthreads=os.cpu_count() or 1, force=True,
        shared_utility_qualified_name=SHARED)}
    made_by.write_text(wanted)
    return [made.get(module.name, module) for module in all_modules]


# Cython's workers would run this file again with the start method that newer Pythons have.
multiprocessing.set_start_method("fork", force=True)
setup(
    ext_modules=native_modules(),
    cmdclass={"build_descriptors": BuildDescriptors, "build_ext": BuildExt, "build_py": BuildPy},
)
