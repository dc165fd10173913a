"""examples/node_service.py as three copies under TLS, through kills, lost directories and partitions.

Clients contend for a few keys, and also write keys of their own that nobody overwrites. Porcupine checks the history.
"""
import contextlib
import itertools
import json
import random
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from soak.namespaces.network import ISOLATED, Network, unavailable_because
from soak.tablet_servers.history import ABSENT, NoChecker, Operation, checker, require_linearizable
from support.ports import reserve_node_address
from support.rpc.authority import Authority
from support.waiting import wait_until
from support.web_servers import NO_RESPONSE, WebServer, running_clients, uvicorn

import kudu_storage.client as kudu
from kudu_servers.node.settings import master_address
from kudu_storage import Tls
from kudu_storage.fs.files.kinds import NODE_LOCK

pytestmark = pytest.mark.real_time

NAMES = "abc"
CLIENTS = range(6)
WORKER_COUNT = 2
SHARED_KEYS = range(3)
WRITES_PER_STEP = 10
NEVER = 2**62
UVICORN = uvicorn("node_service", "--workers", str(WORKER_COUNT), "--timeout-worker-healthcheck", "60")


class Service(dict):
    """The copies by name, on the loopback or on these hosts."""

    def __init__(self, directory, hosts=None):
        self.directory, self._authority = directory, Authority(directory / "ca")
        self.peers = {name: f"{hosts[name].name}:7050" if hosts else reserve_node_address() for name in NAMES}
        for name in NAMES:
            place = {"host": hosts[name].ip, "enter": hosts[name].enter} if hosts else {}
            self[name] = WebServer(directory, name, UVICORN, **place, NODE_NAME=name, NODE_PEERS=json.dumps(self.peers),
                                   NODE_TLS=json.dumps(self._tls(f"db-{name}").arguments))
        self._client_tls = self._tls("test")

    def _tls(self, name):
        certificate, key = self._authority.issue(name)
        return Tls(certificate=certificate, key=key, ca=self._authority.certificate_path, members="db-*")

    @contextlib.contextmanager
    def running(self):
        with self["a"], self["b"], self["c"]:
            self.wait_until_healthy()
            yield self
            self.check_output()

    def check_output(self):
        for server in self.values():
            assert "Traceback" not in server.output(), server.output()

    def wait_until_healthy(self):
        for server in self.values():
            wait_until(lambda server=server: server.get("/readyz")["failures_survived"] == 1, "a healthy group")

    def status(self, name, holds):
        """Wait until a copy's status fulfills a condition, and return it."""
        def ask():
            with contextlib.suppress(ConnectionRefusedError):
                code, status = self[name].request("GET", "/readyz")
                assert code == 503 or status["is_ready"]
                return holds(status) and status

        return wait_until(ask, f"another status of {name}")

    def roles(self):
        """Return the names, beginning with that of the table's leader."""
        with kudu.connect(list(map(master_address, self.peers.values())), tls=self._client_tls) as client:
            def leader():
                (token,) = client.table("values").scan_token_builder().build()
                return next((f"{one.ts().hostname()}:{one.ts().port()}" for one in token.tablet().replicas()
                             if one.is_leader()), None)

            address = wait_until(leader, "a leader")
        return sorted(NAMES, key=lambda name: self.peers[name] != address)


class Load:
    """Clients that each use one copy, and record what they see. No value is written twice."""

    def __init__(self, service):
        self._service, self._numbers = service, itertools.count(len(SHARED_KEYS))
        self._choices = {client: random.Random(client) for client in CLIENTS}
        self._last_read = {}
        self._may_go_on, self._busy = threading.Event(), {client: threading.Lock() for client in CLIENTS}
        self._may_go_on.set()
        self.history = []
        self.acknowledged = {name: [] for name in NAMES}        # the writes, by the copy that took them

    def step(self, client):
        choices, number = self._choices[client], next(self._numbers)
        key = choices.choice(SHARED_KEYS)
        arguments = choices.choice([(key,), (key, number), (key, number, self._last_read.get(key)), (number, number)])
        self._may_go_on.wait()
        with self._busy[client]:
            wait_until(lambda: self.call(client, *arguments) is not None, "a copy to listen")

    @contextlib.contextmanager
    def paused(self):
        with contextlib.ExitStack() as stack:
            stack.callback(self._may_go_on.set)
            self._may_go_on.clear()
            for lock in self._busy.values():
                stack.enter_context(lock)
            yield

    def write_marker(self):
        key = next(self._numbers)
        wait_until(lambda: self.call(0, key, key) == 200, "a marker to be written")
        return key

    def call(self, client, key, value=None, expected=None):
        """Read, write or swap. Return the response's status, or None if the copy does not listen."""
        name, began = NAMES[client % len(NAMES)], time.monotonic_ns()
        change = value and json.dumps({"value": str(value), "expect": expected and str(expected)}).encode()
        try:
            code, body = self._service[name].request("PUT" if change else "GET", f"/values/{key}", change)
        except ConnectionRefusedError:
            return None
        except NO_RESPONSE:
            code, body = 503, {}
        ended = time.monotonic_ns()
        assert code in (200, 404, 409, 503), body
        if code == 503:
            if change:
                kind = "maybe swap" if expected else "upsert"
                self.history.append(Operation(client, kind, key, value, False, began, NEVER, expected or ABSENT))
        elif change and code == 200:
            kind = "swap" if expected else "upsert"
            self.history.append(write := Operation(client, kind, key, value, False, began, ended, expected or ABSENT))
            self.acknowledged[name].append(write)
        else:
            found = int(body.get("value", ABSENT))
            assert found != expected
            self._last_read[key] = found or None
            self.history.append(Operation(client, "read", key, found, False, began, ended))
        return code

    def wait_for_writes(self, wait, names=NAMES):
        """Wait until each of these copies has acknowledged further writes."""
        now = time.monotonic_ns()
        wait(lambda: all(sum(write.began > now for write in self.acknowledged[name]) >= WRITES_PER_STEP
                         for name in names), f"writes through {names}")

    def own_keys(self):
        return [write.key for writes in self.acknowledged.values() for write in writes if write.key not in SHARED_KEYS]

    def check(self):
        """Each copy's own replica has each acknowledged key, and the history with last reads is linearizable."""
        for client, name in enumerate(NAMES):
            for key in SHARED_KEYS:
                wait_until(lambda client=client, key=key: self.call(client, key) == 200, "a last read")
            for key in self.own_keys():
                assert self._service[name].get(f"/values/{key}?consistency=local") == {"value": str(key)}
        # A write without a response that nobody has seen may come last of all. Each would double the checker's search.
        seen = {one.value for one in self.history if one.kind == "read"}
        assert {"read", "swap", "upsert"} <= {one.kind for one in self.history}
        require_linearizable([one for one in self.history if one.ended != NEVER or one.value in seen],
                             self._service.directory)


@pytest.fixture(autouse=True)
def fastapi():
    pytest.importorskip("fastapi")


@pytest.fixture
def porcupine():
    try:
        checker()
    except NoChecker as error:
        pytest.skip(str(error))


def test_one_copy_needs_no_variables(tmp_path):
    with WebServer(tmp_path, "alone", UVICORN) as server:
        assert list(server.get("/readyz")["members"]) == ["local"]
        swap = b'{"value": "blue", "expect": "red"}'
        assert server.request("GET", "/values/color")[0] == server.request("PUT", "/values/color", swap)[0] == 404
        assert server.request("PUT", "/values/color", b'{"value": "red"}') == (200, {"value": "red"})
        assert server.request("PUT", "/values/color", swap) == (200, {"value": "blue"})
        assert server.request("PUT", "/values/color", swap) == (409, {"value": "blue"})
        assert server.request("GET", "/values/color?consistency=local") == (200, {"value": "blue"})
        server.stop(WORKER_COUNT)


def test_a_copy_that_waits_for_the_others_says_so_and_can_be_stopped(tmp_path):
    service = Service(tmp_path)
    with service["a"] as server:
        status = service.status("a", lambda status: "once all of its nodes run" in status["problems"][-1])
        assert not status["is_ready"]
        server.stop(WORKER_COUNT)


@pytest.mark.usefixtures("porcupine")
def test_no_write_is_lost_although_each_copy_is_killed_and_loses_its_directory(tmp_path):
    with Service(tmp_path).running() as service:
        load = Load(service)
        with running_clients(load.step, CLIENTS) as wait:
            load.wait_for_writes(wait)
            for name in service.roles():
                service.check_output()
                service[name].kill()
                shutil.rmtree(tmp_path / "data" / name)
                load.wait_for_writes(wait, NAMES.replace(name, ""))
                service[name].start()
                service[name].get("/readyz")        # A rollout waits for no more than this.
            load.wait_for_writes(wait)
            for name in service.roles()[:2]:
                server = service[name]
                server.workers(WORKER_COUNT)
                server.kill_one(server.lock_holder(Path(NODE_LOCK.path(str(tmp_path / "data" / name)))))
                load.wait_for_writes(wait)
                service.wait_until_healthy()
        load.check()


def _partition_a_service(directory):
    """Runs in namespaces of its own. The clients reach all copies throughout."""
    network = Network(directory)
    hosts = {name: network.add_host(f"host-{name}") for name in NAMES}

    @contextlib.contextmanager
    def cut(what, links):
        """The first copy of each pair receives nothing from the second."""
        # A worker reads locally only if its copy has the worker's last write. The marker follows all of those.
        with load.paused():
            marker = load.write_marker()
            for server in service.values():
                server.get(f"/values/{marker}?consistency=local")
            tables = [(hosts[to], network.drop_packets(hosts[to], [hosts[sender]])) for to, sender in links]
            began = time.monotonic_ns()
        yield began
        healed = time.monotonic_ns()
        for host, table in tables:
            network.pass_packets(host, table)
        service.wait_until_healthy()
        load.wait_for_writes(wait)
        print(f"{what}: cut for {(healed - began) / 1e9:.1f} s; the longest pauses of writes in seconds:",
              {name: _longest_pause_s(writes, began) for name, writes in load.acknowledged.items()}, flush=True)

    def isolate(what, lone, others, links):
        known = load.own_keys()[0]
        with cut(f"{what}, {lone}", links) as began:
            load.wait_for_writes(wait, others)
            problem = f"Node {lone} does not respond"
            for name in others:
                status = service.status(name, lambda status: status["is_ready"] and not status["failures_survived"])
                assert status["is_available"] and problem in status["problems"][0], status
            status = service.status(lone, lambda status: not status["is_available"])
            assert not status["is_ready"] and len(status["problems"]) >= len(others), status
            for _ in range(10 * WORKER_COUNT):
                assert service[lone].request("GET", f"/values/{known}?consistency=local")[1] == {"value": str(known)}
            assert service[lone].request("GET", f"/values/{known}")[0] == 503
            assert not [write for write in load.acknowledged[lone] if write.began > began]

    with Service(directory, hosts).running() as service:
        load = Load(service)
        with running_clients(load.step, CLIENTS) as wait:
            load.wait_for_writes(wait)
            for what, role, is_deaf, is_mute in [("the leader is isolated", 0, True, True),
                                                 ("a follower is isolated", 1, True, True),
                                                 ("the leader receives nothing", 0, True, False),
                                                 ("nobody receives from the leader", 0, False, True)]:
                others = NAMES.replace(lone := service.roles()[role], "")
                isolate(what, lone, others, [(lone, other) for other in others if is_deaf]
                        + [(other, lone) for other in others if is_mute])
            leader, follower, third = service.roles()
            with cut(f"{follower} receives nothing from the leader, {leader}", [(follower, leader)]):
                status = service.status(follower, lambda status: not status["is_ready"])
                assert f"Node {leader} does not respond" in status["problems"][0], status
                load.wait_for_writes(wait, third)
        load.check()


def _longest_pause_s(writes, since):
    times = [since, *sorted(write.ended for write in writes if write.ended > since)]
    return round(max(later - earlier for earlier, later in itertools.pairwise(times)) / 1e9, 1)


@pytest.mark.usefixtures("porcupine")
def test_a_majority_goes_on_through_partitions_and_the_rest_reads_locally(tmp_path):
    if reason := unavailable_because():
        pytest.skip(reason)
    program = (f"import pathlib, runpy, sys; sys.path.append({str(Path(__file__).parents[1])!r})\n"
               f"runpy.run_path({__file__!r})['_partition_a_service'](pathlib.Path(sys.argv[1]))")
    subprocess.run([*ISOLATED, sys.executable, "-c", program, tmp_path], check=True)
