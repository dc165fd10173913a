"""The real tool does the same when it is forked as when it is started."""
import os
import select
import subprocess
import sys
from pathlib import Path

import pytest
from support.real_kudu import oracle
from support.waiting import WAIT_S

pytestmark = pytest.mark.interop


def test_forked_runs_say_what_started_ones_say(tmp_path, monkeypatch):
    kudu = oracle.require_kudu()
    for name in "ab":
        kudu.run("fs", "format", f"--fs_wal_dir={tmp_path / name}", check=True)
    commands = [["table", "--help"], ["pbc", "dump", "instance"], ["pbc", "dump", "", "ü \udcff"], ["--version"]]

    def outcomes(name):
        monkeypatch.chdir(tmp_path / name)
        return [vars(kudu.run(*command)) for command in commands]

    forked = [outcomes(name) for name in "ab"]
    assert len({said[1]["stdout"].split("uuid: ")[1].split()[0] for said in forked}) == 2
    monkeypatch.setattr(oracle, "FORK_SERVER", None)
    assert [outcomes(name) for name in "ab"] == forked


def test_a_run_that_hangs_is_ended_and_the_next_one_works(tmp_path):
    kudu = oracle.require_kudu()
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(subprocess.TimeoutExpired):
        kudu.run("pbc", "dump", tmp_path / "pipe", timeout_s=0.1)
    assert oracle.VERSION in kudu.run("--version", check=True).stdout


def test_a_run_ends_with_the_process_that_asked_for_it(tmp_path):
    """Its process group is its own, so a signal to that of the tests does not reach it."""
    if oracle.FORK_SERVER._library is None:
        pytest.skip("the fork server cannot be built")
    os.mkfifo(tmp_path / "pipe")
    script = ("import os; from support.real_kudu.fork_server import ForkServer; "
              "ForkServer().run(['cat', 'pipe'], {'PATH': os.environ['PATH']}, None)")
    environment = {**os.environ, "PYTHONPATH": str(Path(oracle.__file__).parents[2]), "TMPDIR": str(tmp_path)}
    with subprocess.Popen([sys.executable, "-c", script], cwd=tmp_path, env=environment) as asker, \
            open(tmp_path / "pipe", "wb") as pipe:
        asker.kill()
        without_reader = select.poll()
        without_reader.register(pipe, select.POLLERR)
        assert without_reader.poll(WAIT_S * 1000)
