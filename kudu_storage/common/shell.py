"""Words the commands that messages print, so that a shell takes each path or name as one word. Pure."""
import os
import shlex

type Word = str | os.PathLike[str] | int


def shell_command(*words: Word) -> str:
    """Return a command in backticks."""
    return f"`{shlex.join(map(str, words))}`"


def command(*words: Word) -> str:
    """Return one of our commands in backticks."""
    return shell_command("kudu-storage", *words)
