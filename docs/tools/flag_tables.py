"""Render the flags of the tablet server and the master as Markdown, for the page reference/flags.md."""
import html
import re
from collections.abc import Iterable, Sequence

from kudu_servers.base.flags import Flag, text_of
from kudu_servers.master.rules.flags import FLAGS as MASTER_FLAGS
from kudu_servers.tserver.flags import FLAGS as TSERVER_FLAGS

INTRODUCTION = """\
# Server flags

These tables are generated from the flag definitions, as are `kudu-storage tserver run --help` and
`kudu-storage master run --help`. The column "Runtime" says whether `set_flag` changes the flag on a running server:
*yes*, only with *--force*, or *no*, in which case the server reads the flag only when it starts.
"""
UNSUPPORTED = "A server does not start if one of these flags has a value other than the accepted ones.\n"
_FLAG_NAME = re.compile(r"--\w+")


def flags_page() -> str:
    """Return the complete page. A flag that the two servers define differently is listed under each of them."""
    common = [flag for flag in TSERVER_FLAGS if flag in MASTER_FLAGS]
    groups = {"Both servers": common,
              "Tablet server": [flag for flag in TSERVER_FLAGS if flag not in common],
              "Master": [flag for flag in MASTER_FLAGS if flag not in common]}
    parts = [INTRODUCTION]
    for title, flags in groups.items():
        parts += [f"## {title}\n", _table(("Flag", "Default", "Runtime", "Description"), (
            (_code(f"--{flag.name}"), _code(flag.default), _runtime(flag), _prose(flag.help))
            for flag in flags if flag.help))]
    parts += ["## Unsupported features\n", UNSUPPORTED, _table(("Flag", "Server", "Accepted", "Other values need"), (
        (_code(f"--{flag.name}"), title.lower(), _accepted(flag), _prose(flag.lacking))
        for title, flags in groups.items() for flag in flags if flag.lacking))]
    return "\n".join(parts)


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in (headings, ["---"] * len(headings), *rows))


def _runtime(flag: Flag) -> str:
    return "yes" if flag.runtime else "`--force`" if flag.forceable else "no"


def _accepted(flag: Flag) -> str:
    return ", ".join(map(_code, dict.fromkeys((flag.default, *flag.choices))))


def _code(value: object) -> str:
    """A long list gets a space after each separator, so that it can wrap within its column."""
    text = text_of(value)
    parts = re.findall(r"[^:]+:?", text) if len(text) > 60 else [text]
    return " ".join(f"`{part}`" for part in parts) if text else "(empty)"


def _prose(text: str) -> str:
    escaped = re.sub(r"([*|\[\]])", r"\\\1", html.escape(text, quote=False))
    return _FLAG_NAME.sub(r"`\g<0>`", escaped)


if __name__ == "__main__":
    print(flags_page(), end="")
