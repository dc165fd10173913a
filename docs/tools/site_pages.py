"""MkDocs hooks. They add the pages that are generated or lie outside docs/, and adapt links to their place in the site.

Pages link to each other by their paths in the repository, so that they also work where the source is browsed.
"""
import posixpath
import re
import runpy
from pathlib import Path
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT: Final = Path(__file__).resolve().parents[2]
# The path in the site of each file outside docs/ that is a part of it.
IMPORTED: Final = {"README.md": "index.md", "CHANGELOG.md": "changelog.md", "bench/README.md": "benchmarks.md",
                   "bench/log/compare/README.md": "benchmarks_of_logs.md"}
_SOURCE_OF: Final = {site_path: path for path, site_path in IMPORTED.items()}
_LINK: Final = re.compile(r"\[([^\[\]]*)\]\((?!\w+:|#)([^)#\s]+)(#[^)\s]*)?\)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    for path, site_path in IMPORTED.items():
        files.append(File.generated(config, site_path, abs_src_path=str(ROOT / path)))
    files.append(File.generated(config, "decisions.md", content=_decisions_page()))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    site_path = page.file.src_uri
    if site_path == "reference/flags.md":
        markdown = runpy.run_path(str(Path(__file__).with_name("flag_tables.py")))["flags_page"]()
    directory = posixpath.dirname(_SOURCE_OF.get(site_path, f"docs/{site_path}"))

    def adapted(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(directory, link[2]))
        is_in_site = target in IMPORTED or (target.startswith("docs/") and not (ROOT / target).is_dir())
        if not is_in_site and (ROOT / target).exists():
            return f"`{target}`"        # The site names a source file and does not link to it.
        relative = posixpath.relpath(IMPORTED.get(target, target.removeprefix("docs/")),
                                     posixpath.dirname(site_path) or ".")
        return f"[{link[1]}]({relative}{link[3] or ''})"

    return _LINK.sub(adapted, markdown)


def _decisions_page() -> str:
    titles = {path.name: path.read_text().partition("\n")[0].lstrip("# ")
              for path in sorted(ROOT.glob("docs/decisions/*.md"))}
    return "# Design decisions\n\n" + "".join(f"- [{title}](decisions/{name})\n" for name, title in titles.items())
