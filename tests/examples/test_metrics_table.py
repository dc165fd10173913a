"""examples/metrics_table.py under uvicorn, with load, a reload and SIGKILL. Each acknowledged sample must be stored.

A sample that was written twice would be rejected as a duplicate, so the clients would get a 409.
"""
import contextlib
import itertools
import json
import os
import random
import signal
from pathlib import Path

import pytest
from support.web_servers import NO_RESPONSE, WebServer, running_clients, uvicorn

from kudu_storage import Tablet
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME

pytestmark = pytest.mark.real_time

WORKERS = 3
CLIENTS = range(4)
BATCH = 10
BATCHES_PER_READ = 5


@pytest.fixture(autouse=True)
def libraries() -> None:
    pytest.importorskip("fastapi")
    pytest.importorskip("duckdb")


def samples(batch: int) -> bytes:
    return json.dumps([{"time": time, "value": time} for time in range(batch * BATCH, (batch + 1) * BATCH)]).encode()


def summary(batch: int) -> dict[str, float]:
    first, last = batch * BATCH, (batch + 1) * BATCH - 1
    return {"time": first, "count": BATCH, "min": first, "mean": (first + last) / 2, "max": last}


class Load:
    """Each client writes batches to its own metric, and checks that any worker then returns them."""

    def __init__(self, server: WebServer) -> None:
        self._server = server
        self._batches = {client: itertools.count() for client in CLIENTS}
        self.acknowledged: dict[int, set[int]] = {client: set() for client in CLIENTS}
        self.readers: list[int] = []

    def step(self, client: int) -> None:
        with contextlib.suppress(*NO_RESPONSE):
            for batch in itertools.islice(self._batches[client], BATCHES_PER_READ):
                assert self._server.request("POST", f"/metrics/{client}", samples(batch)) == (200, {"written": BATCH})
                self.acknowledged[client].add(batch)
            self.check(client)
            self.readers.append(client)

    def check(self, client: int) -> None:
        status, intervals = self._server.request("GET", f"/metrics/{client}?step={BATCH}")
        assert status == 200, intervals
        stored = {interval["time"] // BATCH for interval in intervals}
        assert intervals == [summary(batch) for batch in sorted(stored)]
        assert stored >= self.acknowledged[client]


def test_each_sample_is_written_once_although_workers_are_killed(tmp_path: Path) -> None:
    choices = random.Random(0)
    faults = ["owner", "owner", "owner", "any", "reload"]
    choices.shuffle(faults)

    def wait_for_reads() -> None:
        first = len(load.readers)
        wait(lambda: set(load.readers[first:]) == set(CLIENTS), "each client to write and read")

    # By default, uvicorn abandons a reload if a worker needs more than five seconds to start.
    arguments = uvicorn("metrics_table", "--workers", str(WORKERS), "--timeout-worker-healthcheck", "45")
    with WebServer(tmp_path, "uvicorn", arguments) as server:
        server.get("/metrics/none")
        load = Load(server)
        with running_clients(load.step, CLIENTS) as wait:
            wait_for_reads()
            for fault in faults:
                print("fault:", fault)
                workers = server.workers(WORKERS)
                if fault == "reload":
                    server.reload(WORKERS)
                elif fault == "any":
                    server.kill_one(choices.choice(workers))
                else:
                    server.kill_one(server.lock_holder(tmp_path / "data/metrics" / OWNER_LOCK_NAME))
                wait_for_reads()
        for client in CLIENTS:
            load.check(client)
        server.stop(WORKERS)

    with Tablet.open(tmp_path / "data/metrics") as metrics:
        stored = set(metrics.scanner())
    assert stored >= {(str(client), sample["time"], sample["value"]) for client in CLIENTS
                      for batch in load.acknowledged[client] for sample in json.loads(samples(batch))}


def test_the_event_loop_runs_while_requests_wait_for_the_owner(tmp_path: Path) -> None:
    with WebServer(tmp_path, "owner", uvicorn("metrics_table")) as owner:
        owner.get("/metrics/load")
        with WebServer(tmp_path, "guest", uvicorn("metrics_table")) as guest, \
                guest.connect() as writer, guest.connect() as reader:
            guest.get("/openapi.json")
            assert owner.request("POST", "/metrics/load", samples(0))[0] == 200
            owner.process.send_signal(signal.SIGSTOP)
            os.waitpid(owner.process.pid, os.WUNTRACED)
            writer.request("POST", "/metrics/load", samples(1), {"Content-Type": "application/json"})
            reader.request("GET", f"/metrics/load?end={BATCH}")
            for _ in range(20):
                assert guest.request("GET", "/openapi.json")[0] == 200
            owner.kill()
            assert guest.response(writer) == (200, {"written": BATCH})
            assert guest.response(reader) == (200, [summary(0)])

            old_and_new = b'[{"time": 0, "value": 7}, {"time": 20, "value": 7}]'
            status, body = guest.request("POST", "/metrics/load", old_and_new)
            assert (status, len(body["errors"])) == (409, 1)
            assert [interval["max"] for interval in guest.get(f"/metrics/load?step={BATCH}")] == [9, 19, 7]
