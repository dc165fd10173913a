"""examples/lasting_queue.py goes through deploys under uvicorn, each on a new disk, with a real S3 server."""
import contextlib
import itertools
import json
import random
import signal
import time

import pytest
from pyarrow.fs import FileSystem
from support.effort import tries
from support.servers.s3 import limited_address, minio, s3_address
from support.web_servers import WebServer, uvicorn

from kudu_storage import archive

pytestmark = pytest.mark.real_time
KINDS = ("stop first", "overlap", "overlap with writes", "fail", "fail after a write", "kill")


@pytest.fixture
def url(tmp_path, monkeypatch):
    pytest.importorskip("fastapi")
    (tmp_path / "minio").mkdir()
    with minio(tmp_path / "minio") as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        yield limited_address(monkeypatch, port, "bucket/queue")


def test_deploys_lose_no_message_and_repeat_none(tmp_path, url, record_property):
    luck, numbers, containers = random.Random(1), itertools.count(), itertools.count()
    waiting, starts_s = [], []      # the messages that were acknowledged and not taken

    def start():
        (disk := tmp_path / f"container-{next(containers)}").mkdir()
        began = time.monotonic()
        server = running.enter_context(WebServer(disk, "queue", uvicorn("lasting_queue"), QUEUE_ARCHIVE=url))
        server.get("/ready")
        starts_s.append(round(time.monotonic() - began, 2))
        return server

    def take(server):
        assert server.request("POST", "/next") == (200, waiting.pop(0) if waiting else None)

    def serve(server):
        for _ in range(luck.randint(1, 3)):
            waiting.append(f"message {next(numbers)}")
            assert server.request("POST", "/messages", json.dumps(waiting[-1]).encode())[0] == 200
        for _ in range(luck.randint(0, 3)):
            take(server)

    def stop(server):
        server.process.terminate()
        assert server.wait() in (0, -signal.SIGTERM) and "Traceback" not in server.output(), server.output()

    with contextlib.ExitStack() as running:
        serve(old := start())
        for kind in itertools.islice(itertools.cycle(KINDS), tries(20)):
            if kind == "stop first":
                stop(old)
            new = start()
            if kind == "overlap with writes":
                for server in old, new, old:
                    serve(server)
            if kind == "fail after a write":
                serve(new)
            if kind.startswith("fail"):
                new.kill() if kind == "fail" else stop(new)
                serve(old)
                continue
            if kind == "kill":      # The start of the new one has made it archive everything.
                old.kill()
            serve(new)
            if kind.startswith("overlap"):
                stop(old)
            old = new
        while waiting:
            take(old)
        take(old)
        stop(old)
    record_property("starts_s", starts_s)
    assert not archive.expire(url, keep=2)[0].problems and len(archive.list_backups(url)) == 1
    assert [(report.count, report.problems) for report in archive.check(url)] == [(next(numbers), ())]
