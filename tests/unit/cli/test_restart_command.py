"""The operator's command and the names of servers in `cluster rolling_restart`."""
import asyncio
import os
import select
import signal

import pytest

from kudu_storage.cli.online.restarts import commands_for, run_command
from kudu_storage.client.admin.health import SurveyedServer
from kudu_storage.client.admin.restarts.rolling import Target, servers_named
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.errors import KuduStorageError

TARGETS = [Target("master", "a1", Address("::1", 7051)), Target("tserver", "b2", Address("::1", 7050))]


def test_placeholders_are_filled_in_and_a_shells_braces_are_kept():
    assert commands_for(["sh", "${x} {} {kind}@{host}", "{address} {port} {uuid}"], TARGETS)[TARGETS[1]] == (
        "sh", "${x} {} tserver@::1", "[::1]:7050 7050 b2")


@pytest.mark.parametrize(("template", "error"), [
    (["sh", "{host}"], "is the same for"), (["sh", "{hots}"], "unknown placeholder"),
    (["ssh {host} restart {kind}"], "not an executable")])
def test_a_command_that_cannot_be_right_is_refused(template, error):
    with pytest.raises(KuduStorageError, match=error):
        commands_for(template, TARGETS)


@pytest.mark.parametrize("host", ["a;b", "-x", "$(a)", "a b", "a\n"])
def test_a_host_name_cannot_become_code_or_an_option(host):
    with pytest.raises(KuduStorageError, match="not safe"):
        commands_for(["sh", "{host}"], [Target("tserver", "b2", Address(host, 7050))])


@pytest.mark.real_time
@pytest.mark.parametrize(("script", "timeout_s", "error"), [("exit 3", 60, "exited with 3"),
                                                            ("exec sleep 3600", 0.1, "took longer")])
def test_a_command_that_fails_or_hangs_is_an_error(script, timeout_s, error):
    with pytest.raises(KuduStorageError, match=error):
        asyncio.run(run_command(["sh", "-c", script], timeout_s))


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(("prefix", "trap", "last_words"), [
    ("", "echo cleaned; exit", b"cleaned\n"), ("", "", b""), ("setsid", "", None)], ids=["polite", "deaf", "daemon"])
def test_an_interrupted_command_leaves_only_daemons_running(tmp_path, prefix, trap, last_words):
    os.mkfifo(fifo := tmp_path / "output")
    step = f"trap '{trap}' TERM; echo $$; for i in $(seq 90); do sleep 1; done"
    command = ["sh", "-c", f'{prefix} sh -c "$0" > "$1"; true', step, str(fifo)]

    async def interrupt(output):
        running = asyncio.create_task(run_command(command, 60))
        await asyncio.to_thread(select.select, [output], [], [], 30)
        pid = int(output.read())
        running.cancel()
        await asyncio.wait([running])
        assert running.cancelled()
        return pid

    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as output:
        pid = asyncio.run(interrupt(output))
        if prefix:
            assert output.read() is None        # The daemon still holds the pipe.
            os.killpg(pid, signal.SIGKILL)
        else:
            select.select([output], [], [], 30)
            assert (output.read(), output.read()) == (last_words, b"")


def test_a_host_or_a_machine_stands_for_all_of_its_servers_however_they_are_written():
    servers = [SurveyedServer("m", "localhost:7051"), SurveyedServer("t", "127.0.0.1:7050", machine="one"),
               SurveyedServer("u", "127.0.0.10:7050", machine="ten")]
    names = ("LocalHost", "127.0.0.1", "one", "127.0.0.1:7050", "u")
    assert [asyncio.run(servers_named([name], servers)) for name in names] == [{"m", "t"}] * 3 + [{"t"}, {"u"}]
    with pytest.raises(KuduStorageError, match="no server has"):
        asyncio.run(servers_named([""], servers))
