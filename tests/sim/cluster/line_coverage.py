"""Measures which lines and branches of the product the seeds reach, with coverage.py.

Only Python source is measured. Cython modules are compiled without tracing, so they count as neither reached nor
missed, and the report names them. A measured seed takes another course than an unmeasured one, because each process is
asked for its data before it is killed.
"""
import contextlib
import json
import os
import tempfile
import threading
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path

import coverage

from sim.cluster import error_branches

PACKAGES = ("consensus", "kudu_servers", "kudu_storage/tablet/replica/replicated", "kudu_storage/client/cluster")
# By file, the pairs of lines between which control has passed.
Arcs = Mapping[str, set[tuple[int, int]]]

_ROOT = Path(find_spec("kudu_storage").origin).parents[1]       # without importing it, which is to be measured
_SUFFIX = ".arcs"


def _new_coverage() -> coverage.Coverage:
    return coverage.Coverage(data_file=None, config_file=False, branch=True,
                             include=[f"{_ROOT / package}/*" for package in PACKAGES])


class Tracer:
    """Traces this process, its later threads, and the processes that it forks."""

    def __init__(self) -> None:
        self._coverage = _new_coverage()
        self._saving = threading.Lock()
        self._coverage.start()

    def save(self, directory: Path) -> None:
        with self._saving:      # A process may be killed while it exits.
            data = self._coverage.get_data()
            arcs = {file: data.arcs(file) for file in data.measured_files()}
        with contextlib.suppress(OSError):      # the process may be exiting because it has no descriptor left
            (directory / f"{os.getpid()}{_SUFFIX}").write_text(json.dumps(arcs))


def saved_arcs(directory: Path) -> Arcs:
    """What the processes of one run have saved."""
    arcs = defaultdict(set)
    for path in directory.glob(f"*{_SUFFIX}"):
        with contextlib.suppress(json.JSONDecodeError):     # the run ended while it was being written
            for file, pairs in json.loads(path.read_text()).items():
                arcs[file].update(map(tuple, pairs))
    return arcs


def report(arcs: Arcs) -> Iterator[str]:
    """The functions that were never reached and the branches for errors that were never taken, then a table."""
    files, totals = _analyze(arcs), defaultdict(Counter)
    for name, file in files.items():
        for total in (next(package for package in PACKAGES if name.startswith(f"{package}/")), "all"):
            totals[total].update({key: value for key, value in file["summary"].items() if isinstance(value, int)})
        functions = file["functions"].items()
        if unreached := [function for function, it in functions if it["missing_lines"] and not it["executed_lines"]]:
            yield f"{name}: never reached: {', '.join(unreached)}"
    yield from error_branches.report(_ROOT, {name: file["missing_lines"] for name, file in files.items()})
    native = sorted(str(path.relative_to(_ROOT)).partition(".")[0] for package in PACKAGES
                    for path in (_ROOT / package).rglob("*.so"))
    yield f"Cython modules, which are not measured: {', '.join(native)}"
    yield f"{'':40}{'lines':>16}{'branches':>16}"
    for name in (*PACKAGES, "all"):
        total = totals[name]
        shares = ((total["covered_lines"], total["num_statements"]), (total["covered_branches"], total["num_branches"]))
        yield f"{name:40}" + "".join(f"{f'{covered / count:.0%} of {count}':>16}" for covered, count in shares)


def _analyze(arcs: Arcs) -> dict[str, dict]:
    """coverage.py's JSON report for each source file, by its path within the product."""
    measured = _new_coverage()
    measured.get_data().add_arcs(arcs)
    with tempfile.NamedTemporaryFile("r") as output:
        measured.json_report([str(path) for package in PACKAGES for path in (_ROOT / package).rglob("*.py")],
                             outfile=output.name)
        files = json.load(output)["files"]
    return dict(sorted((str(Path(name).absolute().relative_to(_ROOT)), file) for name, file in files.items()))
