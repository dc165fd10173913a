"""`up` and `quickstart` as people run them, and that no process and no file outlives them."""
import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_storage.cli.main import main
from kudu_storage.client import connect
from kudu_storage.errors import ServerFailed

COMMAND = (sys.executable, "-m", "kudu_storage")
EXTRAS = ("pyarrow", "pandas", "polars", "numpy", "rich", "pytest", "starlette", "uvicorn", "jinja2", "gssapi")


@pytest.fixture
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where commands make their temporary directories."""
    (tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    return tmp_path / "tmp"


@contextlib.contextmanager
def until_ready(*command: object) -> Iterator[tuple[subprocess.Popen[str], str]]:
    with subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                          start_new_session=True) as process:
        try:
            said = ""
            while "ready" not in said:
                line = process.stdout.readline()
                assert line, said
                said += line
            yield process, said
        finally:
            process.kill()


def stat_of(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def processes_in(said: str) -> list[int]:
    """The keeper, and then the servers."""
    servers = [int(pid) for pid in re.findall(r"pid (\d+)", said)]
    return [int(stat_of(servers[0])[1]), *servers]


def is_gone(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return stat_of(pid)[0] == "Z"
    return True


def test_quickstart_needs_no_extra_and_leaves_nothing(temporary: Path, tmp_path: Path,
                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.modules.update(dict.fromkeys({EXTRAS}))")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    done = subprocess.run([*COMMAND, "quickstart"], cwd=temporary, capture_output=True, text=True, timeout=180)
    assert (done.returncode, done.stderr) == (0, "")
    steps = re.findall(r"^ *\d+\.\d\d s  (.*)", done.stdout, re.MULTILINE)
    assert len(steps) == 10 and steps[7].endswith("20,000 rows, the same checksum")
    assert not list(temporary.iterdir())


def test_the_snippet_runs_and_a_directory_keeps_rows_and_addresses(tmp_path: Path,
                                                                   capsys: pytest.CaptureFixture[str]) -> None:
    with until_ready(*COMMAND, "up", 1, "--dir", tmp_path, "--rpc-base-port=0") as (process, said):
        snippet, masters = re.search(r"\n(import .*)\nready masters=(127\.0\.0\.1:\d+)\n\Z", said, re.DOTALL).groups()
        exec(snippet, {})
        assert capsys.readouterr().out == "[(1, 'Ada')]\n"
        assert "may be this cluster" in refusal(capsys, "--dir", tmp_path)
        processes = processes_in(said)
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(60) == 0 and all(map(is_gone, processes))
    assert (tmp_path / "tserver-1.log").read_text().endswith("stopped\n")
    with LocalCluster(2, folder=tmp_path), connect(masters) as client:
        assert client.table("people").scanner().set_read_mode("snapshot").read_all_tuples() == [(1, "Ada")]
        assert len(client.list_tablet_servers()) == 2
    assert "and 2 tablet server(s)" in refusal(capsys, 1, "--dir", tmp_path)
    assert "has 1 master(s)" in refusal(capsys, "--masters=3", "--dir", tmp_path)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_temporary_directory_with_a_table_is_kept(number: signal.Signals, temporary: Path) -> None:
    with until_ready(*COMMAND, "up", 1, "--rpc-base-port=0") as (process, said):
        snippet, masters = re.search(r"\n(import .*)\nready masters=(.*)\n", said, re.DOTALL).groups()
        exec(snippet, {})
        processes = processes_in(said)
        os.killpg(process.pid, number)
        advice = re.findall("`kudu-storage (.*)`", process.stdout.read())
        wait_until(lambda: all(map(is_gone, processes)), "all to end")
    (kept,) = temporary.iterdir()
    assert advice == ([] if number == signal.SIGKILL else [shlex.join(["up", "--dir", str(kept)])])
    with until_ready(*COMMAND, "up", "--dir", kept), connect(masters) as client:
        assert client.table("people").get(1) == (1, "Ada")


@pytest.mark.parametrize("victim", ["its process group", "the keeper"])
def test_nothing_is_left_after_sigkill(victim: str, temporary: Path) -> None:
    with until_ready(*COMMAND, "up", 1, "--rpc-base-port=0") as (process, said):
        processes = processes_in(said)
        assert list(temporary.iterdir())
        os.kill(processes[-1], signal.SIGSTOP)
        os.kill(processes[0] if victim == "the keeper" else -process.pid, signal.SIGKILL)
        assert process.wait(60) != 0
        wait_until(lambda: all(map(is_gone, processes)), "all to end")
    assert not list(temporary.iterdir())


def test_an_ignored_flag_is_shown(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with until_ready(*COMMAND, "up", 0, "--dir", tmp_path, "--rpc-base-port=0", "--flag", "max_num_column=9"):
        assert re.search("master-1: --max_num_column .* did you mean --max_num_columns", capfd.readouterr().err)


def test_forks_of_the_owner_neither_end_the_cluster_nor_keep_it(temporary: Path) -> None:
    program = """if True:
        import os, sys
        from kudu_servers.local import LocalCluster
        with LocalCluster(0) as cluster:
            os.waitpid(os.fork() or sys.exit(), 0)
            if os.fork():
                print("ready: pid", cluster.leader().pid, flush=True)
            sys.stdin.read()"""
    with until_ready(sys.executable, "-c", program) as (process, said):
        processes = processes_in(said)
        process.kill()
        wait_until(lambda: all(map(is_gone, processes)), "all to end")
    assert not list(temporary.iterdir())


def test_a_failed_start_says_why_and_leaves_nothing(tmp_path: Path) -> None:
    with pytest.raises(ServerFailed, match="--log_segment_size_mb takes an integer"):
        LocalCluster(1, temp_root=tmp_path, tserver_flags={"log_segment_size_mb": -1}).start()
    assert not list(tmp_path.iterdir())


def refusal(capsys: pytest.CaptureFixture[str], *arguments: object) -> str:
    with pytest.raises(SystemExit) as end:
        main(["up", "--rpc-base-port=0", *map(str, arguments)])
    assert end.value.code == 2
    return capsys.readouterr().err


def test_bad_arguments_are_refused_and_change_no_directory(tmp_path: Path, capsys: pytest.CaptureFixture[str],
                                                           monkeypatch: pytest.MonkeyPatch) -> None:
    assert "0 to 100 tservers" in refusal(capsys, 101)
    assert "1 to 7 masters" in refusal(capsys, "--masters=0")
    assert "at most 65532" in refusal(capsys, "--rpc-base-port=65533")
    monkeypatch.setenv("KUDU_BIN_DIR", str(tmp_path))
    assert "kudu-master is not in KUDU_BIN_DIR" in refusal(capsys, "--engine=real")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert f"{port}: Address already in use" in refusal(capsys, f"--rpc-base-port={port}", "--dir", tmp_path / "a")
    (tmp_path / "thesis.txt").touch()
    assert "does not hold a local cluster" in refusal(capsys, "--dir", tmp_path)
    assert os.listdir(tmp_path) == ["thesis.txt"]
    for text in ("", "[]", '{"ports": 3}', '{"ports": {}}', '{"ports": {"master-1": "x"}}', "[" * 9999):
        (tmp_path / "cluster.json").write_text(text)
        assert "ports is unreadable or malformed" in refusal(capsys, "--dir", tmp_path)
