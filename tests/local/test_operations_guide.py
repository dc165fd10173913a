"""The commands and files of docs/operations.md work as they stand in the page.

Bash runs each ```sh block, and hands its calls of `kudu-storage` and `systemctl` to this process. The ```console block
installs software and is not run.
"""
import configparser
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.commands import Ended, run_ours, succeeds
from support.ports import reserve_address
from support.rpc.dated_certificates import dated, rpc_flags
from support.servers.both_engines import ENGINES, create_events, new_cluster, wait_for_ksck, write_events
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.engines import find_engine

PAGE = (Path(__file__).resolve().parents[2] / "docs/operations.md").read_text()
REFERENCE = (Path(__file__).resolve().parents[2] / "docs/reference/metrics.md").read_text()
RESPONSES = REFERENCE.partition("\n## Responding to alerts\n")[2].partition("\n## ")[0]
FILES = dict(re.findall(r"^```ini\n# (\S+)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))


def scripts_of(page: str) -> dict[str, str]:
    return {heading: script for heading, text in re.findall(r"^##+ (.+)\n((?:(?!##).*\n)*)", page, re.MULTILINE)
            for script in re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)}


SCRIPTS = scripts_of(PAGE)
BACKUP_SCRIPTS = scripts_of((Path(__file__).resolve().parents[2] / "docs/backup.md").read_text())
UNIT = FILES["/etc/systemd/system/kudu-storage@.service"]
TSERVER_UNIT = FILES["/etc/systemd/system/kudu-storage-tserver@.service"]
PROGRAM = "/opt/kudu-storage/current/bin/kudu-storage"
# A call is a line of quoted words. Its response is the exit code's digit, the standard output, and a NUL.
PRELUDE = """set -e
exec 3>&1 4<&0 > /dev/null
call() { echo "${*@Q}" >&3; IFS= read -r -d '' response <&4; printf %s "${response:1}"; return "${response::1}"; }
kudu-storage() { call kudu-storage "$@"; }
systemctl() { call systemctl "$@"; }
sleep() { command sleep 0.2; ((SECONDS < 180)); }
"""


def run_script(script, systemctl=None, **variables):
    """Run a script, which must succeed, and return its last command's output. `systemctl` maps arguments to actions."""
    settings = "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items())
    with subprocess.Popen(["bash", "-c", PRELUDE + settings + script], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                          text=True) as shell:
        for line in shell.stdout:
            program, *arguments = shlex.split(line)
            if program == "systemctl":
                systemctl[" ".join(arguments)]()
                last = Ended(0, "", "")
            else:
                last = run_ours(*arguments)
            print(last.returncode, last.stdout, sep="", end="\0", file=shell.stdin, flush=True)
    assert shell.returncode == 0, line + last.stdout + last.stderr
    return last.stdout


def follow(script, cluster, server):
    """Run a script for one server of a cluster."""
    def start():
        cluster.restart(server, wait=False)

    def stop():
        cluster.stop(server)

    def restart():
        if server.kind == "tserver":
            assert succeeds("tserver", "quiesce", "status", server.address, "--format=csv").startswith("true,")
        stop()
        start()

    unit = f"kudu-storage@{server.kind}"
    systemctl = {f"restart {unit}": restart, f"enable --now {unit}": start, f"disable --now {unit}": stop,
                 f"disable --now kudu-{server.kind}": stop}
    return run_script(script, systemctl, MASTERS=cluster.master_addresses, SERVER=server.address, KIND=server.kind)


def restart_script(server):
    return SCRIPTS["Restarting a master" if server.kind == "master" else "Restarting a tablet server"]


def listed(cluster, kind, column):
    return succeeds(kind, "list", cluster.master_addresses, f"--columns={column}", "--format=csv").splitlines()


@pytest.fixture(scope="module", params=ENGINES)
def cluster(request):
    with new_cluster(request.param, 4, 3) as cluster:
        create_events(cluster)
        yield cluster


def test_each_script_has_a_test():
    source = Path(__file__).read_text()
    assert len(SCRIPTS) == PAGE.count("```sh") and [name for name in SCRIPTS if f'"{name}"' not in source] == []


def test_each_alert_has_its_entry():
    alerts = re.findall(r"- alert: (\w+)", succeeds("monitoring", "alerts"))
    assert alerts and re.findall(r"^\| `(Kudu\w+)` \| \S", RESPONSES, re.MULTILINE) == alerts


def test_the_flags_that_the_text_names_exist():
    known = "".join(succeeds(*command.split(), "--help") for command in ("master run", "tserver run", "tserver list",
                                                                         "table backup", "table restore",
                                                                         "cluster ok_to_stop"))
    named = set(re.findall(r"`(--\w+)", PAGE + RESPONSES))
    assert named and named <= set(re.findall(r"--\w+", known))


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
@pytest.mark.parametrize(("name", "unit"), [("kudu-storage@tserver", UNIT), ("kudu-storage-tserver@01", TSERVER_UNIT)],
                         ids=["one server", "several servers"])
def test_systemd_accepts_the_unit(tmp_path, name, unit):
    (path := tmp_path / f"{name}.service").write_text(unit.replace(PROGRAM, f'"{sys.executable}"'))
    done = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True)
    assert done.returncode == 0 and path.name not in done.stderr, done.stderr       # a bad setting is only a warning


def test_the_unit_starts_servers_that_pass_the_health_checks_and_exit_as_the_page_says(tmp_path):
    unit = configparser.ConfigParser(interpolation=None)
    unit.read_string(UNIT)
    master, tserver = reserve_address(), reserve_address()
    local = {"m1:7051,m2:7051,m3:7051": master, "0.0.0.0:7051": master, "0.0.0.0:7050": tserver,
             "/var/lib/kudu": str(tmp_path), "/etc/kudu": str(tmp_path),
             PROGRAM: f"{shlex.quote(sys.executable)} -m kudu_storage"}

    def localized(text):
        return re.sub("|".join(map(re.escape, local)), lambda found: local[found[0]], text)

    with ExitStack() as stack:
        servers = []
        for kind, name in (("tserver", str(tmp_path / "n")), ("master", f"@{master}")):
            systemd = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            systemd.bind(name.replace("@", "\0"))
            systemd.settimeout(60)
            flags = localized(FILES[f"/etc/kudu/{kind}.gflagfile"])
            assert set(re.findall(r"([\w.]+):\d+", flags)) == {"127.0.0.1"}
            (tmp_path / f"{kind}.gflagfile").write_text(flags)
            command = shlex.split(localized(unit["Service"]["ExecStart"]).replace("%i", kind))
            servers.append(stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True,
                                                                env={**os.environ, "NOTIFY_SOCKET": name})))
            stack.callback(servers[-1].kill)
            status = b"Not ready: it has not registered" if kind == "tserver" else b"Ready"
            while not systemd.recv(4096).startswith(b"READY=1\nSTATUS=" + status):
                pass
        wait_until(lambda: tserver in run_ours("tserver", "list", master).stdout, "the tablet server")
        run_script(SCRIPTS["Health checks"], SERVER=tserver)
        assert subprocess.run(command, capture_output=True).returncode == 1       # its directory is locked
        for server in servers:
            server.terminate()
            log = server.communicate()[1]
            assert server.returncode == 0 and "the server has stopped" in log and "ignor" not in log, log
        while systemd.recv(4096) != b"STATUS=Not ready: the server is stopping":
            pass
    assert run_ours("tserver", "status", tserver, "--timeout_ms=100").returncode == 1


def test_the_template_runs_several_servers_on_a_machine_that_can_be_rebooted_and_retired(tmp_path):
    """Three machines are three values of %H, each with its own directory and ports."""
    template = re.search(r"^ExecStart=(.*)", TSERVER_UNIT.replace("\\\n", " "), re.MULTILINE)[1]
    commands, processes = {}, {}
    with new_cluster("ours", 0) as cluster, ExitStack() as stack:
        masters, flagfile = cluster.master_addresses, tmp_path / "tserver.gflagfile"
        flagfile.write_text(FILES["/etc/kudu/tserver.gflagfile"].replace("m1:7051,m2:7051,m3:7051", masters))

        def start(machine, number):
            local = {"0.0.0.0:71%i": reserve_address(), "81%i": "0", "%i": number, "%H": machine,
                     "/var/lib/kudu": str(tmp_path / machine), "/etc/kudu": str(tmp_path),
                     PROGRAM: f"{shlex.quote(sys.executable)} -m kudu_storage"}
            command = commands.setdefault((machine, number), shlex.split(
                re.sub("|".join(map(re.escape, local)), lambda found: local[found[0]], template)))
            (tmp_path / machine / number).mkdir(parents=True, exist_ok=True)        # StateDirectory
            processes[machine, number] = stack.enter_context(subprocess.Popen(command))
            stack.callback(processes[machine, number].kill)

        def reboot():
            assert sorted(listed(cluster, "tserver", "machine,state")) == [
                *["a,MAINTENANCE_MODE"] * 4, "b,NONE", "c,NONE"]
            for number in numbers:
                processes["a", number].terminate()
            assert [processes["a", number].wait() for number in numbers] == [0] * 4
            write_events(cluster, range(10_000, 10_100))
            for number in numbers:
                start("a", number)

        numbers = ("01", "02", "03", "04")
        enable = " ".join(["enable --now", *(f"kudu-storage-tserver@{number}" for number in numbers)])
        run_script(SCRIPTS["Several tablet servers on one machine"], {enable: lambda: [start("a", n) for n in numbers]})
        for machine in "bc":
            start(machine, "01")
        wait_until(lambda: sorted(listed(cluster, "tserver", "machine")) == [*"aaaabc"], "the tablet servers")
        create_events(cluster)
        replicas = succeeds("table", "list", masters, "--list_tablets")
        assert sorted(replicas.count(uuid) for uuid in listed(cluster, "tserver", "uuid")) == [1, 1, 1, 1, 4, 4]
        # The only master shares the host, so it counts as part of the machine.
        script = SCRIPTS["Rebooting a machine"].replace("ok_to_stop", "ok_to_stop --allow_unreplicated")
        run_script(script, {"--host=a reboot": reboot}, MASTERS=masters, MACHINE="a")
        assert listed(cluster, "tserver", "state") == ["NONE"] * 6
        start("d", "01")
        wait_until(lambda: "d" in listed(cluster, "tserver", "machine"), "a fourth machine")
        disable = {enable.replace("enable", "disable"): lambda: [processes["a", n].terminate() for n in numbers]}
        run_script(SCRIPTS["Retiring a machine"], disable, MASTERS=masters, MACHINE="a")
        assert sorted(listed(cluster, "tserver", "machine")) == [*"bcd"]
        wait_for_ksck(cluster, "--checksum_scan")


@pytest.mark.interop
def test_kudus_master_lists_machines_for_the_doctor_and_the_rebalancer(monkeypatch):
    with new_cluster("real", 4) as cluster:
        masters = cluster.master_addresses
        create_events(cluster)
        monkeypatch.setattr(cluster, "_engine", find_engine("ours"))
        for server, machine in zip(cluster.tservers, "aabc", strict=True):
            cluster.restart(server, flags={"machine_name": machine})
        wait_for_ksck(cluster)
        assert "more than one voter on the machine a" in run_ours("cluster", "doctor", masters).stdout
        succeeds("cluster", "rebalance", masters)
        replicas = succeeds("table", "list", masters, "--list_tablets")
        assert [replicas.count(server.uuid) for server in cluster.tservers] == [2, 2, 4, 4]
        wait_until(lambda: run_ours("cluster", "doctor", masters).returncode == 0, "the doctor")


def test_a_rolling_restart_fails_no_write(cluster, tmp_path, monkeypatch):
    """All servers have one host, so `ssh` gets their addresses. It returns before the server has even stopped."""
    def restart_on_request(requests):
        while words := requests.readline().split():
            [server] = (server for server in cluster.servers if server.address == words[0])
            assert words[1:] == ["systemctl", "restart", f"kudu-storage@{server.kind}"]
            cluster.stop(server)
            cluster.restart(server, wait=False)

    os.mkfifo(pipe := tmp_path / "requests")
    (tmp_path / "ssh").write_text(f'#!/bin/sh\necho "$@" > {shlex.quote(str(pipe))}\n')
    (tmp_path / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    wait_for_ksck(cluster)
    before = [server.pid for server in cluster.servers]
    with SteadyWriter(cluster, "events", pause_s=0.1), open(os.open(pipe, os.O_RDWR)) as requests, \
            ThreadPoolExecutor() as pool:
        restarts = pool.submit(restart_on_request, requests)
        try:
            said = run_script(SCRIPTS["Rolling restart"].replace("{host}", "{address}"),
                              MASTERS=cluster.master_addresses)
        finally:
            pipe.write_text("\n")
        restarts.result()
    assert re.findall(r"leads (\d+)", said) == ["1"] * 4
    assert not set(before) & {server.pid for server in cluster.servers}
    assert listed(cluster, "tserver", "state") == ["NONE"] * 4


def test_a_certificate_is_replaced_and_the_reload_reopens_the_log(tmp_path):
    def write_files(directory, days):
        directory.mkdir()
        flags = rpc_flags(directory, dated("server", int(time.time()) + days * 86_400, authority), authority)
        return flags | {flag: str(Path(flags[flag]).rename(directory / name)) for flag, name in (
            ("rpc_certificate_file", "server.crt"), ("rpc_private_key_file", "server.key"))}

    def reload():
        [command] = set(re.findall(r"^ExecReload=(.*)", UNIT + TSERVER_UNIT, re.MULTILINE))
        subprocess.run(command.replace("$MAINPID", str(cluster.tservers[0].pid)).split(), check=True)

    authority, logs = dated("company", 2**32), tmp_path / "logs"
    logs.mkdir()
    with LocalCluster(1, master_flags=write_files(tmp_path / "new", 99), tserver_flags={
            **write_files(tmp_path / "tls", 9), "log_dir": str(logs), "logtostderr": False}) as cluster:
        masters, [log] = cluster.master_addresses, logs.iterdir()
        assert "expires" in succeeds("cluster", "doctor", masters)
        moved = logs.rename(tmp_path / "moved") / log.name
        reload()
        wait_until(lambda: "reloaded rpc_certificate_file" in moved.read_text(), "a log that cannot be reopened")
        wait_until(lambda: moved.read_text().count("cannot reopen the log") == 1, "the error")
        logs.mkdir()
        run_script(SCRIPTS["Replacing a certificate"], {"reload kudu-storage@tserver": reload}, MASTERS=masters,
                   NEW=str(tmp_path / "new"), TLS=str(tmp_path / "tls"))
        wait_until(lambda: log.exists() and "reloaded rpc_certificate_file" in log.read_text(), "the new log")
        assert succeeds("cluster", "doctor", masters).strip() == "The cluster is healthy."


def test_a_reload_does_not_end_a_server_that_starts_or_stops(tmp_path):
    def has_exited_after_sighup():
        server.send_signal(signal.SIGHUP)
        return server.poll() is not None

    address, log = reserve_address(), tmp_path / "master.log"
    os.mkfifo(flagfile := tmp_path / "flags")
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", "master", "run", f"--flagfile={flagfile}",
                           f"--rpc_bind_addresses={address}", f"--master_addresses={address}",
                           f"--fs_wal_dir={tmp_path / 'wal'}", f"--log_dir={tmp_path}"]) as server:
        try:
            with flagfile.open("w") as flags:       # the server is now reading its flags
                server.send_signal(signal.SIGHUP)
                flags.write("--webserver_enabled=false\n")
            wait_until(lambda: has_exited_after_sighup() or (log.exists() and "listens on" in log.read_text()))
            server.terminate()
            wait_until(has_exited_after_sighup)
            assert server.returncode == 0
        finally:
            server.kill()


def test_the_clusters_ca_is_rotated():
    with LocalCluster(1, flags={"rpc_encryption": "required"}) as cluster:
        create_events(cluster, 1)
        with SteadyWriter(cluster, "events", pause_s=0.1):
            assert "finished" in run_script(SCRIPTS["Rotating the cluster's CA"], MASTERS=cluster.master_addresses)
            cluster.restart(*cluster.servers)


def test_the_doctor_finds_a_healthy_cluster_healthy(cluster):
    wait_for_ksck(cluster)
    assert "healthy" in run_script(SCRIPTS["Responding to alerts"], MASTERS=cluster.master_addresses)


def test_all_tables_are_backed_up_and_one_is_restored(cluster, tmp_path):
    variables = {"MASTERS": cluster.master_addresses, "BACKUPS": str(tmp_path), "TABLE": "events"}
    assert "full backup of events" in run_script(BACKUP_SCRIPTS["Backing up all tables"], **variables)
    assert "incremental backup of events" in run_script(BACKUP_SCRIPTS["Backing up all tables"], **variables)
    with cluster.connect() as client:
        before = client.table("events")
        run_script(BACKUP_SCRIPTS["Replacing a table with its backup"], **variables)
        assert client.table("events.replaced").id == before.id and client.table("events").count() == before.count()
        client.delete_table("events")
        client.new_table_alterer(client.table("events.replaced")).rename("events").alter()
    wait_for_ksck(cluster)


def test_a_tablet_server_is_retired_and_a_new_one_gets_its_share(cluster):
    server = cluster.leader("events")
    with SteadyWriter(cluster, "events", pause_s=0.1):
        follow(SCRIPTS["Retiring a tablet server"], cluster, server)
        assert server.uuid not in listed(cluster, "tserver", "uuid")
        shutil.rmtree(server.folder)
        assert "balanced (moved 3 replicas)" in follow(SCRIPTS["Adding a tablet server"], cluster, server)
    wait_for_ksck(cluster)


def test_the_leader_master_is_retired_and_a_new_one_takes_its_address(cluster):
    master = cluster.leader()
    retired = master.uuid
    with SteadyWriter(cluster, "events", pause_s=0.1):
        follow(SCRIPTS["Retiring a master"], cluster, master)
        shutil.rmtree(master.folder)
        follow(SCRIPTS["Adding a master"], cluster, master)
    wait_for_ksck(cluster)
    assert listed(cluster, "master", "member_type") == ["VOTER"] * 3
    assert retired not in listed(cluster, "master", "uuid")


@pytest.mark.interop
def test_a_rolling_upgrade_from_kudu_fails_no_write(monkeypatch):
    cluster = new_cluster("real", 3, 3)
    cluster.engine = "ours"         # so that our modules are imported only once
    with cluster:
        create_events(cluster)
        assert "1.18.1" in listed(cluster, "tserver", "version")[0]
        monkeypatch.setattr(cluster, "_engine", find_engine("ours"))
        with SteadyWriter(cluster, "events", pause_s=0.1):
            for server in cluster.servers:
                script = re.sub("systemctl restart .*\n", SCRIPTS["From Kudu"], restart_script(server))
                follow(script, cluster, server)
        report = wait_for_ksck(cluster, "--checksum_scan")
        assert "all 6 server(s) checked" in report and "1.18.1" not in report
