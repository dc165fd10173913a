"""Files of rows as people really have them: the same rows as the clean file, or an error that names the cause."""
import datetime
import gzip
import json
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.time_zones import local_zone

import kudu_storage.client as kudu
from kudu_storage._native.rows import ColumnBlock
from kudu_storage.errors import InvalidArgument, MissingExtra, NotFound, RowFileError, WrongType
from kudu_storage.row_files import ReadOptions, RowsFromFile, open_rows
from kudu_storage.schema.schema import Schema

CLEAN = """id,name,born,joined,amount,active,weight,seen
1,Ada,1815,2026-01-25,1234.50,true,12.5,2026-01-25T10:30:00Z
2,"Müller, Bo",1990,2026-02-03,2500000.75,false,-7.25,2026-02-03T11:00:00.5Z
3,Di,,2026-03-31,17.00,true,0.125,2026-03-31T23:59:59Z
4,Eva,1977,2025-12-12,1000.10,false,80.0,2025-12-12T00:00:00Z
"""


def table() -> Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64).nullable(False).primary_key()
    for name, kind in (("name", kudu.string), ("born", kudu.int32), ("joined", kudu.date)):
        builder.add_column(name, kind)
    builder.add_column("amount", kudu.decimal, precision=12, scale=2)
    for name, kind in (("active", kudu.bool_), ("weight", kudu.double), ("seen", kudu.unixtime_micros)):
        builder.add_column(name, kind)
    return builder.build()


TABLE = table()


def rows_of(opened: RowsFromFile) -> list[dict[str, Any]]:
    return [dict(zip(opened.schema.names, row, strict=True)) for block in opened.blocks() for row in block.to_tuples()]


@pytest.fixture
def saved(tmp_path: Path) -> Callable[..., Path]:
    def save(content: str | bytes, name: str = "rows.csv") -> Path:
        (tmp_path / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        return tmp_path / name
    return save


def read(path: Path, schema: Schema = TABLE, **options: Any) -> list[dict[str, Any]]:
    with open_rows(path, schema, options=ReadOptions(**options)) as opened:
        return rows_of(opened)


def refusal(path: Path, schema: Schema = TABLE, **options: Any) -> str:
    """Without the directory."""
    with pytest.raises(RowFileError) as raised:
        read(path, schema, **options)
    return str(raised.value).replace(f"{path.parent}/", "")


def expected() -> list[dict[str, Any]]:
    utc = datetime.UTC
    table = [
        (1, "Ada", 1815, datetime.date(2026, 1, 25), Decimal("1234.50"), True, 12.5,
         datetime.datetime(2026, 1, 25, 10, 30, tzinfo=utc)),
        (2, "Müller, Bo", 1990, datetime.date(2026, 2, 3), Decimal("2500000.75"), False, -7.25,
         datetime.datetime(2026, 2, 3, 11, 0, 0, 500_000, tzinfo=utc)),
        (3, "Di", None, datetime.date(2026, 3, 31), Decimal("17.00"), True, 0.125,
         datetime.datetime(2026, 3, 31, 23, 59, 59, tzinfo=utc)),
        (4, "Eva", 1977, datetime.date(2025, 12, 12), Decimal("1000.10"), False, 80.0,
         datetime.datetime(2025, 12, 12, tzinfo=utc))]
    return [dict(zip(TABLE.names, row, strict=True)) for row in table]


def with_separator(separator: str) -> str:
    return CLEAN.replace(",", separator).replace(f'"Müller{separator} Bo"', '"Müller, Bo"')


def german() -> str:
    text = with_separator(";")
    for number in ("1234.50", "2500000.75", "17.00", "1000.10", "12.5", "-7.25", "0.125", "80.0"):
        text = text.replace(f";{number};", f";{number.replace('.', ',')};")
    return text.replace(";1234,50;", ";1.234,50;").replace(";2500000,75;", ";2.500.000,75;")


def with_dates(form: str) -> str:
    text = CLEAN
    for day in ("2026-01-25", "2026-02-03", "2026-03-31", "2025-12-12"):
        text = text.replace(f",{day},", f",{datetime.date.fromisoformat(day).strftime(form)},")
    return text


def as_json() -> str:
    """Lines, in which decimals are text and others as JSON has them."""
    return "".join(json.dumps({**row, "joined": str(row["joined"]), "amount": str(row["amount"]),
                               "seen": row["seen"].isoformat()}) + "\n"
                   for row in expected())


SAME: dict[str, tuple[str | bytes, str]] = {
    "as it is": (CLEAN, "rows.csv"),
    "a byte-order mark": (CLEAN.encode("utf-8-sig"), "rows.csv"),
    "Excel's Unicode text": (with_separator("\t").replace("\n", "\r\n").encode("utf-16"), "rows.txt"),
    "semicolons, decimal commas, points between thousands": (german(), "rows.csv"),
    "tabs": (with_separator("\t"), "rows.tsv"),
    "bars": (with_separator("|"), "rows.txt"),
    "CRLF": (CLEAN.replace("\n", "\r\n"), "rows.csv"),
    "CR": (CLEAN.replace("\n", "\r"), "rows.csv"),
    "two kinds of line end": (CLEAN.replace("\n", "\r\n", 2), "rows.csv"),
    "no last line end": (CLEAN.rstrip("\n"), "rows.csv"),
    "dates with points": (with_dates("%d.%m.%Y"), "rows.csv"),
    "dates with the month first": (with_dates("%m/%d/%Y"), "rows.csv"),
    "dates without separators": (with_dates("%Y%m%d"), "rows.csv"),
    "months by name": (with_dates("%d %b %Y"), "rows.csv"),
    "times without a zone": (CLEAN.replace("Z\n", "\n").replace("T", " "), "rows.csv"),
    "times of another zone": (CLEAN.replace("10:30:00Z", "16:00:00+05:30"), "rows.csv"),
    "other letter case and blanks in names": (CLEAN.replace("id,name,born", " ID ,Name\u00a0,BORN"), "rows.csv"),
    "a title and an empty line above": ("People of 2026\n\n" + CLEAN, "rows.csv"),
    "details above": ("Exported,2026-12-01\nBy,me\n" + CLEAN, "rows.csv"),
    "a line sep=": ("sep=;\r\n" + with_separator(";"), "rows.csv"),
    "empty rows and rows of separators": (CLEAN.replace("\n3,", "\n\n  \n3,") + ",,,,,,,\n,,,,,,,\n", "rows.csv"),
    "separators at the end of lines": (CLEAN.replace("\n", ",\n"), "rows.csv"),
    "blanks behind separators": (CLEAN.replace(",", ", ").replace(",  ", ", ").replace('"Müller, Bo"', '"Müller, Bo"'),
                                 "rows.csv"),
    "truths by other words": (CLEAN.replace("true", "Yes").replace("false", "0"), "rows.csv"),
    "truths of a German spreadsheet": (CLEAN.replace("true", "WAHR").replace("false", "FALSCH"), "rows.csv"),
    "exponents": (CLEAN.replace("1234.50", "1.2345E+03").replace("12.5", "1.25e1"), "rows.csv"),
    "whole numbers with a point": (CLEAN.replace("1815", "1815.0").replace("1990", "1990.0").replace("1977", "1977.0"),
                                   "rows.csv"),
    "a word for NULL": (CLEAN.replace(",Di,,", ",Di,NULL,"), "rows.csv"),
    "other columns first": ("\n".join(",".join(reversed(line.split(",")))
                                      for line in CLEAN.replace('"Müller, Bo"', "Müller; Bo").splitlines()),
                            "rows.csv"),
    "gzip": (gzip.compress(CLEAN.encode()), "rows.csv.gz"),
    "JSON lines": (as_json(), "rows.jsonl"),
    "JSON with trailing commas": ("[" + as_json().replace("}", ",},") + "]", "rows.json"),
    "a JSON array over several lines": (json.dumps([json.loads(line) for line in as_json().splitlines()], indent=2),
                                        "rows.json"),
}


@pytest.mark.parametrize("what", SAME)
def test_other_forms_of_the_same_file_give_the_same_rows(what: str, saved: Callable[..., Path]) -> None:
    content, name = SAME[what]
    with local_zone("UTC"):
        rows = read(saved(content, name))
    if what == "other columns first":
        rows[1]["name"] = rows[1]["name"].replace(";", ",")
    assert rows == expected()


REFUSED: dict[str, tuple[str | bytes, str, str]] = {
    "order of days": ("id,joined\n1,01/02/2026\n2,03/04/2026\n", "rows.csv",
                      "rows.csv line 2: column 'joined' (DATE): '01/02/2026' can be read in several ways, and no row "
                      "of the column shows which is right; try: dates='dmy' if that is 2026-02-01, or dates='mdy' if "
                      "that is 2026-01-02"),
    "both orders": ("id,joined\n1,13/02/2026\n2,02/13/2026\n", "rows.csv",
                    "'13/02/2026' in line 2 and '02/13/2026' in line 3 are in different"),
    "thousands or decimals": ("id;weight\n1;1,234\n2;7\n", "rows.csv",
                              "decimal='.' if that is 1234, or decimal=',' if that is 1.234"),
    "a point beside decimal commas": ("id;weight;amount\n1;1.234;5,6\n", "rows.csv",
                                      "decimal='.' if that is 1.234, or decimal=',' if that is 1234"),
    "both decimal marks": ("id;weight\n1;1,5\n2;1.5\n", "rows.csv",
                           "'1.5' in line 3 and '1,5' in line 2 are in different formats"),
    "a header's encoding": ("id,größe\n1,2\n".encode("cp1252"), "rows.csv", "line 1: the text is not UTF-8"),
    "a damaged character": ("id,name\n1,Müller\n".encode() + b"2,M\xfcller\n", "rows.csv",
                            "line 3: the text is not UTF-8: it has b'\\xfc'"),
    "short years": ("id,joined\n1,31/12/26\n", "rows.csv", "century=1950 if years are from 1950 to 2049"),
    "a number that was cut off": ("id,weight\n1.23E+15,1\n", "rows.csv",
                                  "line 2: column 'id' (INT64): '1.23E+15' was cut off by a spreadsheet: "
                                  "its last 13 digits are not in the file"),
    "a spreadsheet's day": ("id,joined\n1,46047\n", "rows.csv",
                            "'46047' is a number, by which spreadsheets mean 2026-01-25"),
    "a spreadsheet's time": ("id;seen\n1;46047,4375\n", "rows.csv",
                             "'46047,4375' is a number, by which spreadsheets mean 2026-01-25"),
    "digits of another width": ("id,born\n1,１８１５\n", "rows.csv", "'１８１５' is not a number"),
    "a spreadsheet's error": ("id,born\n1,#REF!\n", "rows.csv", "'#REF!' is a spreadsheet's error"),
    "a unit": ("id,weight\n1,12 kg\n", "rows.csv", "has a unit or sign beside its number"),
    "a fraction": ("id,born\n1,12.5\n", "rows.csv", "column 'born' (INT32): '12.5' is not an integer"),
    "range": ("id,born\n1,3000000000\n", "rows.csv", "'3000000000' is out of range"),
    "digits": ("id,amount\n1,0.125\n", "rows.csv",
               "'0.125' has more digits than the column can store (precision 12, scale 2)"),
    "no such day": ("id,joined\n1,2026-02-30\n", "rows.csv", "'2026-02-30' is not a valid date or time"),
    "no such year": ("id,seen\n1,0000-12-31 23:00-05\n", "rows.csv", "is not a valid date or time"),
    "a time of day": ("id,joined\n1,2026-02-03 10:00\n", "rows.csv", "has a time of day, and the column has dates"),
    "seconds since 1970": ("id,seen\n1,1767225600\n", "rows.csv", "epoch='s' if that is 2026-01-01T00:00:00"),
    "milliseconds since 1970": ('{"id":1,"seen":1767225600000}\n', "rows.jsonl",
                                "epoch='ms' if that is 2026-01-01T00:00:00"),
    "a word for NULL in text": ("id,name,born\n1,NULL,NULL\n", "rows.csv",
                                "null=('NULL',) if it is NULL here too, or null=() if it is text"),
    "quotes around everything": ('"id","name","born"\n"1","",""\n', "rows.csv",
                                 "empty='null' if it is NULL here too, or empty='text'"),
    "no key": ("id,name\n1,a\n,b\n", "rows.csv",
               "line 3: column 'id' (INT64): there is no value, and each row needs its key"),
    "no column of the key": ("name,born\na,2\n", "rows.csv",
                             "line 1: the header has no column 'id', and each row needs its key"),
    "the same name twice": ("id,name,name\n1,a,b\n", "rows.csv",
                            "line 1: column 'name' appears twice, as 'name' and as 'name'"),
    "names that are the same": ("id,name,NAME\n1,a,b\n", "rows.csv",
                                "columns={'NAME': None} if 'NAME' is to be left out"),
    "a name that is almost one": ("id,nmae\n1,a\n", "rows.csv",
                                  "the table has no column 'nmae', but 'name'; try: columns={'nmae': 'name'}"),
    "a column without a name": (",id\n0,1\n", "rows.csv",
                                "field 1 of the header has no name, as pandas writes its index; try: columns={'': "),
    "other names": ("ident,naam\na,b\n", "rows.csv", "none of these names is a column of the table"),
    "no names": ("1,Ada\n2,Bo\n", "rows.csv", "line 1: no line has the names of the table's columns"),
    "another separator": ("id:name\n1:Ada\n", "rows.csv", "separator=':'"),
    "a row above the header": ("7,Flo\nid,name\n1,Ada\n", "rows.csv",
                               "line 2: this line is the header, but line 1 above it has at least as many"),
    "more fields than names": ("id,name\n1,a,b\n", "rows.csv",
                               "line 2: field 3 is 'b', but only 2 fields are expected"),
    "fewer fields than names": ("id,name,born\n1,a\n2,b,3\n", "rows.csv",
                                "line 2: the row has 2 fields, but 3 are expected; try: short_rows=True"),
    "a file that was cut": ("id,name,born\n1,a,2\n2,b", "rows.csv", "line 3: the file ends in the middle of this row"),
    "an open quote": ('id,name\n1,"a\n2,b\n', "rows.csv", "line 2: a quote opens in field 2, and none closes it"),
    "quotes in quotes": ('id,name\n1,"a "b" c"\n', "rows.csv", "field 2 continues after its closing quote"),
    "the header again": ("id,name\n1,a\nid,name\n", "rows.csv",
                         "line 3: column 'id' (INT64): 'id' is the column's name: the header is repeated here"),
    "JSON that is none": ('{"id":1}\n{"id":2,"name"}\n', "rows.jsonl", "line 2: invalid JSON: '}"),
    "JSON that was cut": ('{"id":1}\n{"id":2,"na', "rows.jsonl", "line 2: the file ends in the middle of this row"),
    "an array that was cut": ('[\n{"id":1},\n{"id":2},', "rows.json",
                              "line 3: the file ends before the ] that closes its array: it is truncated"),
    "a gzip file without bytes": ("", "rows.jsonl.gz", "the compressed file has no bytes: it is truncated"),
    "an object in a column of text": ('{"id":1,"name":{"a":1}}\n', "rows.jsonl",
                                      "is an object or list in JSON, but the column holds strings"),
    "a truth in a column of text": ('{"id":1,"name":true}\n', "rows.jsonl", "'true' is not a string in JSON"),
    "NaN in a column of text": ('{"id":1,"name":NaN}\n', "rows.jsonl", "'NaN' is not a string in JSON"),
    "the same key twice": ('{"id":1,"id":2}\n', "rows.jsonl", "a second value for the same column: 'id'"),
    "a hexadecimal number": ("id\n0x10\n", "rows.csv", "line 2: column 'id' (INT64): '0x10'"),
    "half of a UTF-16 character": ("id\n1\n2\n".encode("utf-16")[:-1], "rows.csv", "line 3: the text is not UTF-16-LE"),
    "two values of one column": ('{"id":1,"ID":2}\n', "rows.jsonl", "a second value for the same column: 'ID'"),
    "no key in JSON": ('{"name":"a"}\n', "rows.jsonl", "no object has no column 'id'"),
    "an unknown name in JSON": ('{"id":1,"extra":2}\n', "rows.jsonl",
                                "the table has no column 'extra'; try: columns={'extra': None}"),
    "no rows": ("", "rows.csv", "rows.csv: the file is empty"),
    "a web page": ("<!DOCTYPE html><html>", "rows.csv",
                   "rows.csv: it is a web page (HTML); try: open it in a browser"),
    "a Parquet file by another name": (b"PAR1" + bytes(99), "rows.csv",
                                       "it is a Parquet file, although its name says csv; try: format='parquet'"),
    "JSON by another name": ('{"id":1}\n', "rows.csv", "it is JSON, although its name says csv; try: format='jsonl'"),
    "CSV by another name": ("id\n1\n", "rows.parquet", "it is text, although its name says parquet; try: format='csv'"),
    "a workbook": (b"PK\x03\x04" + bytes(26) + b"[Content_Types].xml" + bytes(99), "rows.xlsx",
                   "it is an Excel workbook (.xlsx); try: open it in"),
    "an old workbook": (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1" + bytes(99), "rows.csv", "it is an old Excel workbook"),
    "bytes": (bytes(range(1, 32)) * 9, "rows.csv", "it is neither text nor in any other known format"),
    "half of a gzip file": (gzip.compress(CLEAN.encode())[:-9], "rows.csv.gz", "the gzip file ends too early"),
}


@pytest.mark.parametrize("what", REFUSED)
def test_wrong_or_ambiguous_input_is_reported(what: str, saved: Callable[..., Path]) -> None:
    content, name, words = REFUSED[what]
    assert words in refusal(saved(content, name))


@pytest.mark.parametrize(("encoding", "line", "shown"), [
    ("cp1252", 2, b"\xfc"), ("utf-16-le", 1, b"\0"), ("utf-16-be", 1, b"\0"), ("utf-32", 1, b"\xff\xfe"),
    ("utf-32-le", 1, b"\0"), ("utf-32-be", 1, b"\0")])
def test_another_encoding_is_refused_without_a_guess(encoding: str, line: int, shown: bytes,
                                                     saved: Callable[..., Path]) -> None:
    path = saved("id,name\n1,Müller\n".encode(encoding))
    assert refusal(path) == (f"rows.csv line {line}: the text is not UTF-8: it has {shown!r}; try: save the file as "
                             "UTF-8, or set the option encoding if the entire file has another encoding")
    assert read(path, encoding=encoding) == [{"id": 1, "name": "Müller"}]


@pytest.mark.parametrize("indent", [None, 1])
def test_a_json_array_that_is_cut_anywhere_is_refused(indent: int | None, saved: Callable[..., Path]) -> None:
    text = json.dumps([{"id": number, "name": "]"} for number in range(3)], indent=indent)
    for size in range(1, len(text)):
        assert "it is truncated" in refusal(saved(text[:size], "rows.json")), text[:size]


@pytest.mark.parametrize(("text", "errors"), [
    ('[{"id":1},{"id":', ["middle of this row"]), ('[{"id":1},{id:2}]', ["invalid JSON"]),
    ('[{id:2},\n{"id":1},', ["invalid JSON", "closes its array"])])
def test_an_array_is_called_truncated_once_and_only_if_it_is(text: str, errors: list[str],
                                                             saved: Callable[..., Path]) -> None:
    with open_rows(saved(text, "rows.json"), TABLE, options=ReadOptions(errors_max=5)) as rows:
        assert rows_of(rows) == [{"id": 1}]
        assert all(words in str(error) for words, error in zip(errors, rows.errors, strict=True))


def test_the_option_that_an_error_suggests_resolves_it(saved: Callable[..., Path]) -> None:
    path = saved("id;joined;weight\n1;01/02/2026;1,234\n")
    with pytest.raises(RowFileError) as raised:
        read(path)
    options: dict[str, Any] = {}
    while True:
        try:
            rows = read(path, **options)
            break
        except RowFileError as error:
            assert error.line == 2 and error.column in ("joined", "weight") and len(error.choices) == 2
            options[error.option] = error.choices[0].value
    assert options == {"decimal": ".", "dates": "dmy"} and raised.value.option in options
    assert rows == [{"id": 1, "joined": datetime.date(2026, 2, 1), "weight": 1234.0}]


@pytest.mark.parametrize(("content", "options", "row"), [
    ("1;Ada\n", {"header": False, "columns": ["id", "name"]}, {"id": 1, "name": "Ada"}),
    ("Nr,Wer,x\n1,Ada,y\n", {"columns": {"Nr": "id", "wer": "name", "x": None}}, {"id": 1, "name": "Ada"}),
    ("id,x,y\n1,2,3\n", {"skip_unknown": True}, {"id": 1}),
    ("7,Flo\nid,name\n1,Ada\n", {"header": 2}, {"id": 1, "name": "Ada"}),
    ("id:name\n1:Ada\n", {"separator": ":"}, {"id": 1, "name": "Ada"}),
    ("id,name\n1,Muñoz\n".encode("latin-1"), {"encoding": "latin-1"}, {"id": 1, "name": "Muñoz"}),
    ("id,joined\n1,31/12/26\n", {"century": 1950, "dates": "dmy"}, {"id": 1, "joined": datetime.date(2026, 12, 31)}),
    ("id,joined\n1,26-12-31\n", {"century": 1950, "dates": "ymd"}, {"id": 1, "joined": datetime.date(2026, 12, 31)}),
    ("id,seen\n1,1767225600.5\n", {"epoch": "s"},
     {"id": 1, "seen": datetime.datetime(2026, 1, 1, 0, 0, 0, 500_000, tzinfo=datetime.UTC)}),
    ("id,seen\n1,2026-07-01 12:00\n", {"zone": "Europe/Berlin"},
     {"id": 1, "seen": datetime.datetime(2026, 7, 1, 10, tzinfo=datetime.UTC)}),
    ("id,seen\n1,2026-07-01 12:00\n", {"zone": "-03:30"},
     {"id": 1, "seen": datetime.datetime(2026, 7, 1, 15, 30, tzinfo=datetime.UTC)}),
    ("id,name,born\n1,NULL,NULL\n", {"null": ["NULL"]}, {"id": 1, "name": None, "born": None}),
    ("id,name,born\n1,NULL,NULL\n", {"null": []}, {"id": 1, "name": "NULL", "born": None}),
    ('id,name\n1,"NULL"\n', {"null": ["NULL"]}, {"id": 1, "name": "NULL"}),
    ("id,born\n1,-999\n", {"null": ["-999"]}, {"id": 1, "born": None}),
    ("id\n1\n".encode("utf-32"), {"encoding": "utf-32"}, {"id": 1}),
    ('id,name\n1,""\n', {"empty": "null"}, {"id": 1, "name": None}),
    ("id,name\n1,\n", {"empty": "text"}, {"id": 1, "name": ""}),
    ('id,name\n1,"a \\"b\\" \\\\"\n', {"escape": "\\"}, {"id": 1, "name": 'a "b" \\'}),
    ("id,name,born\n1,a\n", {"short_rows": True}, {"id": 1, "name": "a", "born": None}),
    ("id,name\n1,'=1+1\n", {"raw_text": True}, {"id": 1, "name": "'=1+1"})])
def test_options_say_what_the_file_does_not(content: str | bytes, options: dict[str, Any], row: dict[str, Any],
                                            saved: Callable[..., Path]) -> None:
    assert read(saved(content), **options) == [row]


@pytest.mark.parametrize("options", [
    {"decimal": ";"}, {"dates": "ydm"}, {"separator": ",,"}, {"separator": '"'}, {"header": 0}, {"header": "yes"},
    {"encoding": "utf-99"},
    {"encoding": "base64"}, {"zone": "Mars/Olympus"}, {"zone": "+1"}, {"century": 0}, {"null": "NULL"}, {"null": [""]},
    {"columns": "id"},
    {"errors_max": -1}, {"escape": "/"}])
def test_invalid_options_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        ReadOptions(**options)


def test_clocks_that_were_changed_skip_times_and_show_some_twice(saved: Callable[..., Path]) -> None:
    berlin = {"zone": "Europe/Berlin"}
    for text, words in (("2026-03-29 02:30", "does not exist in that time zone: the clocks were set forward"),
                        ("2026-10-25 02:30", "occurs twice")):
        assert words in refusal(saved(f"id,seen\n1,{text}\n"), **berlin)
    rows = read(saved("id,seen\n1,2026-03-29 01:59\n2,2026-03-29 03:00\n3,2026-10-25 03:00\n"), **berlin)
    assert [row["seen"].hour for row in rows] == [0, 1, 2]


def test_empty_text_and_null_are_kept_apart(saved: Callable[..., Path]) -> None:
    assert [row["name"] for row in read(saved('id,name\n1,""\n2,\n3, \n'))] == ["", None, " "]
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.string).nullable(False).primary_key()
    builder.add_column("name", kudu.string, nullable=False)
    assert read(saved('id,name\n"",\n'), builder.build()) == [{"id": "", "name": ""}]
    assert "empty='text' if it is an empty string" in refusal(saved("id,name\n,a\n"), builder.build())


def test_blanks_are_a_key_where_keys_are_text(saved: Callable[..., Path]) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.string).nullable(False).primary_key()
    builder.add_column("name", kudu.string)
    path = saved("id,name\n ,\n,\n  \na,b\n")
    assert read(path, builder.build()) == [{"id": " ", "name": None}, {"id": "a", "name": "b"}]


def test_text_keeps_its_line_ends_blanks_and_quotes(saved: Callable[..., Path]) -> None:
    rows = read(saved('id,name\n1,"a\r\nb"\n2, c \n3,5" pipe\n4,"say ""hi"""\n5,it\'s\n'))
    assert [row["name"] for row in rows] == ["a\r\nb", " c ", '5" pipe', 'say "hi"', "it's"]
    assert refusal(saved('id,name\n1,"a\r\nb"\nx,c\n')).startswith("rows.csv line 4: column 'id'")


def test_a_json_number_in_a_text_column_is_stored_as_it_is_written(saved: Callable[..., Path]) -> None:
    numbers = ["1776", "1.10", "1e3", "-0", "1E+03", "9" * 5000]
    text = "".join(f'{{"id": 1, "name": {name}}}\n' for name in (*numbers, '"Alien"', "null"))
    assert [row["name"] for row in read(saved(text, "rows.jsonl"))] == [*numbers, "Alien", None]


def test_a_json_row_without_its_end_does_not_take_the_next_with_it(saved: Callable[..., Path]) -> None:
    path = saved('{"id":1\n{"id":2}\n{"id":3,"name":"a\n{"id":4}\nnone\n{"id":5}\n', "rows.jsonl")
    with open_rows(path, TABLE, options=ReadOptions(errors_max=3)) as rows:
        assert [row["id"] for row in rows_of(rows)] == [2, 4, 5]
        assert [error.line for error in rows.errors] == [1, 3, 5]


def test_the_detected_file_format_is_described(saved: Callable[..., Path]) -> None:
    with open_rows(saved("sep=;\r\nID;Name;joined;x\r\n1;Ada;31.12.2026;y\r\n".encode("utf-8-sig")), TABLE,
                   options=ReadOptions(columns={"x": None})) as rows:
        assert rows.form.lines() == [
            "CSV, utf-8 with a byte-order mark, fields separated by ;, header in line 2", "  id INT64 from 'ID'",
            "  name STRING from 'Name'",
            "  joined DATE: day first, by '31.12.2026' in line 3", "left out: 'x'",
            "not in the file: born, amount, active, weight, seen"]
        assert "rows.csv" in repr(rows) and len(rows_of(rows)) == 1


def test_rows_that_cannot_be_read_are_left_out_if_that_was_said(saved: Callable[..., Path]) -> None:
    path = saved('id,born\n1,x\n2,2\n3,4,5\n4\n5,"6"7\n8,9\ny,10\n')
    with open_rows(path, TABLE, options=ReadOptions(errors_max=5)) as rows:
        assert [row["id"] for row in rows_of(rows)] == [2, 8]
        assert [error.line for error in rows.errors] == [2, 4, 5, 6, 8]
    with open_rows(path, TABLE, options=ReadOptions(errors_max=4)) as rows:
        found: list[Any] = []
        with pytest.raises(RowFileError, match="line 8"):
            found.extend(row for block in rows.blocks() for row in block.to_tuples())
        assert found == [(2, 2), (8, 9)]


def test_our_own_files_come_back_as_they_were(saved: Callable[..., Path]) -> None:
    from support.files.blocks import ALL_TYPES, SAMPLE_ROW

    from kudu_storage._native.rows import csv_text, jsonl

    block = ColumnBlock.from_tuples(ALL_TYPES, [SAMPLE_ROW, (8, *SAMPLE_ROW[1:16], *SAMPLE_ROW[1:16])])
    for path in (saved(csv_text(block, header=True)), saved(jsonl(block), "rows.jsonl")):
        with open_rows(path, ALL_TYPES) as rows:
            assert [tuple(row.values()) for row in rows_of(rows)] == block.to_tuples()


def test_wrong_arguments_are_refused(saved: Callable[..., Path], tmp_path: Path) -> None:
    with pytest.raises(NotFound, match=r"none\.csv: there is no such file"):
        open_rows(tmp_path / "none.csv", TABLE)
    with pytest.raises(RowFileError, match="it is a directory without Parquet files"):
        open_rows(tmp_path, TABLE)
    with pytest.raises(InvalidArgument, match="unknown format 'xls'"):
        open_rows(saved(CLEAN), TABLE, format="xls")  # type: ignore[arg-type]
    with pytest.raises(WrongType, match="a table's schema, not list"):
        open_rows(saved(CLEAN), TABLE.names)  # type: ignore[arg-type]


def test_a_stream_of_a_closed_file_ends_with_an_error(saved: Callable[..., Path]) -> None:
    with open_rows(saved(CLEAN), TABLE) as rows:
        blocks = rows.blocks()
    with pytest.raises(InvalidArgument, match="the file of rows was closed"):
        next(blocks)


def test_without_pyarrow_the_error_says_what_to_install(saved: Callable[..., Path],
                                                        monkeypatch: pytest.MonkeyPatch) -> None:
    import sys

    monkeypatch.setitem(sys.modules, "pyarrow", None)
    for path in (saved(b"PAR1" + bytes(99), "rows.parquet"), saved(CLEAN), saved(as_json(), "rows.jsonl")):
        with pytest.raises(MissingExtra, match=r"pip install 'kudu-storage\[arrow\]'"):
            open_rows(path, TABLE)
