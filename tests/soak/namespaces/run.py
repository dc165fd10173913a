"""Run a cluster in network namespaces under faults. Exits with 1 after a violation, or if a server keeps growing."""
from __future__ import annotations

import argparse
import contextlib
import ctypes
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from support.real_kudu import oracle

from cluster_soak.network import ISOLATED, unavailable_because

_PR_SET_PDEATHSIG = 1


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m cluster_soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=120, help="no round begins after this time")
    parser.add_argument("--round-seconds", type=float, default=60, help="the time between two sets of checks")
    parser.add_argument("--seed", type=int, default=0, help="of the first round; timing is left to chance")
    parser.add_argument("--only-ours", action="store_true", help="run no real Kudu server")
    parser.add_argument("--dir", type=Path, help="a new directory for data and logs, which is kept in any case")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    kudu = None if options.only_ours else oracle.find_kudu()
    if options.isolated:
        from cluster_soak.soak import soak

        return not soak(options.dir, options.minutes, options.round_seconds, options.seed, kudu)
    if kudu is None and not options.only_ours:
        parser.error(f"pass --only-ours, or get real Kudu: {oracle.HOW_TO_GET}")
    if reason := unavailable_because():
        parser.error(reason)
    if options.dir:
        options.dir.mkdir(parents=True)
    directory = (options.dir or Path(tempfile.mkdtemp(prefix="cluster-soak-"))).resolve()
    print(f"the timeline, the servers' logs and usage.csv are in {directory}", flush=True)
    status = _run_isolated(directory)
    if status == 0 and not options.dir:
        shutil.rmtree(directory)
    return status


def _run_isolated(directory: Path) -> int:
    """The soak's standard error becomes the timeline. If this process is killed, the soak and its servers die too."""
    command = [*ISOLATED, sys.executable, "-m", "cluster_soak", *sys.argv[1:], "--isolated", f"--dir={directory}"]
    libc = ctypes.CDLL(None)
    with (subprocess.Popen(command, stderr=subprocess.PIPE, text=True, errors="replace",
                           preexec_fn=lambda: libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)) as process,
          (directory / "timeline").open("w", buffering=1) as timeline, contextlib.ExitStack() as stack):
        stack.callback(process.kill)
        for line in process.stderr:
            timeline.write(f"{time.strftime('%H:%M:%S')} {line}")
        return process.wait()


if __name__ == "__main__":
    sys.exit(main())
