"""Formats JSON, and writes text to standard output as bytes, so that the locale has no effect."""
import json
import sys
from typing import Any, TextIO


class ByteExactOutput:
    """A text sink over a stream's binary side: UTF-8, with surrogate escapes turned back into their bytes."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream: Any = sys.stdout if stream is None else stream
        self._stream.flush()

    def write(self, text: str) -> int:
        self._stream.buffer.write(text.encode("utf-8", "surrogateescape"))
        return len(text)


def json_text(value: Any, *, pretty: bool) -> str:
    """Format a value as JSON, ending with a newline."""
    return (json.dumps(value, ensure_ascii=False, indent=4) if pretty
            else json.dumps(value, ensure_ascii=False, separators=(",", ":"))) + "\n"
