"""Messages, names and comments use the field's terms. Comments name what acts, and the files that they cite exist."""
import re
from collections.abc import Iterator
from pathlib import Path

from tidy.sources import GENERATED_STUB, PACKAGES, ROOT, SOURCES_AND_STUBS, name_of

PAGES = [ROOT / "README.md", *sorted(page for name in ("docs", "bench") for page in (ROOT / name).rglob("*.md"))]

# Python's tokenizer does not read all of Cython. Short strings are matched only so that a # in one begins no comment.
COMMENT_OR_STRING = re.compile(r'(?P<prose>#[^\n]*|"""(?:\\.|[^\\])*?""")'
                               r'|"(?:\\.|[^"\\\n])*"'
                               r"|'(?:\\.|[^'\\\n])*'", re.DOTALL)
UNNAMED_ACTOR = re.compile(r"\b(?:whoever|somebody|nobody|someone|anybody|everybody|he|his|him|himself|for\s+who)\b",
                           re.IGNORECASE)
# Words for which Kudu and the field have a term. Next to "=", "_", "-" or a brace, a word is part of a name,
# and so is Answer.
RETIRED_WORD = re.compile(r"(?<![\w{.`-])(?:folders?|(?-i:answer)(?:s|ed|ing)?|damaged?|mend(?:s|ed)?|under way"
                          r"|la(?:ys?|id) out|processors?|lanes?|seats?|errands?|heirs?|upkeep|keeper|believe[sd]?"
                          r"|vouch\w*)(?![\w=}`])", re.IGNORECASE)
PLACEHOLDER = re.compile(r"\{[^{}]*\}")
FILE_NAME = re.compile(r"(?<![\w./*-])(?:\.\./)*(\w[\w./-]*\.(?:py|pyx|pxd|pyi))\b")
# A sample that the reader is to save begins with its file's name: "# member.py: one member of the group".
SAMPLE_NAME = re.compile(r"^```python\n# (\w+\.py)\b", re.MULTILINE)


def prose_of(source: str) -> str:
    """The comments and docstrings of a source, each on the line where it stands."""
    pieces, end = [], 0
    for found in COMMENT_OR_STRING.finditer(source):
        if found["prose"]:
            pieces += ["\n" * source.count("\n", end, found.start()), " ", found["prose"]]
            end = found.end()
    return "".join(pieces)


def found_in(path: Path, pattern: re.Pattern[str]) -> Iterator[tuple[str, re.Match[str]]]:
    """Each match in a page or in a source's prose, behind its file and line."""
    text = path.read_text() if path.suffix == ".md" else prose_of(path.read_text())
    for found in pattern.finditer(text):
        line = text.count("\n", 0, found.start()) + 1
        yield f"{path.relative_to(ROOT)}:{line}", found


def test_comments_name_the_one_that_acts() -> None:
    vague = [f"{where}: {found[0]}" for path in SOURCES_AND_STUBS for where, found in found_in(path, UNNAMED_ACTOR)]
    assert not vague, "\n".join(vague)


def messages_of(source: str) -> Iterator[str]:
    """The string literals of a source that have several words, without f-strings' expressions and lists of fields."""
    for found in COMMENT_OR_STRING.finditer(re.sub(r"namedtuple\([^)]*\)", "", source)):
        if not found["prose"] and " " in (text := PLACEHOLDER.sub("{}", found[0])):
            yield text


def test_messages_use_no_retired_word() -> None:
    wrong = [f"{path.relative_to(ROOT)}: {text}" for path in SOURCES_AND_STUBS for text in messages_of(path.read_text())
             if RETIRED_WORD.search(text)]
    assert not wrong, "\n".join(wrong)


def test_messages_recommend_our_commands_and_not_kudus() -> None:
    """pip does not install Kudu's tool."""
    wrong = [f"{path.relative_to(ROOT)}: {text}" for path in SOURCES_AND_STUBS for text in messages_of(path.read_text())
             if re.search(r"\bkudu (cluster|fs|local_replica|master|pbc|remote_replica|tablet?|tserver|wal) ", text)]
    assert not wrong, "\n".join(wrong)


def test_a_retired_word_is_found_in_a_message_but_not_in_a_name() -> None:
    source = '''f("no such folder", "folder", f"in {self.folder} or {folder}", "pass folder=PATH")  # a folder'''
    assert [text for text in messages_of(source) if RETIRED_WORD.search(text)] == ['"no such folder"']


def summaries_of(source: str) -> Iterator[str]:
    """The first line of each docstring in a source."""
    for found in COMMENT_OR_STRING.finditer(source):
        if found[0].startswith('"""'):
            yield found[0].strip('"').partition("\n")[0]


def test_the_first_line_of_a_docstring_uses_no_retired_word() -> None:
    wrong = [f"{name_of(path)}: {line}" for path in SOURCES_AND_STUBS
             for line in summaries_of(path.read_text()) if RETIRED_WORD.search(line)]
    assert not wrong, "\n".join(wrong)


def test_a_summary_is_the_first_line_of_a_docstring() -> None:
    source = '"""One.\n\nTwo."""\ncdef int f():\n    """Three."""  # four\n    return g("five six")\n'
    assert list(summaries_of(source)) == ["One.", "Three."]


def test_cited_files_exist() -> None:
    """A citation is the end of a file's path, with as many directories as its writer likes."""
    files = [*ROOT.glob("*.py"), GENERATED_STUB,
             *(path for name in (*PACKAGES, "tests", "bench", "docs", "examples")
               for path in (ROOT / name).rglob("*.p*"))]
    names = {"/".join(parts[first:]) for path in files for parts in [path.relative_to(ROOT).parts]
             for first in range(len(parts))}
    missing = []
    for path in SOURCES_AND_STUBS + PAGES:
        samples = SAMPLE_NAME.findall(path.read_text())
        missing += [f"{where}: {found[1]}" for where, found in found_in(path, FILE_NAME)
                    if found[1] not in names and found[1] not in samples]
    assert not missing, "\n".join(missing)


def test_prose_is_comments_and_docstrings_on_their_lines() -> None:
    source = 'a = "# no" + \'"\'  # one\n\ncdef int f(char* b):\n    """two\n    # three"""\n    return c\n'
    assert [line.strip() for line in prose_of(source).split("\n")] == ["# one", "", "", '"""two', '# three"""']


# Retired words as parts of a name. "Told" is fine in a sentence, but names nothing.
RETIRED_IN_NAMES = re.compile(r"folders?|(un)?answer(s|ed|ing)?|(un)?damage[ds]?|(un)?told|mend(s|ed|ing)?|heirs?"
                              r"|births?|processors?|upkeep")
# These were released, so they stay.
RELEASED_NAMES = {"Answer", "FolderCopier", "columnar_answers", "rowwise_answers"}
RELEASED_IN_RPC = {"answer"}       # a method of `Request.connection`
DEFINITION = re.compile(r"^ *(?:(?:async )?def|(?:cdef )?class|cdef (?:struct|enum)|cp?def [^=(\n]*?(?=\w+\()) *(\w+)",
                        re.MULTILINE)


def retired_names(source: str) -> list[str]:
    """The functions and classes of a source whose names have a retired word."""
    return [name for name in DEFINITION.findall(COMMENT_OR_STRING.sub("", source)) if has_retired_word(name)]


def has_retired_word(name: str) -> bool:
    return any(RETIRED_IN_NAMES.fullmatch(word.lower()) for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", name))


def test_no_function_class_or_module_is_named_with_a_retired_word() -> None:
    others = [path for name in ("tests", "bench") for path in sorted((ROOT / name).rglob("*.py"))
              if not path.is_relative_to(ROOT / "tests/released")]
    wrong = []
    for path in SOURCES_AND_STUBS + others:
        allowed = RELEASED_NAMES | (RELEASED_IN_RPC if path.is_relative_to(ROOT / "kudu_storage/rpc") else set())
        wrong += [f"{name_of(path)}: {name}" for name in retired_names(path.read_text()) if name not in allowed]
        if has_retired_word(name_of(path)):
            wrong.append(name_of(path))
    assert not wrong, "\n".join(wrong)


def test_a_retired_word_is_found_in_a_definition_but_not_within_another_word() -> None:
    source = ("class LogFolder:\n    async def _told(self): ...\ncdef inline Row* find_heir(int a):\n"
              "def their_commands(folder): ...\n")
    assert retired_names(source) == ["LogFolder", "_told", "find_heir"]


def test_comments_use_no_retired_word() -> None:
    """A released argument may be described ("folder: ..."), and a command's help may name its FOLDER."""
    wrong = [f"{where}: {found[0]}" for path in SOURCES_AND_STUBS for where, found in found_in(path, RETIRED_WORD)
             if not found.string.startswith(("folder: ", "FOLDER"), found.start())]
    for path in sorted(path for path in (ROOT / ".ci").iterdir() if path.is_file()):
        comments = re.findall(r"(?:^|\s)# .*", path.read_text())
        wrong += [f"{name_of(path)}: {comment.strip()}" for comment in comments if RETIRED_WORD.search(comment)]
    assert not wrong, "\n".join(wrong)
