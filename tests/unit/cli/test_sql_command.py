"""`kudu-storage sql`: its sources, its formats, scripts and the prompt."""
import datetime
import io
import json
import signal
import stat
import sys

import pyarrow.parquet
import pytest
from support import duckdb_releases
from support.commands import refusal, run_ours, succeeds

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage import Tablet
from kudu_storage.cli.sql.statements import split, statements_in
from kudu_storage.cli.sql.terminal_text import table_pages
from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.embedded.directories.scan_source import LazyTablet

duckdb = duckdb_releases.duckdb
ROWS = [{"id": 1, "name": "=1+1"}, {"id": 2, "name": "\x1b[2J\n"}, {"id": 3, "name": None}]


@pytest.mark.frames
@pytest.mark.parametrize("statement", [
    "select ';'", "select 'it''s;'", r"select E'\';'", 'select 1 as ";"', "select $$;$$", "select $a$;$$;$a$",
    "select 1 -- ;\n", "select /* ; /* ; */ ; */ 1", r"select date'\'", "select a$b$",
    "select 1 as `;`", "select 'é\udce9' -- ;\r"])
def test_only_a_semicolon_outside_quotes_and_comments_ends_a_statement(statement):
    assert split(statement) == ([], statement)
    assert split(f"-- first\n{statement};; {statement}; -- last") == ([statement, statement], "")


@pytest.mark.frames
@pytest.mark.parametrize("rest", ["/* ;", "/* /* */ ;", "';", "`;", "$a$;"])
def test_a_quote_or_comment_that_is_open_is_the_beginning_of_a_statement(rest):
    assert split(f"select 1;\u00a0;{rest}") == (["select 1"], rest)


@pytest.mark.frames
def test_a_statement_is_complete_as_soon_as_its_line_has_arrived():
    lines = iter(["select 'a;\n", "b'; select\n", "2\n"])
    statements = statements_in(lines)
    assert next(statements) == ("select 'a;\nb'", 1)
    assert next(lines) == "2\n"
    assert list(statements) == [("select\n", 2)]


@pytest.mark.frames
@pytest.mark.parametrize("lines", [
    ["values\n", *["(1, 'a;b'),\n"] * 200, "(2, '')"], ["select '\n", *["a;b\n"] * 200, "'"],
    ["select /*\n", *["a;b\n"] * 200, "*/\n", "-- ;\n", "1"]])
def test_a_long_statement_is_not_tokenized_again_for_each_line(lines, monkeypatch):
    duckdb = import_duckdb()
    lengths, tokenize = [], duckdb.tokenize
    monkeypatch.setattr(duckdb, "tokenize", lambda text: lengths.append(len(text)) or tokenize(text))
    statement = "".join(lines)
    assert list(statements_in([*lines[:-1], f"{lines[-1]}; select\n", "2;\n"])) == [
        (statement, 1), ("select\n2", len(lines))]
    assert sum(lengths) < 6 * len(statement)


def test_a_table_is_aligned_by_the_width_of_characters():
    assert "".join(table_pages(["名前", "n"], [False, True], [[["a", "日本語"], ["10", None]]])).splitlines() == [
        "名前       n", "------  ----", "a         10", "日本語  NULL"]


def test_a_missing_extra_is_named(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "duckdb", None)
    assert "kudu-storage[sql]" in run_ours("sql", str(tmp_path), "select 1").stderr


def fill(owner, table):
    session = owner.new_session()
    for row in ROWS:
        session.apply(table.new_insert(row))
    session.flush()


def schema():
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column("name", kudu.string)
    return builder.build()


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sql")
    with Tablet.open(directory, create=schema(), table_name="people") as tablet:
        fill(tablet, tablet)
    return str(directory)


@pytest.fixture
def source(directory, duckdb):
    return directory


@pytest.mark.frames
@pytest.mark.parametrize(("form", "printed"), [
    ("table", "id  name\n--  -----------\n 1  =1+1\n 2  \\u001b[2J\\n\n 3  NULL\n"),
    ("csv", "id,name\n1,'=1+1\n2,\"\x1b[2J\n\"\n3,\n"),
    ("jsonl", "".join(json.dumps(row, separators=(",", ":")) + "\n" for row in ROWS))])
def test_text_stays_text(source, form, printed):
    assert succeeds("sql", source, "-- all\nfrom people order by id", "--format", form) == printed


@pytest.mark.slow
@pytest.mark.frames
def test_every_type_of_result_can_be_written(source):
    query = ("select sum(id) s, 1.50 d, true b, null n, [1, 2] l, 1 a, 2 a, 'x'::blob x, 255::utinyint u, "
             "date '1970-01-02' dt, timestamp_s '1970-01-01 00:00:01' t, (1::hugeint << 70) h from people")
    assert json.loads(succeeds("sql", source, query, "--format=json")) == [{
        "s": 6, "d": "1.50", "b": True, "n": None, "l": "[1, 2]", "a": 1, "a_1": 2, "x": "eA==", "u": 255, "dt": 1,
        "t": 1_000_000, "h": str(1 << 70)}]
    for form in ("table", "csv", "json"):
        assert succeeds("sql", source, "from test_all_types() select * exclude (hugeint, uhugeint)", "--format", form)
    assert succeeds("sql", source, "from people where id < 0", "--format=json") == "[]\n"


@pytest.mark.frames
def test_parquet_keeps_duckdbs_types(source, tmp_path):
    out = tmp_path / "out.parquet"
    succeeds("sql", source, "select [1, 2] a, timestamp '2026-01-02' a", "--out", str(out))
    assert pyarrow.parquet.read_table(out).to_pylist() == [{"a": [1, 2], "a_1": datetime.datetime(2026, 1, 2)}]


@pytest.mark.slow
@pytest.mark.frames
def test_the_statement_type_distinguishes_a_result_from_a_status(source):
    script = 'set threads = 1; prepare p as select count(*) as "Count" from people; execute p'
    assert succeeds("sql", source, script, "--format=csv") == "Count\n3\n"
    assert succeeds("sql", source, "select 1 explain_key, 2 explain_value").split()[-2:] == ["1", "2"]
    assert "\\n" not in succeeds("sql", source, "explain from people")
    assert "only one result" in refusal("sql", source, "select 1; select 2", "--format=json")


@pytest.mark.slow
@pytest.mark.frames
def test_a_file_is_complete_or_unchanged(source, tmp_path):
    out = tmp_path / "out.json"
    succeeds("sql", source, "create temp view v as from range(20000); from v", "--out", str(out))
    assert [row["range"] for row in json.loads(out.read_text())] == list(range(20000))
    before = out.read_text()
    fails_late = "select if(range < 900000, range, error('\x1b late')) from range(1000000)"
    assert "\\u001b late" in refusal("sql", source, fails_late, "--out", str(out))
    assert "no result" in run_ours("sql", source, "set threads = 1", "--out", str(out)).stderr
    assert out.read_text() == before and list(tmp_path.iterdir()) == [out]


@pytest.mark.frames
def test_a_script_stops_at_its_first_error(source, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"select 1 a;\ndelete from people;\nselect 2 b")))
    done = run_ours("sql", source, "--format=csv")
    assert (done.returncode, done.stdout) == (1, "a\n1\n") and "SQL only reads" in done.stderr


@pytest.mark.frames
@pytest.mark.parametrize("end", ["\r", "\r\n", "\n"])
def test_a_comment_ends_with_any_kind_of_line(source, monkeypatch, end):
    script = end.join(["-- it's first", "select count(*) a -- ;", "from `people`; -- second", "select 2 b", ""])
    assert succeeds("sql", source, script, "--format=csv") == "a\n3\nb\n2\n"
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(script.encode())))
    assert succeeds("sql", source, "--format=csv") == "a\n3\nb\n2\n"


@pytest.mark.frames
def test_a_script_fails_if_it_ends_by_creating_what_is_lost_with_the_process(source, tmp_path):
    assert "'v' was not stored" in run_ours("sql", source, "create view v as from people").stderr
    assert run_ours("sql", source, "create macro m() as 1;").returncode == 1
    assert succeeds("sql", source, "create view v as from people; select count(*) n from v", "--format=csv") == "n\n3\n"
    assert succeeds("sql", source, f"attach '{tmp_path}/copy.db'; use copy; create table kept as from people") == ""


@pytest.mark.frames
def test_the_option_that_an_error_names_reads_text_that_is_not_utf_8(duckdb, tmp_path):
    with Tablet.open(tmp_path, create=schema(), table_name="people") as tablet:
        session = tablet.new_session()
        with pytest.warns(UserWarning, match="not UTF-8"):
            session.apply(tablet.new_insert({"id": 1, "name": "Malm\udcf6"}))
        session.flush()
    query = r"select name from people where name >= 'Malm\xF0'"
    assert "--strings-as-binary" in refusal("sql", str(tmp_path), "from people")
    assert succeeds("sql", str(tmp_path), query, "--strings-as-binary").split()[-1] == r"Malm\xF6"


@pytest.mark.frames
def test_the_prompt_survives_errors_and_keeps_a_private_history(source, monkeypatch, tmp_path):
    typed = io.StringIO("from nowhere;\nselect count(*) n\nfrom people;\nfrom range(5000);\nexit\n")
    typed.isatty = lambda: True
    monkeypatch.setattr(sys, "stdin", typed)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    done = run_ours("sql", source)
    assert done.returncode == 0 and "n\n-\n3\n" in done.stdout and "999\nsql> " in done.stdout
    assert "nowhere" in done.stderr and "(1 row, " in done.stderr and "the first 1000 rows" in done.stderr
    history = tmp_path / "kudu-storage/sql_history"
    assert json.loads(history.read_text().splitlines()[1]) == "select count(*) n\nfrom people;"
    assert stat.S_IMODE(history.stat().st_mode) == 0o600


@pytest.mark.frames
def test_ctrl_c_cancels_only_the_running_statement(source, monkeypatch, tmp_path):
    typed = io.StringIO("select sum(hash(range)) from people, range(1 << 30, 1::bigint << 60);\nselect 'next';\n")
    typed.isatty = lambda: True
    monkeypatch.setattr(sys, "stdin", typed)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    rows, presses = LazyTablet.rows, [signal.SIGINT]

    def press_once(tablet, at):
        if presses:
            signal.raise_signal(presses.pop())
        return rows(tablet, at)

    monkeypatch.setattr(LazyTablet, "rows", press_once)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        done = run_ours("sql", source)
    finally:
        signal.signal(signal.SIGINT, before)
    assert done.returncode == 0 and "cancelled" in done.stdout and "next\n" in done.stdout


@pytest.mark.real_time
@pytest.mark.frames
def test_a_cluster_and_its_directory_give_the_same_result(source, tmp_path):
    with LocalCluster(1, folder=tmp_path) as cluster, cluster.connect() as client:
        client.create_table("people", schema(), kudu.Partitioning().add_hash_partitions("id", 2), n_replicas=1)
        fill(client, client.table("people"))
        for place in (cluster.master_addresses, str(tmp_path), f"{tmp_path}/tserver-1,{tmp_path}/master-1"):
            assert json.loads(succeeds("sql", place, "from people order by id", "--format=json")) == ROWS
    done = run_ours("sql", f"{tmp_path}/tserver-1,{tmp_path}/absent", "select 1")
    assert done.returncode == 2 and "absent" in done.stderr
