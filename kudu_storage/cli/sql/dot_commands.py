"""The commands that are not SQL, with the names that DuckDB's shell and psql have for them. Pure."""
import re
from collections.abc import Sequence
from typing import Final

from kudu_storage.cli.sql.statements import is_command
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.sql_text import fold, tokens_of

MODES: Final = ("table", "vertical", "csv", "json", "jsonl")
# name -> its argument, psql's name for it, and its help
COMMANDS: Final = {
    ".tables": ("[PATTERN]", r"\dt", "List the tables. In a pattern, % or * stands for any text."),
    ".schema": ("[PATTERN]", "", "Show the CREATE TABLE statements of Kudu's tables."),
    ".describe": ("[TABLE]", r"\d", "Show the columns of a table. Without a name, list the tables."),
    ".mode": ("[FORMAT]", "", f"Show or set the format: {', '.join(MODES)}."),
    ".vertical": ("[on|off]", r"\x", "Switch between tables and one line for each column."),
    ".help": ("", r"\?", "Show this text."),
    ".exit": ("", r"\q", "End the session."),
}
_ALIASES: Final = {psql: name for name, (_, psql, _) in COMMANDS.items() if psql} | {".quit": ".exit"}
_COMMAND: Final = re.compile(r"""(\S+?)(?:\s+?(['"`].*['"`]|.*?))??[\s;]*(?:\s--.*)?""", re.DOTALL)
HELP: Final = "\n".join([
    "End a statement with a semicolon. Tab completes names, Ctrl-C cancels a statement, and Ctrl-D exits.", "",
    *(f"{f'{name} {argument}':21}{psql:5}{text}" for name, (argument, psql, text) in COMMANDS.items())])


def parse(line: str) -> tuple[str, str]:
    """Return the name of a command in COMMANDS, and its argument, which may be empty. Raises InvalidArgument."""
    parts = _COMMAND.fullmatch(line.strip())
    assert parts is not None
    written, argument = parts[1], (parts[2] or "").strip()
    name = _ALIASES.get(written.lower(), written.lower())
    if name not in COMMANDS:
        raise InvalidArgument(f"{written} is not a command", advice=", ".join(COMMANDS))
    if argument and not COMMANDS[name][0]:
        raise InvalidArgument(f"{written} takes no argument")
    return name, argument


def is_exit(text: str) -> bool:
    try:
        return is_command(text) and parse(text)[0] == ".exit"
    except InvalidArgument:
        return False


def matching(pattern: str, tables: Sequence[str]) -> list[str]:
    """Return the tables that a pattern or a name means. A name in double quotes or backticks has no wildcards."""
    is_name = pattern.startswith(('"', "`"))
    if len(tokens := tokens_of(pattern)) == 1 and tokens[0].is_quoted:
        pattern = tokens[0].text
    if pattern in tables:
        return [pattern]
    parts = [pattern] if is_name else re.split(r"[%*]+", pattern or "%")
    expression = re.compile(".*".join(re.escape(fold(part)) for part in parts), re.DOTALL)
    return [table for table in tables if expression.fullmatch(fold(table))]
