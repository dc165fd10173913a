"""What the README and the guides tell people to type runs as it stands there, and prints what they say it prints.

A page is one program: its ```python and ```sh blocks run in order, in one directory. A ```text block behind one
of them is what that one prints, with `...` for what differs from run to run. A python block that begins with
`# NAME.py` is the file of that name. ```console blocks are typed in several terminals; they have tests of their own.
Where a library is not installed that a block needs, all blocks under the same heading are left out.
With --embedded, so are those under a heading whose samples need a replica or a cluster.
"""
import contextlib
import importlib.util
import io
import os
import re
import signal
import subprocess
import sys
import time
import traceback
from pathlib import Path
from typing import Any, NamedTuple

import pytest

ROOT = Path(__file__).resolve().parents[3]
# In the order of the manual's table of contents.
GUIDES = ("quickstart", "changes", "row_files", "cluster", "embedding", "objects", "protocols", "log", "shared",
          "recovery", "scrub", "node", "replica", "replica_on_disk", "rpc", "tserver", "master", "encryption",
          "replay", "tablet_copy")
# The samples of the other guides start servers or replicas.
EMBEDDED_GUIDES = ("changes", "row_files", "embedding", "objects", "protocols", "log", "recovery", "scrub", "replay")
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ADDRESS = re.compile(r"127\.0\.0\.1:[1-9]\d*")
# Commands that tests run stay in their directory and on the loopback.
ELSEWHERE = re.compile(r"(?<![\w.:-])/\w|(?<![\w.:-])(?!(\w+:)?127\.0\.0\.1:)[\w.-]+:\d{2,5}\b")


class Block(NamedTuple):
    language: str
    text: str
    line: int                       # of its first line
    heading: str


def blocks_of(text: str) -> list[Block]:
    return [Block(found[1], found[2], text.count("\n", 0, found.start()) + 2,
                  text[:found.start()].rpartition("\n## ")[2].partition("\n")[0]) for found in FENCED.finditer(text)]


def can_run(block: Block) -> bool:
    """Whether the libraries are there that it names outside comments, and a cluster where it wants one."""
    code = re.sub(r"#.*", "", block.text)
    if "kudu.connect(" in code and "KUDU_MASTER" not in os.environ:
        return False
    return all(importlib.util.find_spec(name) for name in ("duckdb", "pandas", "polars", "pyarrow") if name in code)


def with_free_addresses(text: str) -> str:
    """Each address that a page names becomes a free one, the same wherever it stands; a master's becomes the test's."""
    from support.ports import reserve_node_address

    text = text.replace("127.0.0.1:7051", os.environ.get("KUDU_MASTER", "127.0.0.1:7051"))
    named = sorted(set(ADDRESS.findall(text)) - {os.environ.get("KUDU_MASTER")})
    free = {address: reserve_node_address() for address in named}
    return ADDRESS.sub(lambda found: free.get(found[0], found[0]), text)


def files_of(blocks: list[Block]) -> dict[str, str]:
    """Programs that a page has people save, by name."""
    named = [(re.match(r"# (\w+\.py)\b", block.text), block) for block in blocks if block.language == "python"]
    return {name[1]: block.text for name, block in named if name is not None}


def environment(directory: Path) -> dict[str, str]:
    """With `python` and `kudu-storage`, whatever is installed where."""
    commands = directory / ".bin"
    commands.mkdir(exist_ok=True)
    for name, arguments in (("python", ""), ("kudu-storage", "-m kudu_storage ")):
        (commands / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" {arguments}"$@"\n')
        (commands / name).chmod(0o755)
    return {**os.environ, "PATH": f"{commands}{os.pathsep}{os.environ.get('PATH', os.defpath)}"}


def check_page(directory: Path, page: str, *options: str) -> None:
    """Run a page's samples in a new process, and fail unless they print what the page says."""
    done = subprocess.run([sys.executable, __file__, page, *options], cwd=directory, capture_output=True, text=True,
                          env={**environment(directory), "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
                          timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("page", [
    pytest.param("README.md", marks=pytest.mark.frames),
    *(pytest.param(f"docs/{name}.md", marks=() if name in EMBEDDED_GUIDES else pytest.mark.real_time)
      for name in GUIDES)])
def test_samples_run_in_order_and_print_what_the_page_says(page: str, tmp_path: Path) -> None:
    check_page(tmp_path, page)


def test_the_quick_starts_embedded_samples_run_in_the_directory_of_the_readmes(tmp_path: Path) -> None:
    for _ in range(2):      # People run a first sample again.
        check_page(tmp_path, "README.md")
    check_page(tmp_path, "docs/quickstart.md", "--embedded")
    assert sorted(path.name for path in (tmp_path / "data").iterdir()) == ["cities", "events", "node", "people",
                                                                           "rebuilt", "segments", "wal"]


@pytest.mark.real_time
def test_all_pages_run_in_one_directory_in_reading_order(tmp_path: Path) -> None:
    for page in ("README.md", *(f"docs/{name}.md" for name in GUIDES)):
        check_page(tmp_path, page)


@pytest.mark.real_time
def test_the_readmes_benchmarks_print_its_lines_with_other_figures(tmp_path: Path) -> None:
    def shape(line: str) -> str:
        return " ".join(re.sub(r"(?<= )\(?[\d,.]*\d[\d,.)%-]*(?= |$)", "N", line.strip("- ")).split())

    typed, *shown = next(block.text for block in blocks_of((ROOT / "README.md").read_text())
                         if block.language == "console").splitlines()
    assert typed == "$ .venv/bin/pytest bench"
    done = subprocess.run([Path(sys.executable).with_name("pytest"), "bench", "-k", "slow or (tasks and not 64)",
                           "--rounds", "1", "-p", "no:cacheprovider", "--basetemp", tmp_path / "bench"], cwd=ROOT,
                          env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")},
                          capture_output=True, text=True, check=True)
    assert {shape(line) for line in shown if line != "..."} <= set(map(shape, done.stdout.splitlines()))


PAGES = sorted([ROOT / "README.md", ROOT / "CHANGELOG.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("bench/**/*.md")])


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_a_page_and_a_heading(page: Path) -> None:
    text = FENCED.sub("", page.read_text())
    for target in re.findall(r"\]\((?!https?:)([^)\s]+)\)", text):
        path, _, heading = target.partition("#")
        there = (page.parent / path).resolve() if path else page
        assert there.exists(), f"{page.name} links to {target}"
        assert not heading or heading in headings_of(there), f"{page.name} links to {target}"


def headings_of(page: Path) -> set[str]:
    """As GitHub names them in links."""
    titles = re.findall(r"^#+ (.+)$", FENCED.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.real_time
def test_a_group_in_three_processes_goes_on_without_the_one_that_is_stopped(tmp_path: Path) -> None:
    text = with_free_addresses((ROOT / "docs/replica.md").read_text())
    blocks = blocks_of(text)
    (tmp_path / "member.py").write_text(files_of(blocks)["member.py"])
    typed = next(block.text for block in blocks if block.language == "console").splitlines()
    with contextlib.ExitStack() as stack:
        members = []
        for number, line in enumerate(typed):
            out = stack.enter_context((tmp_path / f"{number}.out").open("w"))
            # In a terminal Ctrl-C is heard; what a script runs in its background inherits that it is not.
            member = subprocess.Popen([sys.executable, *line.split()[1:]], cwd=tmp_path, stdout=out, stderr=out,
                                      preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
                                      env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))})
            stack.callback(member.wait)
            stack.callback(member.kill)
            members.append(member)
        first, reached = wait_for_count(tmp_path, 2, but=None)
        members[first].send_signal(signal.SIGINT)
        second, _ = wait_for_count(tmp_path, reached + 1, but=first)
        assert second != first


def wait_for_count(directory: Path, wanted: int, *, but: int | None) -> tuple[int, int]:
    """Which member has counted so far, and how far."""
    until = time.monotonic() + 60
    while time.monotonic() < until:
        for number in range(3):
            counts = re.findall(r"^\w counts (\d+)$", (directory / f"{number}.out").read_text(), re.MULTILINE)
            if number != but and counts and int(counts[-1]) >= wanted:
                return number, int(counts[-1])
        time.sleep(0.02)
    pytest.fail("\n".join((directory / f"{number}.out").read_text() for number in range(3)))


# -- the other end: runs one page --------------------------------------------------------------------------------------
def run_page(page: str, *, embedded_only: bool) -> None:
    blocks = blocks_of(with_free_addresses((ROOT / page).read_text()))
    for name, text in files_of(blocks).items():
        Path(name).write_text(text)
    names: dict[str, Any] = {"__name__": "__main__"}
    sys.path.insert(0, "")          # as where a person types
    printed, at = "", ""
    left_out = {block.heading for block in blocks if block.language == "python" and not can_run(block)}
    if embedded_only:
        left_out |= {block.heading for block in blocks if "RaftReplica(" in block.text or "kudu.connect(" in block.text}
    for block in blocks:
        if block.heading in left_out:
            continue
        if block.language == "python" and not re.match(r"# \w+\.py\b", block.text):
            at = f"{page}:{block.line}"
            printed = run_python(block, at, names)
        elif block.language == "sh" and "pip install" not in block.text:        # .ci/run runs README's two commands.
            at = f"{page}:{block.line}"
            printed = run_commands(block.text.replace(".venv/bin/", ""))
        elif block.language == "text":
            pattern = ".*?".join(re.escape(part) for part in block.text.strip().split("..."))
            if not re.fullmatch(pattern, printed.strip(), re.DOTALL):
                sys.exit(f"{at} printed\n{printed}\nnot\n{block.text}")


def run_python(block: Block, at: str, names: dict[str, Any]) -> str:
    out = io.StringIO()
    code = compile("\n" * (block.line - 1) + block.text, at.partition(":")[0], "exec", dont_inherit=True)
    with contextlib.redirect_stdout(out):
        try:
            exec(code, names)
        except Exception:
            sys.exit(f"{at}\n{traceback.format_exc()}{out.getvalue()}")
    return out.getvalue()


def run_commands(text: str) -> str:
    """Exit codes are the commands' own: 1 says that a problem was found."""
    if found := ELSEWHERE.search(text):
        sys.exit(f"a command that is run names {found[0]}, which is not the test's own:\n{text}")
    done = subprocess.run(["bash", "-c", text], capture_output=True, text=True, timeout=60, check=False)
    if done.returncode not in (0, 1) or "Traceback" in done.stderr:
        sys.exit(f"{text}ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    run_page(sys.argv[1], embedded_only="--embedded" in sys.argv[2:])
