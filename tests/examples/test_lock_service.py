"""examples/lock_service.py as three uvicorn processes, under load and SIGKILL. Porcupine checks the history.

To the checker, a lock is a register that holds its owner's number, and acquiring and releasing are compare-and-swaps.
"""
from __future__ import annotations

import contextlib
import http.client
import json
import os
import random
import runpy
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
from soak.tablet_servers.history import ABSENT, NoChecker, Operation, checker, require_linearizable
from support.ports import reserve_address, reserve_port
from support.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.real_time

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
MEMBERS = ("a", "b", "c")
CLIENTS = range(1, 7)
LOCKS = range(3)
GRANTS_PER_STEP = 30
NEVER = 2**62


class Service:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._peers = json.dumps({member: reserve_address() for member in MEMBERS})
        self._ports = {member: reserve_port() for member in MEMBERS}
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, *members: str) -> None:
        for member in members:
            with (self._directory / f"{member}.log").open("ab") as log:
                self.running[member] = subprocess.Popen(
                    [sys.executable, "-m", "uvicorn", "lock_service:app", "--app-dir", EXAMPLES, "--no-access-log",
                     "--host", "127.0.0.1", "--port", str(self._ports[member])],
                    cwd=self._directory, stdout=log, stderr=log,
                    env={**os.environ, "MEMBER": member, "PEERS": self._peers,
                         "PYTHONPATH": os.pathsep.join(filter(None, sys.path))})
        for member in members:
            wait_until(lambda member=member: self._status(member), f"member {member} to be ready")

    def kill(self, *members: str) -> None:
        for member in members:
            self.running[member].kill()
        for member in members:
            self.running.pop(member).wait()

    def leader(self) -> str:
        return wait_until(lambda: self._status(MEMBERS[0]), "a leader")["leader"]

    def _status(self, member: str) -> dict[str, Any] | None:
        assert self.running[member].poll() is None, (self._directory / f"{member}.log").read_text()
        with contextlib.suppress(ConnectionRefusedError):
            code, status = self.request(member, "GET", "/raft/status")
            return status if code == 200 else None
        return None

    def request(self, member: str, method: str, path: str) -> tuple[int, Any]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._ports[member], timeout=WAIT_S)) as server:
            server.request(method, path)
            response = server.getresponse()
            body = response.read()
        assert response.status != 500, (self._directory / f"{member}.log").read_text()
        return response.status, json.loads(body)


class Grant(NamedTuple):
    lock: int
    token: int
    member: str
    began: int
    ended: int


class Load:
    """Clients that contend for a few locks through random members, and record what they see."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self.history: list[Operation] = []
        self.grants: list[Grant] = []
        self.stopping = threading.Event()

    def run_client(self, client: int) -> None:
        choices = random.Random(client)
        while not self.stopping.is_set():
            lock = choices.choice(LOCKS)
            owner = self.call(client, choices.choice(MEMBERS), choices.choice(["PUT", "PUT", "GET", "DELETE"]), lock)
            while owner in (client, None) and not self.stopping.is_set():      # It holds the lock, or it may.
                owner = self.call(client, choices.choice(MEMBERS), "DELETE", lock)

    def call(self, client: int, member: str, method: str, lock: int) -> int | None:
        """Make one request, and return the lock's owner, or None if the response does not say."""
        expected, value = (ABSENT, client) if method == "PUT" else (client, ABSENT)
        began = time.monotonic_ns()
        try:
            code, body = self._service.request(member, method, f"/locks/{lock}" + f"/{client}" * (method != "GET"))
        except ConnectionRefusedError:
            return None
        except (ConnectionError, http.client.HTTPException):
            code, body = 503, {"maybe_applied": True}
        ended = time.monotonic_ns()
        if code == 503:
            if method != "GET" and body["maybe_applied"]:
                self.history.append(Operation(client, "maybe swap", lock, value, False, began, NEVER, expected))
            return None
        owner = int(body["owner"] or ABSENT)
        if method == "GET" or code == 409:
            assert code == 200 if method == "GET" else owner != expected, (method, client, body)
            self.history.append(Operation(client, "read", lock, owner, False, began, ended))
        else:
            assert (code, owner) == (200, value)
            self.history.append(Operation(client, "swap", lock, value, False, began, ended, expected))
            if method == "PUT":
                self.grants.append(Grant(lock, body["token"], member, began, ended))
        return owner


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    pytest.importorskip("fastapi")
    service = Service(tmp_path)
    try:
        service.start(*MEMBERS)
        yield service
    finally:
        service.kill(*service.running)


@pytest.fixture
def porcupine() -> None:
    try:
        checker()
    except NoChecker as error:
        pytest.skip(str(error))


@pytest.mark.usefixtures("porcupine")
def test_the_history_is_linearizable_although_members_are_killed(service: Service, tmp_path: Path) -> None:
    load = Load(service)

    def wait_for_grants() -> None:
        """Wait until each running member has granted further locks."""
        first = len(load.grants)

        def has_progressed() -> bool:
            assert not [client.result() for client in clients if client.done()]
            members = [grant.member for grant in load.grants[first:]]
            return len(members) >= GRANTS_PER_STEP and set(members) >= set(service.running)

        wait_until(has_progressed, "locks to be granted")

    with ThreadPoolExecutor(len(CLIENTS)) as pool:
        clients = [pool.submit(load.run_client, client) for client in CLIENTS]
        try:
            wait_for_grants()
            for fault in ("leader", 1, "leader", 2, 1, 3):
                victims = [service.leader()] if fault == "leader" else random.sample(MEMBERS, fault)
                print("killing", *victims)
                service.kill(*victims)
                if len(victims) == 1:
                    wait_for_grants()
                service.start(*victims)
                wait_for_grants()
        finally:
            load.stopping.set()
    for client in clients:
        client.result()
    for member in MEMBERS:
        for lock in LOCKS:
            wait_until(lambda member=member, lock=lock: load.call(0, member, "GET", lock), "a last read")

    require_linearizable(load.history, tmp_path)
    assert len({grant.token for grant in load.grants}) == len(load.grants)
    for lock in LOCKS:
        latest_began = 0
        for grant in sorted(grant for grant in load.grants if grant.lock == lock):
            assert grant.ended > latest_began, f"{grant} ended before a grant with a lower token began"
            latest_began = max(latest_began, grant.began)


def test_a_snapshot_restores_the_owners_and_their_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    """The load above does not write enough log for a snapshot."""
    pytest.importorskip("fastapi")
    monkeypatch.setenv("MEMBER", "a")
    locks_class = runpy.run_path(str(EXAMPLES / "lock_service.py"))["Locks"]
    locks, restored = locks_class(), locks_class()
    locks.apply(SimpleNamespace(index=7, payload=b'["acquire", "printer", "ada"]'))
    restored.restore(locks.snapshot())
    assert restored.query(b"printer") == {"owner": "ada", "token": 7}
