"""Finds the line of a script that an error is about. Pure."""
import re
from typing import Final

from kudu_storage.cli.sql.script_text import lines_of
from kudu_storage.cli.sql.statements import Statement

_EXCERPT: Final = re.compile(r"^(?P<label>LINE (?P<number>\d+): )(?P<text>.*)\n(?P<marker> +\^+)$", re.MULTILINE)
_DDL_POSITION: Final = re.compile(r"\w+: syntax error at line (\d+), column \d+ of the statement")


def located(message: str, statement: Statement) -> tuple[int, str]:
    """Return the line that an error quotes, or else the statement's first, and the message with that line number.

    DuckDB counts the lines of the text that it ran, which may be a query around the statement, or a part of it.
    """
    if position := _DDL_POSITION.match(message):
        return statement.line + int(position[1]) - 1, message
    if (excerpt := _EXCERPT.search(message)) is None:
        return statement.line, message
    quoted = excerpt["text"].removeprefix("...").removesuffix("...").strip()
    offsets = [offset for offset, line in enumerate(lines_of(statement.text)) if quoted in line]
    if message.startswith("Parser Error") and (counted := int(excerpt["number"]) - 1) in offsets:
        offsets = [counted]
    line, label = statement.line, ""
    if len(offsets) == 1:
        line += offsets[0]
        label = f"LINE {line}: "
    marker = " " * len(label) + excerpt["marker"][len(excerpt["label"]):]
    return line, f"{message[:excerpt.start()]}{label}{excerpt['text']}\n{marker}{message[excerpt.end():]}"
