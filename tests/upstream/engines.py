"""Runs the manual's recipes for Trino and Flink as they are written, and checks what they print.

    python tests/upstream/engines.py [--engine real] [--keep DIR] trino|flink...

Needs Java, for Trino in version 17, and mvn, which downloads the engines. Exits with 1 if a recipe fails.
"""
import argparse
import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from kudu_servers.local import LocalCluster

PAGE = Path(__file__).resolve().parents[2] / "docs/engines.md"
RECIPES = ("trino", "flink")
FENCED = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"// (\w+\.\w+)\n")
JVM_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:ActiveProcessorCount=2"
TIMEOUT_S = 1800


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def run_recipe(name: str, masters: str, directory: Path) -> bool:
    text = PAGE.read_text().partition(f"## {name.title()}\n")[2].partition("\n## ")[0]
    blocks = FENCED.findall(text.replace("8080", str(free_port())).replace("127.0.0.1:7051", masters))
    directory.mkdir(parents=True)
    for _, block in blocks:
        if saved := FILE_NAME.match(block):
            (directory / saved[1]).write_text(block)
    script, expected = ("".join(block for language, block in blocks if language == kind) for kind in ("sh", "text"))
    environment = {**os.environ, "JAVA_TOOL_OPTIONS": JVM_OPTIONS}
    with subprocess.Popen(["bash", "-ec", script], cwd=directory, env=environment, stdout=subprocess.PIPE, text=True,
                          start_new_session=True) as shell:
        try:
            printed = shell.communicate(timeout=TIMEOUT_S)[0]
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)        # a server that the recipe left running
    passed = shell.returncode == 0 and printed.endswith(expected)       # Maven prints before it
    print(f"{name}: passed" if passed else f"{name}: exited with {shell.returncode} and printed\n{printed}")
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("recipes", nargs="+", choices=RECIPES)
    parser.add_argument("--engine", choices=("ours", "real"), default="ours")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="work in this new directory, and leave the logs there")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)       # so that the JVMs are stopped
    with tempfile.TemporaryDirectory() as temporary:
        directory = (arguments.keep or Path(temporary)).resolve()
        with LocalCluster(3, engine=arguments.engine, folder=directory / "cluster") as cluster:
            passed = [run_recipe(name, cluster.master_addresses, directory / name) for name in arguments.recipes]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
