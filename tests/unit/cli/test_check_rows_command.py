"""`local_replica check_rows`: how a file would be read for a tablet, and which rows could not."""
import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.cli.main import root
from kudu_storage.errors import RowFileError


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("check") / "t"
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    for name, kind in (("name", kudu.string), ("day", kudu.date), ("weight", kudu.double)):
        builder.add_column(name, kind)
    Tablet.create(path, builder.build(), maintenance="manual").close()
    return path


def check(directory: Path, tmp_path: Path, content: str, *options: str) -> Result:
    (tmp_path / "rows.csv").write_text(content)
    return CliRunner().invoke(root,
                              ["local_replica", "check_rows", str(tmp_path / "rows.csv"), str(directory), "--quiet",
                               *options])


def test_the_detected_format_and_the_first_errors_are_shown(directory: Path, tmp_path: Path) -> None:
    result = check(directory, tmp_path, "ID;day;weight\n1;31.12.2026;1,5\nx;;\n3;;2\n4;;z\n")
    assert result.output.replace(f"{tmp_path}/", "") == (
        "CSV, utf-8, fields separated by ;, header in line 1\n  id INT64 from 'ID'\n"
        "  day DATE: day first, by '31.12.2026' in line 2\n  weight DOUBLE: decimal comma, by '1,5' in line 2\n"
        "not in the file: name\nrows.csv line 3: column 'id' (INT64): 'x' is not a number\n"
        "rows.csv line 5: column 'weight' (DOUBLE): 'z' is not a number\n2 rows can be written\n")
    assert result.exit_code == 1
    ended = check(directory, tmp_path, "id\nx\n2\ny\n3\n", "--errors", "1")
    assert ended.exit_code == 1 and "1 rows can be written before the last of these errors" in ended.output
    assert check(directory, tmp_path, "id\n1\n").exit_code == 0


@pytest.mark.parametrize("content", [
    "id;day;weight\n1;01/02/2026;1,234\n", "Nr,name,x\n1,a,b\n", "1,a,2026-01-01,1\n", "id:name\n1:a\n",
    "id,name,day\n1,a\n",
    "id,name,weight\n1,NULL,NULL\n", '"id","name","weight"\n"1","",""\n', 'id,name\n1,"a \\"b\\""\n',
    "id,day\n1,31.12.26\n"])
def test_the_flags_that_an_error_names_are_those_that_help(content: str, directory: Path, tmp_path: Path) -> None:
    """Each error's first advice is typed as it stands there, until the file is read."""
    options: list[str] = []
    for _ in range(5):
        result = check(directory, tmp_path, content, *options)
        if result.exit_code == 0:
            break
        text = str(result.exception) if isinstance(result.exception, RowFileError) else result.output
        advice = re.search(r"try: (--\S+(?: (?!if )\S+)?)", text.replace("''", ""))
        assert advice is not None, text
        options += advice[1].replace("'", "").replace("NAME=", "Nr=").split(" ")
    assert result.exit_code == 0 and "1 rows can be written" in result.output, result.output


@pytest.mark.parametrize("options", [["--header", "x"], ["--column", "a"], ["--zone", "Mars"], ["--tablet", "none"]])
def test_invalid_options_are_refused(options: list[str], directory: Path, tmp_path: Path) -> None:
    assert check(directory, tmp_path, "id\n1\n", *options).exit_code != 0
