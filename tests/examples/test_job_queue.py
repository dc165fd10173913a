"""examples/job_queue.py under gunicorn, with kills, reloads and time limits. No lease may be granted twice."""
import contextlib
import itertools
import os
import random
import signal
from pathlib import Path

import pytest
from support.waiting import wait_until
from support.web_servers import EXAMPLES, NO_RESPONSE, WebServer, running_clients

from kudu_storage import Tablet
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME

pytestmark = pytest.mark.real_time

WORKERS = 3
CLIENTS = range(4)
JOBS_PER_STEP = 10
TIME_LIMIT_S = 15       # It also covers a worker's start.


class Load:
    """Each client submits a job, leases one, and mostly finishes that."""

    def __init__(self, server: WebServer) -> None:
        self._server, self._numbers = server, itertools.count()
        self.submitted: list[str] = []
        self.leases: list[tuple[str, int]] = []
        self.finished: list[tuple[str, int]] = []

    def step(self, client: int) -> None:
        with contextlib.suppress(*NO_RESPONSE):
            number = next(self._numbers)
            status, _ = self._server.request("PUT", f"/jobs/{number}", b"job %d" % number)
            assert status in (201, 503)
            self.submitted += [str(number)] * (status == 201)
            self.work(abandons=number % 7 == 0)

    def work(self, *, abandons: bool = False) -> None:
        status, job = self._server.request("POST", "/leases")
        assert status in (200, 404, 503)
        if status == 200:
            assert job["body"] == f"job {job['id']}"
            self.leases.append(lease := (job["id"], job["attempt"]))
            if not abandons and self._server.request("DELETE", "/leases/{}/{}".format(*lease))[0] == 200:
                self.finished.append(lease)


@pytest.mark.parametrize("options", ["", "-k gevent"])
def test_each_job_is_finished_under_its_last_lease(tmp_path: Path, options: str) -> None:
    for name in "django", "gunicorn", "gevent":
        pytest.importorskip(name)
    choices, directory = random.Random(options), tmp_path / "data/jobs"
    faults = ["owner", "owner", "any", "reload", "time limit"]
    choices.shuffle(faults)

    def wait_for_jobs() -> None:
        count = len(load.finished) + JOBS_PER_STEP
        wait(lambda: len(load.finished) >= count, "jobs to be finished")

    arguments = ["gunicorn", "job_queue:app", "--pythonpath", str(EXAMPLES), "--workers", str(WORKERS), "--timeout",
                 str(TIME_LIMIT_S), "--bind", "127.0.0.1:{port}", "--no-control-socket", *options.split()]
    with WebServer(tmp_path, "gunicorn", arguments, LEASE_SECONDS="1") as server:
        load = Load(server)
        with running_clients(load.step, CLIENTS) as wait:
            wait_for_jobs()
            for fault in faults:
                print("fault:", fault)
                workers, owner = server.workers(WORKERS), server.lock_holder(directory / OWNER_LOCK_NAME)
                if fault == "reload":
                    server.reload(WORKERS)
                elif fault == "time limit":     # The others get timeouts, until the master has killed the owner.
                    os.kill(owner, signal.SIGSTOP)
                    wait(lambda: owner not in server.pids(), "the time limit")      # noqa: B023
                else:
                    server.kill_one(owner if fault == "owner" else choices.choice(workers))
                wait_for_jobs()
        with Tablet.open(directory, shared=True) as jobs:
            wait_until(lambda: load.work() or not jobs.scan(jobs["due"].is_not_null()).count(), "all jobs to be done")
            last_attempts = dict(jobs.scan(columns=["id", "attempt"]).read_all_tuples())
        assert server.request("PUT", f"/jobs/{load.submitted[0]}", b"again")[0] == 409
        assert server.request("DELETE", f"/leases/{load.submitted[0]}/0")[0] == 409
        server.stop(WORKERS)

    assert set(load.submitted) <= last_attempts.keys(), "jobs are lost"
    assert len(set(load.leases)) == len(load.leases), "a lease was granted twice"
    assert all(last_attempts[job_id] == attempt for job_id, attempt in load.finished)
    assert max(last_attempts.values()) > 1
