"""Runs tests of Kudu's own Java client on our servers, and counts.

    KUDU_SRC=/path/to/kudu python tests/upstream/java_client.py [--engine real] [--compare] [CLASS[#METHOD]...]

KUDU_SRC is a checkout of Kudu at the tag of the release that .ci/fetch-kudu fetches. The tests are compiled from there
against the released jars of the client and its test harness. Only their imports of protobuf and netty are changed, to
the names that these have within the client's jar. Needs a JDK and mvn.
"""
from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent / "support")]

from harness import sources, write_kudu_tool  # noqa: E402
from maven import class_path  # noqa: E402
from oracle import VERSION  # noqa: E402

CLASSES = ("TestLeaderFailover", "TestMultipleLeaderFailover", "TestMasterFailover", "TestClientFailoverSupport",
           "ITFaultTolerantScanner", "ITNonFaultTolerantScanner", "TestKuduSession", "TestKuduTable", "TestAlterTable",
           "TestScannerMultiTablet", "TestHybridTime", "TestRowErrors", "TestSplitKeyRange")
JARS = (f"org.apache.kudu:kudu-client:{VERSION}", f"org.apache.kudu:kudu-test-utils:{VERSION}", "junit:junit:4.13.2",
        "org.hamcrest:hamcrest:3.0", "com.google.guava:guava:33.3.1-jre", "org.apache.logging.log4j:log4j-core:2.24.3",
        "org.apache.logging.log4j:log4j-slf4j-impl:2.24.3")
PACKAGE = "org.apache.kudu.client"
SHADED = re.compile(rb"^import (?=com\.google\.protobuf|io\.netty)", re.MULTILINE)
OUTCOMES = ("passed", "failed", "skipped")
# Upstream's levels, since some tests read the client's log. "follow" lets each test have a file of its own.
LOG_SETTINGS = """
appender.out.type = Console
appender.out.name = out
appender.out.follow = true
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = %d{HH:mm:ss.SSS} %p %c{1} %m%n
rootLogger = info, out
logger.kudu.name = org.apache.kudu
logger.kudu.level = debug
logger.shaded.name = org.apache.kudu.shaded
logger.shaded.level = info
"""


def compile_tests(tests: Sequence[str], folder: Path) -> str:
    """Returns the class path."""
    root, jars = shutil.copytree(sources("java/kudu-client/src/test/java"), folder / "sources"), class_path(JARS)
    for file in root.rglob("*.java"):
        file.write_bytes(SHADED.sub(b"import org.apache.kudu.shaded.", file.read_bytes()))
    files = {root.joinpath(*PACKAGE.split("."), f"{test.partition('#')[0]}.java") for test in tests}
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", "-encoding", "UTF-8", "-cp", jars,
                    "-sourcepath", root, "-d", folder, HERE / "RunTests.java", *files], check=True)
    (folder / "log4j2.properties").write_text(LOG_SETTINGS)
    return f"{folder}:{jars}"


def run(tests: Sequence[str], classes: str, engine: str, logs: Path) -> list[str]:
    """Print outcomes as they come, then the counts. Returns the failed tests."""
    logs.mkdir(parents=True, exist_ok=True)
    outcomes: dict[str, str] = {}
    with tempfile.TemporaryDirectory() as home:
        command = ["java", "-ea", "-Xmx1g", "-XX:TieredStopAtLevel=1", "-Djava.net.preferIPv4Stack=true",
                   "--add-opens=java.base/java.net=ALL-UNNAMED", "--add-opens=java.base/java.lang=ALL-UNNAMED",
                   f"-Djava.io.tmpdir={home}", f"-DkuduBinDir={write_kudu_tool(Path(home), engine)}", "-cp", classes,
                   "RunTests", logs, *(f"{PACKAGE}.{test}" for test in tests)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as java:
            for line in java.stdout:
                print(line, end="", flush=True)
                outcome, _, test = line.strip().partition(" ")
                if outcome in OUTCOMES:
                    outcomes[test] = outcome
    counts = Counter((name, outcome) for test, outcome in outcomes.items() for name in (test.partition("#")[0], "all"))
    print(f"\n{'servers: ' + engine:30}", *(f"{outcome:>8}" for outcome in OUTCOMES))
    for name in [*dict.fromkeys(test.partition("#")[0] for test in outcomes), "all"]:
        print(f"{name:30}", *(f"{counts[name, outcome]:8}" for outcome in OUTCOMES))
    if java.returncode:
        sys.exit(f"java ended with {java.returncode} before all tests had run")
    return [test for test, outcome in outcomes.items() if outcome == "failed"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tests", nargs="*", default=CLASSES)
    parser.add_argument("--engine", choices=("ours", "real"), default="ours")
    parser.add_argument("--compare", action="store_true", help="run the failed tests on real servers, too")
    parser.add_argument("--logs", type=Path, default=Path("build/java-tests"), help="for the logs of failed tests")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        classes = compile_tests(options.tests, Path(folder))
        failed = run(options.tests, classes, options.engine, options.logs / options.engine)
        if failed and options.compare:
            run(failed, classes, "real", options.logs / "real")
    if failed:
        print(f"logs of failed tests: {options.logs}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
