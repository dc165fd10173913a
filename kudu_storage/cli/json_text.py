"""Formats JSON, either indented as the real tool prints it, or compact for programs. Pure."""
import json
from typing import Any


def json_text(value: Any, *, pretty: bool) -> str:
    """Format a value as JSON, ending with a newline."""
    return (json.dumps(value, ensure_ascii=False, indent=4) if pretty
            else json.dumps(value, ensure_ascii=False, separators=(",", ":"))) + "\n"
