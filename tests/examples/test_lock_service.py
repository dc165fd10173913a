"""examples/lock_service.py as three uvicorn processes, under load and SIGKILL. Porcupine checks the history.

To the checker, a lock is a register that holds its owner's number, and acquiring and releasing are compare-and-swaps.
"""
import json
import random
import runpy
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from soak.tablet_servers.history import ABSENT, NoChecker, Operation, checker, require_linearizable
from support.ports import reserve_address
from support.waiting import wait_until
from support.web_servers import EXAMPLES, NO_RESPONSE, WebServer, running_clients, uvicorn

pytestmark = pytest.mark.real_time

MEMBERS = ("a", "b", "c")
CLIENTS = range(1, 7)
LOCKS = range(3)
GRANTS_PER_STEP = 30
NEVER = 2**62


class Service:
    def __init__(self, directory: Path) -> None:
        peers = json.dumps({member: reserve_address() for member in MEMBERS})
        self.servers = {member: WebServer(directory, member, uvicorn("lock_service"), MEMBER=member, PEERS=peers)
                        for member in MEMBERS}

    @property
    def running(self) -> set[str]:
        return {member for member, server in self.servers.items() if server.process is not None}

    def start(self, *members: str) -> None:
        for member in members:
            self.servers[member].start()
        for member in members:
            self.servers[member].get("/raft/status")

    def kill(self, *members: str) -> None:
        for member in members:
            self.servers[member].process.kill()
        for member in members:
            self.servers[member].wait()

    def leader(self) -> str:
        return self.servers[MEMBERS[0]].get("/raft/status")["leader"]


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
        self._choices = {client: random.Random(client) for client in CLIENTS}
        self._held: dict[int, int] = {}     # the lock that a client holds, or may hold

    def step(self, client: int) -> None:
        choices = self._choices[client]
        if (lock := self._held.pop(client, None)) is not None:
            method = "DELETE"
        else:
            method, lock = choices.choice(["PUT", "PUT", "GET", "DELETE"]), choices.choice(LOCKS)
        if self.call(client, choices.choice(MEMBERS), method, lock) in (client, None):
            self._held[client] = lock

    def call(self, client: int, member: str, method: str, lock: int) -> int | None:
        """Make one request, and return the lock's owner, or None if the response does not say."""
        expected, value = (ABSENT, client) if method == "PUT" else (client, ABSENT)
        path = f"/locks/{lock}" + f"/{client}" * (method != "GET")
        began = time.monotonic_ns()
        try:
            code, body = self._service.servers[member].request(method, path)
        except ConnectionRefusedError:
            return None
        except NO_RESPONSE:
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
            members = [grant.member for grant in load.grants[first:]]
            return len(members) >= GRANTS_PER_STEP and set(members) >= service.running

        wait(has_progressed, "locks to be granted")

    faults = random.Random(0)
    with running_clients(load.step, CLIENTS) as wait:
        wait_for_grants()
        for fault in ("leader", 1, "leader", 2, 1, 3):
            victims = [service.leader()] if fault == "leader" else faults.sample(MEMBERS, fault)
            print("killing", *victims)
            service.kill(*victims)
            if len(victims) == 1:
                wait_for_grants()
            service.start(*victims)
            wait_for_grants()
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
