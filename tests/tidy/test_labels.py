"""Invariants have short labels, and many modules have a K3 of their own. So a label carries its module.

A bare label stands only in the module that defines it: a .py file, or the .pyx, .pxd and .pyi of one name. Anywhere
else it follows the name of its module or docs page, with as many directories as make that name unique: sole_leader.T4,
wal/core.K3, internals/tablet.C2. The rules of Raft and of the log are the whole project's: they are cited bare, and
their letters are theirs alone. A comment gives its reason in words, and then the label.
"""
from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from tidy.sources import ROOT, SOURCES_AND_STUBS, name_of
from tidy.test_words import COMMENT_OR_STRING

LABEL = r"[A-Z]\d{1,2}"
# At the beginning of a line with its text in the fifth column or behind two spaces, or in a table's first cell.
DEFINITION = re.compile(rf"^ {{0,4}}([A-Z]\d(?=  \S)|[A-Z]\d\d(?=  ?\S))|^\| ({LABEL}) \|", re.MULTILINE)
BARE = re.compile(rf"(?<![\w.\\%])({LABEL})(?!\w)")
QUALIFIED = re.compile(rf"(?<![\w./])([a-z_][\w/-]*)\.({LABEL})(?!\w)")
PAGE_OF_LETTER = {"R": "docs/internals/raft", "W": "docs/architecture"}


def files(directory: str, *suffixes: str) -> list[Path]:
    return sorted(path for path in (ROOT / directory).rglob("*")
                  if path.suffix in suffixes and not path.stem.endswith("_pb2"))


PAGES = files("docs", ".md")


def place_of(path: Path) -> str:
    """A module or a page: its path without the suffix."""
    return path.relative_to(ROOT).with_suffix("").as_posix()


@cache
def labels_by_place() -> dict[str, set[str]]:
    labels: dict[str, set[str]] = defaultdict(set)
    for path in SOURCES_AND_STUBS + PAGES:
        labels[place_of(path)] |= {found[1] or found[2] for found in DEFINITION.finditer(path.read_text())}
    return dict(labels)


def found_in(paths: list[Path], pattern: re.Pattern[str]) -> Iterator[tuple[Path, str, re.Match[str]]]:
    """Each match, with its file, and its file and line in words."""
    for path in paths:
        for number, line in enumerate(path.read_text().splitlines(), 1):
            for found in pattern.finditer(line):
                yield path, f"{path.relative_to(ROOT)}:{number}", found


def fault_of(name: str, label: str, labels: dict[str, set[str]]) -> str | None:
    """Why the label, cited behind this name, does not lead to exactly one definition."""
    places = [place for place in labels if f"/{place}".endswith(f"/{name}")]
    if not places:
        return "no module or page has this name"
    if len(places) > 1:
        return f"the name needs a folder: it fits {', '.join(places)}"
    if label not in labels[places[0]]:
        return f"{places[0]} does not define it"
    return "the rules of Raft and of the log are cited bare" if label[0] in PAGE_OF_LETTER else None


def test_the_letters_of_raft_and_of_the_log_are_theirs_alone() -> None:
    labels = labels_by_place()
    assert labels["docs/internals/raft"] >= {f"R{number}" for number in range(1, 17)}
    assert labels["docs/architecture"] >= {f"W{number}" for number in range(1, 9)}
    wrong = [f"{place} defines {label}" for place, own in labels.items() for label in sorted(own)
             if PAGE_OF_LETTER.get(label[0], place) != place]
    assert not wrong, "\n".join(wrong)


def test_a_bare_label_stands_in_the_module_that_defines_it() -> None:
    labels = labels_by_place()
    wrong = [f"{where}: {found[1]}" for path, where, found in found_in(SOURCES_AND_STUBS, BARE)
             if found[1] not in labels[PAGE_OF_LETTER.get(found[1][0], place_of(path))]]
    assert not wrong, "\n".join(wrong)


def test_a_label_with_a_module_leads_to_one_definition() -> None:
    wrong = [f"{where}: {found[0]}: {fault}" for _, where, found in found_in(SOURCES_AND_STUBS + PAGES, QUALIFIED)
             if (fault := fault_of(found[1], found[2], labels_by_place()))]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(("name", "label", "is_right"), [
    ("wal/core", "K3", True), ("core", "K3", False), ("al/core", "K3", False), ("raft/core", "K3", False),
    ("wal/core", "K4", False), ("raft", "K1", True), ("raft", "R1", False)])
def test_a_name_must_be_whole_and_unique_and_define_the_label(name: str, label: str, is_right: bool) -> None:
    labels = {"a/wal/core": {"K3"}, "b/raft/core": set(), "docs/raft": {"R1", "K1"}}
    assert (fault_of(name, label, labels) is None) == is_right


def bare_labels_of(source: str) -> list[str]:
    """The comments and docstrings that cite labels and say nothing else."""
    citation = rf"(?:[a-z_][\w/-]*\.)?{LABEL}\b"
    return [prose for found in COMMENT_OR_STRING.finditer(source) if (prose := found["prose"])
            and re.search(citation, prose)
            and set(re.findall(r"\w+", re.sub(citation, "", prose).lower())) <= {"and", "by", "for", "see", "to"}]


def test_no_comment_is_only_a_label() -> None:
    wrong = [f"{name_of(path)}: {prose}" for path in SOURCES_AND_STUBS for prose in bare_labels_of(path.read_text())]
    assert not wrong, "\n".join(wrong)


def test_a_label_without_a_reason_is_found() -> None:
    source = '''"""F1."""\na = "F2"  # See wal/core.K3 and F4\nb = 1  # The peer has disconnected (F5).\n# --\n'''
    assert bare_labels_of(source) == ['"""F1."""', "# See wal/core.K3 and F4"]
