"""Runs a benchmark: python bench NAME [OPTION...]. `python bench NAME --help` gives its method and its options."""
import ast
import os
import runpy
import sys
from pathlib import Path

BENCH = Path(__file__).resolve().parent


def name_of(path: Path) -> str:
    return ".".join(path.relative_to(BENCH).with_suffix("").parts)


def benchmarks() -> dict[str, str]:
    """Return each benchmark's name and the first line of its docstring. Other modules do not parse options."""
    sources = {name_of(path): path.read_text() for path in sorted(BENCH.rglob("[!_]*.py"))}
    return {name: (ast.get_docstring(ast.parse(source)) or "").partition("\n")[0]
            for name, source in sources.items() if "ArgumentParser(" in source}


def main() -> None:
    if sys.argv[1:] in ([], ["-h"], ["--help"]):
        print(__doc__, "", *(f"{name:27} {summary}" for name, summary in benchmarks().items()), sep="\n")
        return
    name = sys.argv.pop(1)
    if not (BENCH / f"{name.replace('.', '/')}.py").is_file():
        sys.exit(f"there is no benchmark {name!r}; `python bench` lists them")
    # The checkout comes last, so that an installed package, or one on PYTHONPATH, is the one that is measured.
    sys.path[:] = [*(entry for entry in sys.path if Path(entry).resolve() != BENCH),
                   str(BENCH.parent / "tests"), str(BENCH.parent)]
    os.environ["PYTHONSAFEPATH"] = "1"      # Child processes would otherwise import from the current directory.
    runpy.run_module(f"bench.{name}", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
