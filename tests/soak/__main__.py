"""Run real processes under faults. Exits with 1 if they break a promise. Needs tests/ on the path."""
import argparse
import signal
import sys
from pathlib import Path
from random import SystemRandom

from soak.namespaces import run as namespaces
from soak.replicas import run as replicas
from soak.tablet_servers import run as tablet_servers

HARNESSES = {"replicas": replicas, "tablet_servers": tablet_servers, "namespaces": namespaces}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m soak", description=__doc__)
    commands = parser.add_subparsers(required=True)
    for name, harness in HARNESSES.items():
        command = commands.add_parser(name, help=harness.__doc__.partition("\n")[0], description=harness.__doc__,
                                      formatter_class=argparse.RawDescriptionHelpFormatter)
        command.add_argument("--minutes", type=float, default=0, help="no round begins after this time")
        command.add_argument("--seed", type=int, default=SystemRandom().randrange(10**6),
                             help="of the first round; it decides the faults, but not their timing")
        command.add_argument("--dir", type=Path, help="where the directories for data and logs are created")
        command.add_argument("--keep", action="store_true", help="keep those directories even without a failure")
        command.set_defaults(main=harness.main)
        harness.add_arguments(command)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    return options.main(options)


if __name__ == "__main__":
    sys.exit(main())
