"""Build steps that pyproject.toml cannot state: the Cython extensions, and the protobuf descriptors with their stub.

Generated C goes to the build directory, never beside its source. Environment:
    KUDU_STORAGE_DEBUG=1              bounds checks and assertions in the native code
    KUDU_STORAGE_SANITIZE=address,undefined   (or thread) instrument the native code
"""
import gc
import multiprocessing
import os
import subprocess
import sys
from pathlib import Path
from typing import ClassVar

from Cython import __version__ as cython_version
from Cython.Build import cythonize
from Cython.Compiler.Options import get_directive_defaults
from setuptools import Command, Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

ROOT = Path(__file__).parent
PACKAGES = ("kudu_storage", "consensus", "kudu_servers")
DEBUG = os.environ.get("KUDU_STORAGE_DEBUG") == "1"
SANITIZE = os.environ.get("KUDU_STORAGE_SANITIZE", "")
GENERATED = Path("build/cython")
CPU_COUNT = len(os.sched_getaffinity(0))
# The extension modules, which include all other .pyx files.
MODULES = ("kudu_storage/_native/*.pyx", "kudu_storage/rpc/core/_native.pyx", "consensus/raft/fast_path.pyx",
           "consensus/*/_native.pyx", "kudu_servers/*/_native.pyx")
# Cython's own support code is compiled once, into this module, instead of into each.
SHARED = "kudu_storage._native._cython"
PROTOS = "kudu_storage/common/protos"
STUB_GENERATOR = f"{PROTOS}/stub_generator.py"
DIRECTIVES = {
    "language_level": 3,
    "boundscheck": DEBUG,
    "wraparound": False,
    "cdivision": True,
    "initializedcheck": DEBUG,
    "auto_pickle": False,       # it takes a pointer to bytes for text, and the copy then points to freed memory
    "autotestdict": False,
    "embedsignature": True,
    "emit_code_comments": DEBUG,
    "freethreading_compatible": False,
}
# Cython writes this macro before the name of each `cdef` function, and BuildExt defines it. It is a default and not one
# of DIRECTIVES, because those do not reach the shared module, whose functions must be declared alike on both sides.
get_directive_defaults()["callspec"] = "KUDU_HOT"


def native_modules() -> list[Extension]:
    """Translate the modules whose sources, directives or build mode have changed, and return all of them."""
    modules = [Extension(SHARED, [f"{SHARED.replace('.', '/')}.c"])]
    modules += [Extension(".".join(path.with_suffix("").parts), [str(path)])
                for pattern in MODULES for path in sorted(Path().glob(pattern))]
    stamp, settings = GENERATED / "settings", f"{cython_version} {DIRECTIVES} {SANITIZE}"
    changed = not stamp.exists() or stamp.read_text() != settings
    sources = (path for package in PACKAGES for path in Path(package).rglob("*")
               if path.suffix in {".pyx", ".pxd", ".h"})
    if not changed and all(path.stat().st_mtime < stamp.stat().st_mtime for path in sources):
        # cythonize() would begin anew, because pip installs Cython, with the files that we cimport, for each build.
        for module in modules:
            module.sources = [str(GENERATED / Path(module.sources[0]).with_suffix(".c"))]
    else:
        stamp.unlink(missing_ok=True)
        gc.set_threshold(200_000)       # Otherwise Cython spends a fifth of its time on walks through its syntax trees.
        multiprocessing.set_start_method("fork", force=True)        # The workers must inherit our settings.
        modules = cythonize(modules, build_dir=str(GENERATED), compiler_directives=DIRECTIVES, force=changed,
                            shared_utility_qualified_name=SHARED, nthreads=CPU_COUNT, quiet=True)
        stamp.write_text(settings)
    # The largest come first, so that no CPU is left alone with one of them at the end.
    return sorted(modules, key=lambda module: -os.path.getsize(module.sources[0]))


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
    """Compile as many modules at a time as there are CPUs, and optimize fully only what is hot.

    Most of the C is Cython's glue: it reads arguments, counts references and calls the interpreter. GCC takes far
    longer for it with -O3 than with -O1, and it gets no faster. The loops over bytes and rows are in the `cdef`
    functions of kudu_storage._native, so only these get -O3. Clang has no levels for single functions, and gets -O3
    for all.
    """

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or CPU_COUNT

    def build_extensions(self) -> None:
        macros = subprocess.check_output([*self.compiler.compiler_so, "-dM", "-E", "-x", "c", os.devnull], text=True)
        hot = ""
        if DEBUG or SANITIZE:       # Instrumented code takes more than twice as long to compile with -O1.
            flags = ["-Og", "-g1", "-UNDEBUG" if DEBUG else "-DNDEBUG"]
        elif "__clang__" in macros:
            flags = ["-O3", "-g0", "-fno-plt"]
        else:
            flags, hot = ["-O1", "-g0", "-fno-plt", "-fstrict-aliasing"], '__attribute__((optimize("O3")))'
        flags += ["-std=gnu23", "-fvisibility=hidden", "-Wno-unreachable-code", "-Wno-attributes",
                  "-Wno-unused-function"]
        if SANITIZE:
            flags += [f"-fsanitize={SANITIZE}", "-fno-sanitize-recover=undefined", "-fno-omit-frame-pointer"]
        python_api = self.precompiled_python_api(flags)
        headers = sorted(Path("kudu_storage/_native").rglob("*.h"))
        for module in self.extensions:
            module.include_dirs = [str(header.parent) for header in headers]
            module.depends = ["setup.py", *map(str, headers)]
            module.extra_compile_args = [*flags, "-include", str(python_api)]
            module.extra_link_args = [f"-fsanitize={SANITIZE}"] if SANITIZE else []
            module.define_macros = [
                ("KUDU_STORAGE_DEBUG", str(int(DEBUG))),
                ("KUDU_HOT", hot if module.name.startswith("kudu_storage._native.") and module.name != SHARED else ""),
                ("CYTHON_SMALL_CODE", '__attribute__((cold, optimize("O0")))'),     # what runs once, at import
                ("CYTHON_UNPACK_METHODS", "0"),     # The interpreter calls a bound method as fast, in less code.
            ]
        super().build_extensions()

    def precompiled_python_api(self, flags: list[str]) -> Path:
        """Compile Python's headers once for all modules. A compiler that cannot do so reads them as text."""
        header = Path(self.build_temp) / "python_api.h"
        header.parent.mkdir(parents=True, exist_ok=True)
        header.write_text("#define PY_SSIZE_T_CLEAN\n#include <Python.h>\n")
        precompiled = header.with_suffix(".h.gch")
        precompiled.unlink(missing_ok=True)
        subprocess.run([*self.compiler.compiler_so, *(f"-I{directory}" for directory in self.include_dirs), *flags,
                        "-x", "c-header", header, "-o", precompiled], check=False)
        return header


class BuildPy(build_py):
    """Leave Cython sources, schema texts and the stub generator out of the wheel: only what runs is installed."""

    def find_package_modules(self, package: str, package_dir: str) -> list[tuple[str, str, str]]:
        return [m for m in super().find_package_modules(package, package_dir)
                if not m[2].endswith((".pyx", ".c", STUB_GENERATOR))]


build.sub_commands = [*build.sub_commands, ("build_descriptors", None)]


setup(
    ext_modules=native_modules(),
    cmdclass={"build_descriptors": BuildDescriptors, "build_ext": BuildExt, "build_py": BuildPy},
)
