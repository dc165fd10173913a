"""The options for a command's output file and its format, which are validated before the work begins.

A file's extension determines its format; without one, the command's default applies. An extension of another kind of
file, or one that contradicts --format, is rejected. `-` is standard output.
"""
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import click

lazy from kudu_storage._native.rows import ColumnBlock
lazy from kudu_storage.cli.row_output import Format, require_format, write_rows
lazy from kudu_storage.errors import KuduStorageError
lazy from kudu_storage.fs.files.output_file import open_output, require_writable
lazy from kudu_storage.schema.schema import Schema

FORMATS: Final = ("jsonl", "csv", "arrow", "parquet")
_ENDINGS: Final = {".jsonl": "jsonl", ".ndjson": "jsonl", ".json": "jsonl", ".csv": "csv", ".arrow": "arrow",
                   ".feather": "arrow", ".parquet": "parquet"}
# Endings that promise something else whatever --format says. Others (rows.txt, tmp.Xa81Kd) promise nothing.
_OTHER_FILES: Final = frozenset({
    ".xlsx", ".xlsm", ".xlsb", ".xls", ".ods", ".numbers", ".tsv", ".tab", ".avro", ".orc", ".xml", ".html", ".yaml",
    ".sql", ".db", ".sqlite", ".sqlite3", ".duckdb", ".pdf", ".pickle", ".pkl", ".npy", ".npz", ".hdf5", ".h5",
    ".gz", ".tgz", ".zst", ".bz2", ".xz", ".lz4", ".zip", ".7z", ".tar"})
_STANDARD_OUTPUT: Final = frozenset({"-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"})


@dataclass(frozen=True, slots=True)
class RowFile:
    """A validated destination for rows. `path` is None for standard output."""

    path: Path | None
    format: "(Format)"
    raw_text: bool = False
    byte_order_mark: bool = False
    strings_as_binary: bool = False

    @contextmanager
    def opened(self) -> Iterator[BinaryIO]:
        """Yield the stream to write to. A file gets its name only when it is complete."""
        if self.path is None:
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
        else:
            with open_output(self.path) as stream:
                yield stream

    def write(self, blocks: Iterable[ColumnBlock], schema: Schema) -> None:
        """Write all rows."""
        with self.opened() as stream:
            write_rows(blocks, schema, self.format, stream, raw_text=self.raw_text,
                       byte_order_mark=self.byte_order_mark, strings_as_binary=self.strings_as_binary)


def with_csv_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Adds `csv_raw` and `csv_bom`."""
    raw = click.option("--csv-raw", "--csv_raw", is_flag=True,
                       help="Write CSV text unmodified, for programs. By default, text that begins with = + - @, a tab "
                            "or a carriage return is prefixed with an apostrophe, so that a spreadsheet does not "
                            "evaluate it as a formula. A signed number is not.")
    bom = click.option("--csv-bom", "--csv_bom", is_flag=True,
                       help="Start CSV output with a byte-order mark, so that spreadsheets recognize it as UTF-8.")
    return raw(bom(command))


with_strings_as_binary = click.option(
    "--strings-as-binary", "--strings_as_binary", is_flag=True,
    help="Write STRING and VARCHAR columns as binary, which is base64 in CSV and JSON, so that they need not be UTF-8.")


def row_file(out: Path | None, form: str | None, default: str, *, csv_raw: bool, csv_bom: bool,
             strings_as_binary: bool = False) -> RowFile:
    """Return the destination that the options describe. Raises BadParameter, UsageError or MissingExtra."""
    chosen = _format(out, form, default)
    if (csv_raw or csv_bom) and chosen != "csv":
        raise click.UsageError(f"--csv-raw and --csv-bom require --format csv, but the output format is {chosen}")
    path = None if out is None or str(out) in _STANDARD_OUTPUT else out
    rows = RowFile(path, cast("Format", chosen), csv_raw, csv_bom, strings_as_binary)
    if path is not None:
        _require_place(path)
    if chosen in ("arrow", "parquet"):      # a slow import, which text does without
        require_format(rows.format)
    return rows


def _format(out: Path | None, form: str | None, default: str) -> str:
    ending = "" if out is None else out.suffix.lower()
    said = _ENDINGS.get(ending)
    if said is None and ending in _OTHER_FILES:
        raise click.BadParameter(f"{out}: {ending} is not a supported format; the formats are: {_formats()}",
                                 param_hint="--out")
    if said is not None and form is not None and said != form:
        raise click.BadParameter(f"the name {out} implies {said}, but --format is {form}; the formats are: "
                                 f"{_formats()}",
                                 param_hint="--out")
    return form or said or default


def _formats() -> str:
    return ", ".join(f"{name} ({' '.join(e for e, of in _ENDINGS.items() if of == name)})" for name in FORMATS)


def _require_place(path: Path) -> None:
    try:
        require_writable(path)
    except KuduStorageError as error:
        raise click.BadParameter(str(error), param_hint="--out") from error
