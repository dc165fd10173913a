"""Words the commands that messages print, so that a shell takes each path or name as one word. Pure."""
import os
import shlex

type Word = str | os.PathLike[str] | int


def shell_text(*words: Word) -> str:
    """Return the words as one line for a shell. A character that a terminal would act on is escaped."""
    return " ".join(map(_quoted, map(str, words)))


def shell_command(*words: Word) -> str:
    """Return a command in backticks."""
    return f"`{shell_text(*words)}`"


def command(*words: Word) -> str:
    """Return one of our commands in backticks."""
    return shell_command("kudu-storage", *words)


def _quoted(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(chr(byte) if chr(byte).isascii() and chr(byte).isalnum() else f"\\{byte:03o}"
                          for byte in word.encode("utf-8", "surrogateescape")) + "'"
