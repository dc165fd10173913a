"""The extension modules and the files that they include. As a script, it prints the names that stubtest checks."""
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PYX_FILES = sorted(path for package in ("kudu_storage", "consensus", "kudu_servers")
                   for path in (ROOT / package).rglob("*.pyx"))


def dotted_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts)


def included_by(source: Path) -> list[Path]:
    return [source.parent / name for name in re.findall(r'^include "(.+)"', source.read_text(), re.MULTILINE)]


def files_of(source: Path) -> list[Path]:
    """Return the files that share an extension module's namespace."""
    return [path for own in (source.with_suffix(".pxd"), source) if own.exists() for path in (own, *included_by(own))]


EXTENSIONS = {dotted_name(source): files_of(source)
              for source in sorted(set(PYX_FILES).difference(*map(included_by, PYX_FILES)))}

if __name__ == "__main__":
    print(*EXTENSIONS)
