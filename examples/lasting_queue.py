"""A queue in a container whose disk does not last. Deploys may overlap or fail. docs/recovery.md explains it.

    QUEUE_ARCHIVE=s3://bucket/queue uvicorn lasting_queue:app
    curl --json '"Hello, Ada"' localhost:8000/messages
    curl -X POST localhost:8000/next                    # takes the oldest message that nobody has taken
"""
import os
import threading
from collections.abc import Callable
from typing import Annotated

from fastapi import Body, FastAPI

from kudu_storage import Log
from kudu_storage.errors import DirectoryOutdated

ATTEMPTS = 3


def open_queue() -> Log:
    return Log.open("data/queue", create=True, archive=os.environ["QUEUE_ARCHIVE"], archive_name="queue",
                    restore_if_missing=True)


app, queue, lock = FastAPI(), open_queue(), threading.Lock()


def on_latest[Result](change: Callable[[Log], Result]) -> Result:
    """Make a change. If another container has written since the log was opened, opening it again catches up."""
    global queue
    with lock:
        for _ in range(ATTEMPTS - 1):
            try:
                return change(queue)
            except DirectoryOutdated:
                queue.close()
                queue = open_queue()
        return change(queue)


@app.get("/ready")
def ready() -> bool:
    return True


@app.post("/messages")
def add(message: Annotated[str, Body()]) -> int:
    return on_latest(lambda log: log.append(message.encode()).wait().last.index)


@app.post("/next")
def take() -> str | None:
    def take_from(log: Log) -> str | None:
        with log.consumer("takers", timeout=0) as messages:
            if (entry := next(messages, None)) is None:
                return None
            messages.commit()
            return bytes(entry.payload).decode()

    return on_latest(take_from)
