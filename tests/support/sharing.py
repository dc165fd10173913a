"""For the tests of `shared=True`. A second opening in one process is a guest, just as another process is."""
import contextlib
import threading

import kudu_storage.client as kudu
from kudu_storage._native.tablet import take_messages
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.guest_server import GuestServer
from kudu_storage.embedded.shared.messages import ERROR, RESULT


def people_schema():
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("name", kudu.string)
    return builder.build()


def is_owner(opened) -> bool:
    return "owned by this process" in repr(opened)


def public_names(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")}


class Watched:
    """Notes the names that a test uses of an object."""

    def __init__(self, target) -> None:
        vars(self).update(target=target, used=set())

    def __getattr__(self, name):
        self.used.add(name)
        return getattr(self.target, name)

    def __setattr__(self, name, value):
        setattr(self.target, name, value)


@contextlib.contextmanager
def responses_lost(monkeypatch):
    """The next response is lost, with all later ones on its connection. Yields an event that is set by then."""
    send, was_lost = UnixConnection.send, threading.Event()

    def send_or_lose(connection, data):
        kind, request_id, _ = take_messages(bytearray(data))[0] if data else (0, 0, 0)
        if request_id and kind in (RESULT, ERROR) and connection in (muted or {connection}):
            muted.add(connection)
            was_lost.set()
        else:
            send(connection, data)

    muted = set()
    with monkeypatch.context() as patch:
        patch.setattr(UnixConnection, "send", send_or_lose)
        yield was_lost


@contextlib.contextmanager
def owner_stopped(monkeypatch):
    start, continues = GuestServer._start, threading.Event()
    monkeypatch.setattr(GuestServer, "_start", lambda *arguments: continues.wait() and start(*arguments))
    try:
        yield
    finally:
        continues.set()
