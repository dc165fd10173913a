"""Runs all tests of Kudu's own Java client on our servers, and compares the failures with the known ones.

    KUDU_SRC=/path/to/kudu python tests/upstream/java_client.py [--engine real] [--compare] [-j N] [CLASS[#METHOD]...]

KUDU_SRC is a checkout of Kudu at the tag of the release that .ci/fetch-kudu fetches. The tests are compiled from there
against the released jars of the client and its test harness. Only their imports of shaded libraries are changed, to the
names that these have within the client's jar. Needs JDK 17 and mvn; tests with Kerberos need .ci/fetch-kerberos and the
package gssapi. Exits with 1 if a test fails that java_known_failures.toml does not list, or if a listed one passes.
"""
import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent)]

from harness import sources, write_kudu_tool  # noqa: E402
from support.real_kudu.maven import class_path  # noqa: E402
from support.real_kudu.oracle import VERSION  # noqa: E402

JARS = (f"org.apache.kudu:kudu-client:{VERSION}", f"org.apache.kudu:kudu-test-utils:{VERSION}", "junit:junit:4.13.2",
        "org.hamcrest:hamcrest:3.0", "com.google.guava:guava:33.3.1-jre", "org.apache.logging.log4j:log4j-core:2.24.3",
        "org.apache.logging.log4j:log4j-slf4j-impl:2.24.3", "org.mockito:mockito-core:4.2.0")
# The client's jar holds only the part of Guava that the client uses. Tests hand it the last two classes.
SHADED = re.compile(rb"^import (?=com\.google\.protobuf|com\.sangupta|io\.micrometer|io\.netty"
                    rb"|com\.google\.common\.base\.(?:Stopwatch|Ticker);)", re.MULTILINE)
PACKAGE = re.compile(rb"^package ([\w.]+);", re.MULTILINE)
JVM = ("java", "-ea", "-Xmx1g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Djava.net.preferIPv4Stack=true",
       *(f"--add-opens={package}=ALL-UNNAMED" for package in (
           "java.base/java.net", "java.base/java.lang", "java.base/java.nio", "java.security.jgss/sun.security.krb5")))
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


class Suite:
    """The compiled tests. `classes` maps the simple name of each class that has tests to its qualified name."""

    def __init__(self, directory: Path) -> None:
        root = shutil.copytree(sources("java/kudu-client/src/test/java"), directory / "sources")
        shutil.copytree(sources("java/kudu-client/src/test/resources"), directory, dirs_exist_ok=True)
        (directory / "log4j2.properties").write_text(LOG_SETTINGS)
        files, jars = sorted(root.rglob("*.java")), class_path(JARS)
        self.classes: dict[str, str] = {}
        for file in files:
            text = file.read_bytes()
            file.write_bytes(SHADED.sub(b"import org.apache.kudu.shaded.", text))
            if b"@Test" in text:
                self.classes[file.stem] = f"{PACKAGE.search(text)[1].decode()}.{file.stem}"
        subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", "-encoding", "UTF-8", "-cp",
                        jars, "-d", directory, HERE / "RunTests.java", *files], check=True)
        self._class_path = f"{directory}:{jars}"

    def run(self, tests: Sequence[str], engine: str, logs: Path, jobs: int) -> dict[str, str]:
        """Print outcomes as they come, then the counts. Returns the outcome of each test."""
        logs.mkdir(parents=True, exist_ok=True)
        with ThreadPoolExecutor(jobs) as pool:
            outcomes = {test: outcome for found in pool.map(lambda test: self._run_one(test, engine, logs), tests)
                        for test, outcome in found.items()}
        counts = Counter((name, outcome) for test, outcome in outcomes.items() for name in (class_of(test), "all"))
        print(f"\n{'servers: ' + engine:32}", *(f"{outcome:>8}" for outcome in OUTCOMES))
        for name in [*dict.fromkeys(map(class_of, outcomes)), "all"]:
            print(f"{name:32}", *(f"{counts[name, outcome]:8}" for outcome in OUTCOMES))
        return outcomes

    def _run_one(self, test: str, engine: str, logs: Path) -> dict[str, str]:
        """Each class gets a JVM of its own, as upstream: Kerberos' configuration and fake clocks are global."""
        outcomes, name = {}, class_of(test)
        with tempfile.TemporaryDirectory() as home:
            command = [*JVM, f"-Djava.io.tmpdir={home}", f"-DkuduBinDir={write_kudu_tool(Path(home), engine)}", "-cp",
                       self._class_path, "RunTests", logs, self.classes[name] + test.removeprefix(name)]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as java:
                for line in java.stdout:
                    print(line, end="", flush=True)
                    outcome, _, finished = line.strip().partition(" ")
                    if outcome in OUTCOMES:
                        outcomes[finished] = outcome
        if java.returncode:
            print(f"failed {name}: java exited with code {java.returncode} before all its tests had run")
            outcomes[name] = "failed"
        return outcomes


def class_of(test: str) -> str:
    return test.partition("#")[0]


def surprises(outcomes: dict[str, str]) -> list[str]:
    """Describe each test whose outcome differs from what the list of known failures says."""
    listed = tomllib.loads((HERE / "java_known_failures.toml").read_text())["failure"]
    known = {test for failure in listed for test in failure["tests"]}
    found = []
    for test, outcome in outcomes.items():
        if outcome == "failed" and not known & {test, class_of(test)}:
            found.append(f"{test} failed, and is not a known failure")
        elif outcome == "passed" and test in known:
            found.append(f"{test} passed, and is listed as a known failure")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tests", nargs="*", help="classes or single tests; by default all")
    parser.add_argument("--engine", choices=("ours", "real"), default="ours")
    parser.add_argument("--compare", action="store_true", help="run the failed tests on real servers, too")
    parser.add_argument("-j", "--jobs", type=int, default=1, help="how many classes run at the same time")
    parser.add_argument("--logs", type=Path, default=Path("build/java-tests"), help="for the logs of failed tests")
    options = parser.parse_args()
    if not (version := subprocess.check_output(["java", "--version"], text=True).split()[1]).startswith("17"):
        parser.error(f"Kudu's test harness does not run on Java {version}; put JDK 17 first on the PATH")
    with tempfile.TemporaryDirectory() as directory:
        suite = Suite(Path(directory))
        if unknown := sorted(set(map(class_of, options.tests)) - suite.classes.keys()):
            parser.error(f"the Java client has no test class {', '.join(unknown)}")
        outcomes = suite.run(options.tests or list(suite.classes), options.engine, options.logs / options.engine,
                             options.jobs)
        failed = [test for test, outcome in outcomes.items() if outcome == "failed"]
        if failed and options.compare:
            suite.run(failed, "real", options.logs / "real", options.jobs)
    if failed:
        print(f"The logs of failed tests are in {options.logs}.")
    wrong = surprises(outcomes) if options.engine == "ours" else failed
    print(*wrong, sep="\n")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
