"""A page's values as HTML and as JSON.

A value's name determines its format: `_bytes` is a size, `_seconds` a duration, `_at` a time; `tablet_id`,
`table_id` and `url` are links. No value is ever treated as markup. Links are relative, so any prefix works.
"""
import json
import re
from collections.abc import Collection, Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import jinja2

from kudu_servers.base.flags import REDACTED
from kudu_servers.base.generic import printable
from kudu_servers.pages.site import Row, Sections, paced
from kudu_storage.common.sizes import size_text
from kudu_storage.common.times import duration_text

ROWS_MAX: Final = 2000      # of a section in HTML; a browser takes seconds for more
_UNIT: Final = re.compile(r"_(bytes|seconds|at)\Z")
_CODE: Final = ("_id", "tablet", "uuid", "leader", "peer", "voted_for", "address", "caller", "flag", "segment")
_HEADINGS: Final = {"lag_bytes": "Lag size", "lag_seconds": "Lag age", "error_at": "When", "url": "Pages",
                    "leader_url": "Leader's page", "p99_within_seconds": "99% within", "uuid": "UUID",
                    "rpc_addresses": "RPC addresses", "rows_written_per_second": "Rows written/s",
                    "rows_scanned_per_second": "Rows scanned/s", "log_folder": "WAL directory",
                    "data_folders": "Data directories", "cluster_id": "Cluster ID"}
_STATES: Final = frozenset({"state", "role", "health", "outcome"})
_TONES: Final = {**dict.fromkeys(("RUNNING", "LEADER", "HEALTHY", "LIVE", "COMPLETE", "done"), "good"),
                 **dict.fromkeys(("FAILED", "FAILED_UNRECOVERABLE", "DEAD", "UNAVAILABLE", "failed"), "bad"),
                 **dict.fromkeys(("CANDIDATE", "PRE_CANDIDATE", "UNDER_REPLICATED", "BOOTSTRAPPING", "RECOVERING",
                                  "DEGRADED", "WARNING", "EXPIRED"), "doubt")}
# The errors of a server that quote a row (_native/columns/merge.pyx). Peers pass them on as text.
_QUOTED_KEY: Final = re.compile(r"(the row with key |in key order at key ).*", re.DOTALL)
_ENVIRONMENT: Final = jinja2.Environment(
    loader=jinja2.PackageLoader("kudu_servers.pages", "assets"), autoescape=True, undefined=jinja2.StrictUndefined,
    auto_reload=False, trim_blocks=True, lstrip_blocks=True)


# -- values ------------------------------------------------------------------------------------------------------------
def prepared(sections: Sections, wanted: str, hides_rows: bool) -> Sections:
    """Return the sections with all text as valid Unicode, and with only the rows that mention `wanted`."""
    def plain(value: Any) -> Any:
        if isinstance(value, (str, bytes)):
            text = printable(value)
            return _QUOTED_KEY.sub(rf"\1{REDACTED}", text) if hides_rows and " key " in text else text
        if isinstance(value, dict):
            return {name: plain(inner) for name, inner in value.items()}
        return list(map(plain, value)) if isinstance(value, (list, tuple)) else value

    wanted = wanted.casefold()
    return {name: plain(section) if isinstance(section, dict)
            else [row for row in map(plain, paced(section)) if not wanted or _mentions(row, wanted)]
            for name, section in sections.items()}


def _mentions(value: Any, wanted: str) -> bool:
    if isinstance(value, (dict, list)):
        return any(_mentions(inner, wanted) for inner in (value.values() if isinstance(value, dict) else value))
    return value is not None and wanted in str(value).casefold()


# -- JSON --------------------------------------------------------------------------------------------------------------
def json_rows(rows: Iterable[Row]) -> str:
    """Encode row by row, because one call of the encoder holds the GIL until it ends."""
    return "[" + ",\n".join(map(json.dumps, paced(rows))) + "]"


def as_json(sections: Sections) -> str:
    return "{" + ",\n".join(f"{json.dumps(name)}: {json_rows(part) if isinstance(part, list) else json.dumps(part)}"
                            for name, part in sections.items()) + "}\n"


# -- HTML --------------------------------------------------------------------------------------------------------------
class Cell(NamedTuple):
    """A table cell. `style` has classes of pages.css."""

    text: str
    style: str = ""
    link: str = ""


def as_html(template: str, sections: Sections, paths: Collection[str], **frame: Any) -> str:
    """Render the sections as HTML. `paths` are the pages that can be linked, and `frame` the template's other
    variables."""
    def cells(row: Row) -> Iterator[Cell]:
        return (_cell(name, value, paths) for name, value in row.items())

    return "".join(paced(_ENVIRONMENT.get_template(template).generate(
        sections=sections, cells=cells, heading=_heading, text=_text, tones=_TONES, zip=zip, is_numeric=_is_numeric,
        rows_max=ROWS_MAX, **frame)))


def _heading(name: str) -> str:
    return _HEADINGS.get(name) or _UNIT.sub("", name).replace("_", " ").capitalize()


def _is_numeric(name: str, rows: list[Row]) -> bool:
    return not name.endswith("_at") and any(type(row[name]) in (int, float) for row in rows[:ROWS_MAX])


def _cell(name: str, value: Any, paths: Collection[str]) -> Cell:
    text = _text(name, value)
    if not text:
        return Cell("")
    if isinstance(value, (int, float)):
        return Cell(text, "word" if name.endswith("_at") or isinstance(value, bool) else "number")
    if name in _STATES:
        return Cell(text, f"word {_TONES.get(text, '')}")
    if name.endswith("_id") and (path := name.removesuffix("_id")) in paths:
        return Cell(text, "code", f"{path}?id={quote(value, safe='')}")
    if name.endswith("url") and text.startswith(("http://", "https://")):
        return Cell(text.split("/")[2], "code", value)
    if name.endswith("error"):
        return Cell(text, "bad")
    return Cell(text, "code" if isinstance(value, list) or name.endswith(_CODE) else "")


def _text(name: str, value: Any) -> str:
    if isinstance(value, str):      # a name must not hide characters, or turn the text beside it around
        return value if value.isprintable() else "".join(c if c.isprintable() else repr(c)[1:-1] for c in value)
    if value is None or isinstance(value, bool):
        return {None: "", True: "yes", False: "no"}[value]
    if isinstance(value, list):
        return "\n".join(_text(name, inner) for inner in value)
    if isinstance(value, dict):
        return "  ".join(filter(None, (_text(*pair) for pair in value.items())))
    if name.endswith("_bytes"):
        return size_text(value)
    if name.endswith("_seconds"):
        return _duration(value)
    if name.endswith("_at") and 0 <= value < 1 << 37:       # another server may tell any time
        return f"{datetime.fromtimestamp(value, UTC):%Y-%m-%d %H:%M:%S} UTC"
    return f"{value:,}" if isinstance(value, int) else f"{value:.3g}"


def _duration(seconds: float) -> str:
    if seconds >= 60:
        return duration_text(seconds)
    if seconds >= 1 or not seconds:
        return f"{seconds:.3g} s"
    return f"{seconds * 1e3:.1f} ms" if seconds >= 1e-3 else f"{seconds * 1e6:.0f} µs"
