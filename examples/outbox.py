"""An outbox for gunicorn: requests store messages, and one worker delivers them. docs/web_servers.md explains it.

    gunicorn -w 4 outbox:app                            # reads gunicorn.conf.py, which starts deliver() in each worker
    curl -d 'Hello, Ada' localhost:8000
    curl localhost:8000                                 # the number of messages that are not delivered yet

The variable OUTBOX_ARCHIVE can name an archive for the log, which docs/recovery.md explains.
"""
import json
import logging
import os
import sqlite3
import time
from contextlib import closing
from wsgiref.types import StartResponse, WSGIEnvironment

from kudu_storage import Log
from kudu_storage.errors import LogClosed

MESSAGE_BYTES_MAX = 1 << 20
RETRY_S = 1

log = Log.open("data/outbox", create=True, shared=True, auto_gc=True, when_full="wait",
               archive=os.environ.get("OUTBOX_ARCHIVE"))
log.consumer("delivery").close()        # Create it before the first append, so that log GC keeps its entries.


def app(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    length = int(environ.get("CONTENT_LENGTH") or 0)
    if environ["REQUEST_METHOD"] != "POST":
        status, body = "200 OK", {"pending": log.consumers()["delivery"].lag}
    elif not 0 < length <= MESSAGE_BYTES_MAX or len(message := environ["wsgi.input"].read(length)) < length:
        status, body = "400 Bad Request", {"error": f"send 1 to {MESSAGE_BYTES_MAX} bytes, with their Content-Length"}
    else:
        status, body = "202 Accepted", {"index": log.append(message).wait().last.index}
    start_response(status, [("Content-Type", "application/json")])
    return [json.dumps(body).encode()]


def send(index: int, timestamp: int, message: bytes) -> None:
    """Store a message in the recipient's database, unless that has it. A restored log can use an index again."""
    with closing(sqlite3.connect("data/inbox.db")) as inbox, inbox:
        inbox.execute("create table if not exists messages (log_index, log_time, body, unique (log_index, log_time))")
        inbox.execute("insert or ignore into messages values (?, ?, ?)", (index, str(timestamp), message))


def deliver() -> None:
    """Wait until no other worker is delivering, and then deliver messages until this process ends."""
    while True:
        try:
            with log.consumer("delivery") as messages:
                for entry in messages:
                    send(entry.index, entry.timestamp, bytes(entry.payload))
                    messages.commit()
        except LogClosed:       # The worker is exiting.
            return
        except Exception:
            logging.exception("cannot deliver a message; trying again in %s s", RETRY_S)
            time.sleep(RETRY_S)
