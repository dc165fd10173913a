"""Resolves cluster names as the real tool does: `@name` stands for the masters listed in `kudurc` in $KUDU_CONFIG.

    clusters_info:
      production:
        master_addresses: m1:7051,m2:7051,m3:7051

The file is YAML. Only maps of plain or quoted strings are supported, with one entry on each line.
"""
import os
from collections.abc import Mapping
from pathlib import Path

from kudu_storage.errors import InvalidArgument, NotFound
from kudu_storage.fs.files.presence import is_file

type Maps = dict[str, str | Maps]


def masters_of(given: str) -> str:
    """Return the master addresses, resolving a cluster name if one is given. Raises NotFound, InvalidArgument."""
    if not given.startswith("@"):
        return given
    directory = os.environ.get("KUDU_CONFIG")
    if not directory:
        raise NotFound(f"cluster {given}: ${{KUDU_CONFIG}} is missing",
                       advice="set KUDU_CONFIG to the directory that holds the file kudurc")
    path = Path(directory) / "kudurc"
    if not is_file(path):
        raise NotFound(f"configuration file {path} was not found")
    found: str | Mapping[str, str | Maps] = read_maps(path.read_text(encoding="utf-8"), str(path))
    for name in ("clusters_info", given[1:], "master_addresses"):
        inner = found.get(name) if isinstance(found, Mapping) else None
        if inner is None:
            raise NotFound(f"cluster {given}: {name} was not found in the configuration file", path=str(path))
        found = inner
    if not isinstance(found, str):
        raise InvalidArgument(f"cluster {given}: master_addresses must be a string", path=str(path))
    return found


def read_maps(text: str, place: str = "") -> Maps:
    """Parse nested maps. Raises InvalidArgument for any other YAML. Pure."""
    whole: Maps = {}
    levels: list[tuple[int, Maps]] = [(-1, whole)]
    for number, line in enumerate(text.splitlines(), 1):
        content = line.split(" #")[0].strip()
        if not content or content.startswith("#") or content == "---":
            continue
        name, colon, value = content.partition(":")
        if not colon or content.startswith(("-", "[", "{")) or line[:len(line) - len(line.lstrip())].strip(" "):
            raise InvalidArgument(f"line {number}: {content!r:.100} is not of the form `name: value`",
                                  path=place or None)
        indent = len(line) - len(line.lstrip())
        while indent <= levels[-1][0]:
            levels.pop()
        value = value.strip()
        if value:
            levels[-1][1][_plain(name)] = _plain(value)
        else:
            inner: Maps = {}
            levels[-1][1][_plain(name)] = inner
            levels.append((indent, inner))
    return whole


def _plain(text: str) -> str:
    text = text.strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text
