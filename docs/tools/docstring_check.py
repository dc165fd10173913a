"""An MkDocs hook that warns about each name in the API reference that has no docstring."""
import logging
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import griffe

ROOT: Final = Path(__file__).resolve().parents[2]
_REFERENCE: Final = re.compile(r"^::: ([\w.]+)$", re.MULTILINE)
_log = logging.getLogger("mkdocs.hooks.docstring_check")


def on_post_build(**_: object) -> None:
    loader = griffe.GriffeLoader(search_paths=[ROOT], allow_inspection=False)
    for package in ("kudu_storage", "consensus", "kudu_servers"):
        loader.load(package)
    names = [name for page in ROOT.glob("docs/reference/*.md") for name in _REFERENCE.findall(page.read_text())]
    for path in sorted({path for name in names for path in _undocumented(loader.modules_collection[name])}):
        _log.warning("%s is in the API reference and has no docstring", path)


def _undocumented(found: griffe.Object | griffe.Alias) -> Iterator[str]:
    """Plain attributes are left out, because their class's docstring describes them."""
    if not found.docstring and (not found.is_attribute or "property" in found.labels):
        yield found.canonical_path
    for name, member in (found.all_members if found.is_class else found.members if found.is_module else {}).items():
        if not name.startswith("_") and not (found.is_module and member.is_alias):
            yield from _undocumented(member)
