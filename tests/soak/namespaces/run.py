"""Run a cluster and a group of nodes in network namespaces under faults.

Exits with 1 after a violation, or if a server keeps growing.
"""
import argparse
import contextlib
import ctypes
import signal
import subprocess
import sys
import time
from pathlib import Path

from support.real_kudu import oracle

from soak.harness import run_directory
from soak.namespaces.network import ISOLATED, unavailable_because

_PR_SET_PDEATHSIG = 1


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(minutes=120)
    parser.add_argument("--round-seconds", type=float, default=60, help="the time between two sets of checks")
    parser.add_argument("--only-ours", action="store_true", help="run no real Kudu server")
    parser.add_argument("--servers", nargs="+", choices=("cluster", "nodes"), default=("cluster", "nodes"),
                        help="what to run; by default both, side by side")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)


def main(options: argparse.Namespace) -> int:
    needs_kudu = "cluster" in options.servers and not options.only_ours
    kudu = oracle.find_kudu() if needs_kudu else None
    if options.isolated:
        from soak.namespaces.soak import soak

        return not soak(options.dir, options.minutes, options.round_seconds, options.seed, kudu, options.servers)
    if kudu is None and needs_kudu:
        sys.exit(f"pass --only-ours, or get real Kudu: {oracle.HOW_TO_GET}")
    if reason := unavailable_because():
        sys.exit(reason)
    with run_directory(options, options.seed) as directory:
        if _run_isolated(directory, options.seed):
            sys.exit(f"the timeline, the servers' logs and usage.csv are in {directory}")
    return 0


def _run_isolated(directory: Path, seed: int) -> int:
    """The soak's standard error becomes the timeline. If this process is killed, the soak and its servers die too."""
    command = [*ISOLATED, sys.executable, "-m", "soak", *sys.argv[1:], "--isolated", f"--dir={directory}",
               f"--seed={seed}"]
    libc = ctypes.CDLL(None)
    with (subprocess.Popen(command, stderr=subprocess.PIPE, text=True, errors="replace",
                           preexec_fn=lambda: libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)) as process,
          (directory / "timeline").open("w", buffering=1) as timeline, contextlib.ExitStack() as stack):
        stack.callback(process.kill)
        for line in process.stderr:
            timeline.write(f"{time.strftime('%H:%M:%S')} {line}")
        return process.wait()
