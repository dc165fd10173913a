"""`kudu-storage sql`: script files, line numbers, dot commands, completion and writes."""
import io
import json
import os
import pty
import random
import select
import signal
import subprocess
import sys

import pytest
from support.commands import refusal, run_ours, succeeds
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage import Tablet
from kudu_storage.cli.sql import dot_commands
from kudu_storage.cli.sql.completion import Names, completions
from kudu_storage.cli.sql.script_text import lines_of, read_lines
from kudu_storage.cli.sql.statements import statements_in
from kudu_storage.cli.sql.terminal_text import vertical_pages
from kudu_storage.directories import Directories

pytest.importorskip("duckdb")
pytestmark = pytest.mark.frames


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    directory = tmp_path_factory.mktemp("prompt")
    for number, (table, columns) in enumerate({"people": ["name", "group"], 'pet "s"': ["nick", "n\x1b"]}.items()):
        builder = kudu.schema_builder()
        builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
        for column in columns:
            builder.add_column(column, kudu.string)
        Tablet.open(directory / str(number), create=builder.build(), table_name=table).close()
    return str(directory)


@pytest.fixture(scope="module")
def names(source):
    with Directories(source) as directories, directories.duckdb() as connection:
        connection.sql("create view own_view as select 1 a; create temp table own_table (a int)")
        yield Names(connection, directories.names)


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as started:
        yield started


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_the_encoding_of_a_script_is_detected(encoding, mark):
    lines = ["\n", "--\r\n", "select 'ö上😀\u2028';\r", ".tables"]      # in UTF-16, 上 has the byte of a line feed
    assert list(read_lines(io.BytesIO((mark + "".join(lines)).encode(encoding)))) == lines


@pytest.mark.parametrize(("script", "error"), [
    ("\r\nselect 1,\r\n'ö'".encode("cp1252"), ":3: the statement is not UTF-8"),
    (b"select 1\0 where false", ":1: the statement is not UTF-8"),
    ("select 12".encode("utf-16")[:-1], "not valid UTF-16"),
    ("--\r\n\r\nselect 1\r\nfrom from".encode("utf-16"), ':4: Parser Error: syntax error at or near "from"\n\nLINE 4'),
    (b"\rselect 1,\r'a'::int", ":3: Conversion Error"),
    (b"/*\n*/ select\nnothing", ":2: Binder Error"),
    (b"\n.tabels\nselect 1", ":2: InvalidArgument: .tabels is not a command")])
def test_an_error_in_a_file_is_located(source, tmp_path, script, error):
    (tmp_path / "a.sql").write_bytes(script)
    done = run_ours("sql", source, "-f", str(tmp_path / "a.sql"))
    assert done.returncode and not done.stdout
    assert ("a.sql" * error.startswith(":") + error) in done.stderr


def test_random_scripts_are_split_into_their_statements_with_their_lines():
    draw = random.Random(1)
    for _ in range(100):
        end, text, expected = draw.choice(["\n", "\r", "\r\n"]), "", []
        for _ in range(6):
            text += draw.choice(["", "\n", "-- it's;\n", "/* ;\n.exit\n*/\n", ";\n"])
            one = draw.choice(["select 1", "select\n.5", "select ';\n.tables\n'", "from `a;`\n.b", ".tables ';", r"\x"])
            is_command = one[0] in ".\\"
            text += "\n" * is_command
            expected.append((one.replace("\n", end), text.count("\n") + 1))
            text += one + ("\n" if is_command else draw.choice(["; ", ";\n", "; -- a\n"]))
        assert list(statements_in(lines_of(text.replace("\n", end)))) == expected


def test_any_argument_of_a_command_is_only_a_pattern():
    draw = random.Random(1)
    for _ in range(300):
        name, pattern = dot_commands.parse(".tables " + "".join(draw.choices("a%*'\"`;-\\([. ", k=draw.randrange(7))))
        assert name == ".tables" and dot_commands.matching(pattern, ["a"]) in ([], ["a"])


def test_commands_work_in_a_script(source):
    script = ('.mode csv\n.tables\n\\dt PEO*; -- a\n.tables "p%"\n.tables `pet "s"`\n'
              "\\x\nselect 1 a, null bc;\n\\x\n.mode\n.exit\nfrom nowhere")
    assert succeeds("sql", source, script).splitlines() == [
        "name", "people", '"pet ""s"""', "name", "people", "name", "name", '"pet ""s"""',
        "-[ row 1 ]-", "a   1", "bc  NULL", "table"]
    assert json.loads(succeeds("sql", source, r"\d people", "--format=json"))[0]["key"] == "PRI"
    assert ".schema [PATTERN]" in succeeds("sql", source, ".help")


def test_vertical_rows_are_escaped_and_numbered_across_pages():
    assert "".join(vertical_pages(["a\n"], [[["\x1b"]], [[]], [["b"]]])).splitlines() == [
        "-[ row 1 ]-", r"a\n  \u001b", "-[ row 2 ]-", r"a\n  b"]


@pytest.mark.slow
def test_what_cannot_take_effect_is_refused(source, tmp_path):
    for arguments, reason in [(["--writable"], "directories are only read"), (["-f", __file__], "either a QUERY"),
                              (["--writable", "--at=2026-01-01T00:00:00Z"], "with --at"), (["-f", "absent"], "absent")]:
        done = run_ours("sql", source, "select 1", *arguments)
        assert done.returncode == 2 and reason in done.stderr
    assert "cannot be changed" in refusal("sql", source, ".mode json\nselect 1", "--out", str(tmp_path / "a.csv"))
    assert "DESCRIBE" in refusal("sql", source, ".schema")


@pytest.mark.parametrize(("typed", "word", "offered"), [
    (".ta|", ".ta", [".tables"]), (".mode v|", "v", ["vertical"]), (r"\d peo|", "peo", ["people"]),
    ("SELE|", "SELE", ["SELECT"]), ("select date_tr|", "date_tr", ["date_trunc"]),
    ("from PE|", "PE", ["people", '"pet ""s"""']), ("from own|", "own", ["own_table", "own_view"]),
    ("upsert into `pet |", "`pet ", ['`pet "s"`']), ("select g| from people", "g", ['"group"']),
    ('select "na|" from people', '"na', ['"name']), ('select "na| from people', '"na', ['"name"']),
    ('from people a, `pet "s"` as b\nwhere b.|', "", ["id", "nick"]),
    ('from people; from `pet "s"` where n|', "n", ["nick"]), ("from 'peo|", "'peo", []),
    ("from people where na -- a|", "", [])])
def test_names_are_completed(names, typed, word, offered):
    before, after = typed.split("|")
    start, found = completions(names, before, after)
    assert found == offered and (not found or before[start:] == word)


@pytest.mark.real_time
def test_a_script_reports_its_writes_and_stops_at_row_errors(cluster):
    command = "sql", cluster.master_addresses, "--writable"
    succeeds(*command, "create table `a b` (id int primary key) partition by hash (id) partitions 2")
    assert "--writable" in refusal(*command[:2], "insert into `a b` values (1)")
    done = run_ours(*command, "upsert into `a b` from range(12); select count(*) row_count from `a b`", "--format=json")
    assert (done.returncode, done.stderr, json.loads(done.stdout)) == (0, "Modified 12 rows.\n", [{"row_count": 12}])
    errors = refusal(*command, "-- again\ninsert into `a b` from range(15);\ndrop table `a b`")
    assert errors.startswith("<query>:2: RowErrors: 12 ") and errors.endswith("key already present\n  and 2 more\n")
    assert run_ours(*command, "upsert into `a b` select 1 from range(1200)").stderr == "Modified 1200 rows.\n"
    assert "3 rows" in errors and "not atomic" in errors
    definition = succeeds(*command[:2], ".schema a*")
    assert "PARTITIONS 2" in definition
    assert succeeds(*command, f"drop table `a b`; {definition}.schema a b") == definition
    assert refusal(*command, "\ncreate table b (id int primary key)\nnonsense").startswith("<query>:3: ")
    assert "not stored" in refusal(*command, "drop table `a b`; create view v as select 1")


@pytest.mark.real_time
def test_a_terminal_completes_names_and_reports_a_cancelled_write(cluster, tmp_path):
    screen, terminal = pty.openpty()

    def send(keys, expected):
        shown = bytearray()

        def is_shown():
            while select.select([screen], [], [], 0)[0]:
                shown.extend(os.read(screen, 4096))
            return expected in shown.decode(errors="replace")

        os.write(screen, keys.encode())
        wait_until(is_shown)
        return shown.decode()

    # A shell makes its background jobs ignore SIGINT, and children inherit that.
    program = ("import signal; signal.signal(signal.SIGINT, signal.default_int_handler); "
               "from kudu_storage.cli.main import main; main()")
    process = subprocess.Popen([sys.executable, "-c", program, "sql", cluster.master_addresses, "--writable"],
                               stdin=terminal, stdout=terminal, stderr=terminal,
                               env={**os.environ, "XDG_STATE_HOME": str(tmp_path), "TERM": "dumb"})
    try:
        assert "not atomic" in send("", "sql> ")
        assert "created" in send("create\ttable\t`my events` (id bigint primary key);\n", "\nsql> ")     # pasted tabs
        send('insert into "my e\t', 'vents"')
        send(" from range(1000000000000);\n", ";")
        with cluster.connect() as client:
            wait_until(lambda: client.sql('from "my events" limit 1').fetchall() != [])
        process.send_signal(signal.SIGINT)
        assert "not atomic" in send("", "cancelled\r\nsql> ")
        os.write(screen, b"\\q\n")
        assert process.wait() == 0
    finally:
        process.kill()
        process.wait()
        os.close(screen)
        os.close(terminal)
