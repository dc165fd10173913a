"""Words the commands that messages print, so that a shell takes each path or name as one word. Pure."""
import os
import shlex

type Word = str | os.PathLike[str] | int


def shell_words(*words: Word) -> str:
    """Return a part of a command, such as an option with its value."""
    return shlex.join(map(str, words))


def shell_command(*words: Word) -> str:
    """Return a command in backticks."""
    return f"`{shell_words(*words)}`"


def command(*words: Word) -> str:
    """Return one of our commands in backticks."""
    return shell_command("kudu-storage", *words)
