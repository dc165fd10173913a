"""A rule has a label, such as R3, only if a test cites it, and a search for that label leads to one definition.

Labels are defined in the first column of a table in the docs. Every other rule is a sentence, and a comment that relies
on one gives the reason in words.
"""
import re
from collections import Counter
from pathlib import Path

from tidy.sources import ROOT, SOURCES_AND_STUBS, name_of
from tidy.test_words import COMMENT_OR_STRING, PAGES, prose_of

# S3 is the object store, and C23 the language.
LABEL = re.compile(r"(?<![\w\\%-])(?!S3\b|C23\b)[A-Z]\d{1,2}(?!\w)")
DEFINED = Counter(label for page in PAGES
                  for label in re.findall(r"^\| ([A-Z]\d{1,2}) \|", page.read_text(), re.MULTILINE))
TESTS = [path for path in sorted((ROOT / "tests").rglob("*.py")) if path != Path(__file__).resolve()]


def test_each_label_has_one_definition() -> None:
    assert {"R1", "W1"} <= DEFINED.keys()
    assert not [label for label, count in DEFINED.items() if count > 1]


def test_each_label_is_cited_by_a_test() -> None:
    assert not DEFINED.keys() - {label for path in TESTS for label in LABEL.findall(path.read_text())}


def test_each_cited_label_is_defined() -> None:
    """The messages of the source count too. Those of the tests do not, since their data may look like labels."""
    texts = {path: path.read_text() for path in SOURCES_AND_STUBS + PAGES}
    texts |= {path: prose_of(path.read_text()) for path in TESTS}
    wrong = [f"{name_of(path)}: {label}" for path, text in texts.items() for label in LABEL.findall(text)
             if label not in DEFINED]
    assert not wrong, "\n".join(wrong)


def test_a_label_is_found_alone_and_behind_a_module() -> None:
    assert LABEL.findall(r"K3  It is durable (wal/core.K10), in S3 and C23: -O2, \N1, UTF8") == ["K3", "K10"]


def bare_labels_of(source: str) -> list[str]:
    """The comments and docstrings that cite labels and say nothing else."""
    return [prose for found in COMMENT_OR_STRING.finditer(source) if (prose := found["prose"]) and LABEL.search(prose)
            and set(re.findall(r"\w+", LABEL.sub("", prose).lower())) <= {"and", "by", "for", "see", "to"}]


def test_no_comment_is_only_a_label() -> None:
    wrong = [f"{name_of(path)}: {prose}" for path in SOURCES_AND_STUBS for prose in bare_labels_of(path.read_text())]
    assert not wrong, "\n".join(wrong)


def test_a_label_without_a_reason_is_found() -> None:
    source = '''"""R1."""\na = "R2"  # See W3 and R4\nb = 1  # The vote is durable (R3).\n# --\n'''
    assert bare_labels_of(source) == ['"""R1."""', "# See W3 and R4"]
