"""Render the table of files as Markdown. `python docs/tools/file_table.py` writes the page, and a test compares it."""
from pathlib import Path
from typing import Final

from kudu_storage.fs.files.kinds import FORMAT_VERSION, KINDS, Carried, FileKind, Loss, Place

PAGE: Final = Path(__file__).parents[1] / "reference" / "files.md"
_INTRODUCTION: Final = f"""\
# Files

This page is generated from `kudu_storage/fs/files/kinds.py`. It lists each file that this package writes, and what
happens if it is missing or corrupt. `*` stands for any text. Always copy or move a whole directory, because a
shell's `*` leaves its hidden files behind.

Each log's directory records its format version, which is {FORMAT_VERSION}. A later one is refused with `NewerVersion`.
The encodings [slots](../formats/metadata.md#slots) and [record](../formats/metadata.md#records) have a checksum and a
version. The others are Kudu's, hold data, or stay as they are for processes of release 0.6.0.

"Copied by" names the copies that get the file: a *backup*, the output of `wal repair --out` (*repair*), and a restored
or rebuilt directory (*restore*).
"""
_PLACES: Final = {Place.LOG: "In the directory of a log", Place.ARCHIVE: "In an archive",
                  Place.ROOT: "In the root of tablets, of a server or of a Raft replica"}
_WAYS_OUT: Final = {Loss.NOTHING: "None is needed.", Loss.REOPENING: "Opening heals it.", Loss.OWNER: "",
                    Loss.REPAIR: "[Repair](../recovery.md#repair-a-log-or-a-tablet).",
                    Loss.DATA: "[Repair](../recovery.md#repair-a-log-or-a-tablet) or restore.",
                    Loss.RESTORE: "Restore."}


def files_page() -> str:
    parts = [_INTRODUCTION]
    for place in Place:
        rows = [("File", "Encoding", "Copied by", "If it is lost", "Way out"), ("---",) * 5,
                *(_row(kind, place) for kind in KINDS if place in kind.place)]
        parts += [f"## {_PLACES[place]}\n", "".join(f"| {' | '.join(row)} |\n" for row in rows)]
    return "\n".join(parts)


def _row(kind: FileKind, place: Place) -> tuple[str, ...]:
    copies = [one.name.lower() for one in Carried if one.name and one in kind.carried]
    return (f"`{kind.name}`", kind.encoding.value, ", ".join(copies), kind.meaning,
            "" if place is Place.ARCHIVE else _WAYS_OUT[kind.loss])


if __name__ == "__main__":
    PAGE.write_text(files_page())
