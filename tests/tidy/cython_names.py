"""Finds the global names that a Cython file binds. The tests run without Cython, so this reads the text."""
import re
from collections.abc import Iterator

_STRING_OR_COMMENT = r'''(?s:""".*?""")|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|#.*'''
_PARENTHESES = "\0"


def bindings(text: str) -> Iterator[tuple[str, str | None]]:
    """Yield each global name with the dotted name of what it imports, or with None if the file defines it."""
    blocks: list[tuple[int, str]] = []      # the indentation and the kind of each enclosing statement
    for indent, line in re.findall(r"^( *)(\S.*?) *$", _outline(text), re.MULTILINE):
        while blocks and blocks[-1][0] >= len(indent):
            blocks.pop()
        within = blocks[-1][1] if blocks else "python"
        if within == "local":
            continue
        if found := re.match(r"(?:from (\S+) )?c?import (.*)", line):
            for words in filter(None, map(str.split, found[2].split(","))):
                yield words[-1], f"{found[1]}.{words[0]}" if found[1] else words[0]
        else:
            kind, names = _statement(line, within)
            blocks.append((len(indent), kind))
            yield from ((name, None) for name in names if name != "pass")


def _outline(text: str) -> str:
    """Return the code with one line for each statement, and without strings, comments or what stands in brackets."""
    code = re.sub(_STRING_OR_COMMENT, "", text).replace("\\\n", "")
    code = re.sub(r"(?<=import )\(([^)]*)\)", lambda found: " ".join(found[1].split()), code)
    code = re.sub(r"\(\*(\w+)\)(?=\()", r"\1", code)        # a pointer to a function
    for innermost, replacement in (r"\([^()]*\)", _PARENTHESES), (r"\[[^][]*\]|\{[^{}]*\}", "?"):
        count = 1
        while count:
            code, count = re.subn(innermost, replacement, code)
    return code


def _statement(line: str, within: str) -> tuple[str, list[str]]:
    """Return whether the statement's body is "local", or binds global names in "c" or "python"; and its own names."""
    if re.match(r"cdef extern|cdef:", line):
        return "c", []
    if found := re.match(r"(?:c\w*def )?enum\b *(\w*):(.*)", line):
        return "c", re.findall(r"(?:^|,) *(\w+)", f"{found[1]},{found[2]}")
    if found := re.match(r"(?:\w+ )*?(?:class|struct|union|fused|def) (\w+)", line):
        return "local", [found[1]]
    if within == "c" or re.match(r"c(p|type)?def ", line):
        declarators = re.sub(rf"^c\w*def (inline )?{_PARENTHESES}?", "", line).split(",")
        return "local", [found[1] for one in declarators
                         if (found := re.search(rf"(\w+)[? ]*({_PARENTHESES}|=|$)", one))]
    found = re.match(r"for (.*?) in |([\w, =]+)(?::.*)? =(?!=)", line)
    return "python", re.findall(r"\w+", found[1] or found[2]) if found else []
