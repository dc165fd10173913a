"""A replica's status and Prometheus metrics, as applications that mount in an ASGI or a WSGI server.

They serve requests whose path ends with `/status`, `/live` or `/metrics`, so they work under any prefix.
"""
import asyncio
import dataclasses
import json
from collections.abc import Awaitable, Callable, Iterator
from enum import Enum
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from consensus.raft.effects import Role
from consensus.replica.status import Life, ReplicaStatus
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import ReplicaClosed, Timeout, WrongLoop
lazy from consensus.replica.replica import RaftReplica

_TIMEOUT_S: Final = 5.0         # for the replica's event loop, if it runs in another thread
_TEXT: Final = "text/plain; charset=utf-8"
_PROMETHEUS_TEXT: Final = "text/plain; version=0.0.4; charset=utf-8"
_PAGES: Final = ("status", "metrics")      # those that need the replica's event loop
_GAUGES: Final[tuple[tuple[str, str, Callable[[ReplicaStatus], float]], ...]] = (
    ("running", "Whether the replica is running and has replayed its log.", lambda s: s.state == "running"),
    ("is_ready", "Whether the replica is ready, so that /status responds with 200.", lambda s: not s.why_not_ready),
    ("has_leader", "Whether the replica has heard from a leader within an election timeout.",
     lambda s: s.leader is not None),
    ("is_leader", "Whether the replica is the leader.", lambda s: s.role is Role.LEADER and s.leader is not None),
    ("is_removed", "Whether the replica was removed from its group.", lambda s: s.is_removed),
    ("stalled_seconds", "Time that a committed operation has waited for the state machine, from 10 s on.",
     lambda s: s.stalled_s),
    ("term", "Current Raft term.", lambda s: s.term),
    ("voters", "Number of voters in the committed Raft config.", lambda s: len(s.config.voters)),
    ("last_index", "Index of the last operation in the log.", lambda s: s.last.index),
    ("commit_index", "Index of the last operation that is known to be committed.", lambda s: s.commit_index),
    ("applied_index", "Index of the last operation that the state machine has applied.", lambda s: s.applied_index),
    ("agreed_index", "Index up to which the outcomes of operations are known to be the majority's.",
     lambda s: s.agreed_index),
    ("snapshot_index", "Index of the last operation in the newest snapshot.", lambda s: s.snapshot_index),
    ("failed_elections", "Number of elections that have failed in a row.", lambda s: s.failed_elections),
)
_PEER_GAUGES: Final = (
    ("peer_lag_operations", "Number of operations that a peer lacks, as its leader sees it.", "lag_ops"),
    ("peer_lag_seconds", "Age of the oldest operation that a peer has not acknowledged.", "lag_s"),
    ("peer_silent_seconds", "Time since the leader last heard from a peer.", "silent_s"),
)
_SCRUB_GAUGES: Final[tuple[tuple[str, str, Callable[[dict[str, Any]], float | None]], ...]] = (
    ("scrub_problems", "Number of corrupt, missing or unreadable files.", lambda s: len(s["problems"])),
    ("scrub_overdue", "Whether the scrub has not completed a pass for twice its interval.", lambda s: s["is_overdue"]),
    ("scrub_last_pass_time_seconds", "Unix time of the scrub's last complete pass.", lambda s: s["last_pass"]),
)


class _Response(NamedTuple):
    status: HTTPStatus
    content_type: str
    text: str


def asgi_app(replica: RaftReplica) -> Callable[[Any, Any, Any], Awaitable[None]]:
    """Return an ASGI application that serves the replica's `/status` as JSON, and its `/metrics` for Prometheus.

    `/status` has the HTTP status 503 unless the replica is ready, as its `ready()` defines it, so it suits a
    readiness probe. `/live` suits a liveness probe: it has 503 only once the replica has stopped. Served from another
    thread, it responds even while `apply()` blocks the replica's event loop.
    """
    async def app(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            raise ValueError(f"a replica's pages do not support the ASGI protocol {scope['type']!r}")
        if getattr(replica, "_loop", None) is asyncio.get_running_loop() or _page_of(scope["path"]) not in _PAGES:
            response = _respond(replica, scope["path"], replica.status)
        else:
            response = await in_thread(_respond, replica, scope["path"], lambda: _status_from_thread(replica))
        await send({"type": "http.response.start", "status": response.status.value,
                    "headers": [(b"content-type", response.content_type.encode())]})
        await send({"type": "http.response.body", "body": response.text.encode()})

    return app


def wsgi_app(replica: RaftReplica) -> Callable[[Any, Any], list[bytes]]:
    """Like `asgi_app()`, for a WSGI server. The replica's event loop must run in another thread."""
    def app(environment: Any, start_response: Any) -> list[bytes]:
        response = _respond(replica, environment.get("PATH_INFO", ""), lambda: _status_from_thread(replica))
        start_response(f"{response.status.value} {response.status.phrase}", [("Content-Type", response.content_type)])
        return [response.text.encode()]

    return app


def _status_from_thread(replica: RaftReplica) -> ReplicaStatus:
    async def status() -> ReplicaStatus:
        return replica.status()

    return replica.threadsafe.run(status, _TIMEOUT_S)


def _page_of(path: str) -> str:
    return path.rstrip("/").rpartition("/")[2]


def _respond(replica: RaftReplica, path: str, get_status: Callable[[], ReplicaStatus]) -> _Response:
    page = _page_of(path)
    if page == "live":      # Every member applies a slow operation, and would do so again after a restart.
        loop = getattr(replica, "_loop", None)
        life = Life.CLOSED if loop is not None and loop.is_closed() else replica._life
        return _Response(HTTPStatus.SERVICE_UNAVAILABLE if life in (Life.FAILED, Life.CLOSED) else HTTPStatus.OK, _TEXT,
                         f"{life.value}\n")
    if page not in _PAGES:
        return _Response(HTTPStatus.NOT_FOUND, _TEXT, "A replica has the pages /status, /live and /metrics.\n")
    try:
        status = get_status()
    except (ReplicaClosed, Timeout, WrongLoop) as error:
        return _Response(HTTPStatus.SERVICE_UNAVAILABLE, _TEXT, f"{error}\n")
    if page == "metrics":
        return _Response(HTTPStatus.OK, _PROMETHEUS_TEXT, "".join(_metric_lines(replica.group, status)))
    return _Response(HTTPStatus.SERVICE_UNAVAILABLE if status.why_not_ready else HTTPStatus.OK, "application/json",
                     json.dumps(dataclasses.asdict(status), default=_json_of))


def _json_of(value: Any) -> Any:
    return value.name.lower() if isinstance(value, Enum) else str(value)


def _metric_lines(group: str, status: ReplicaStatus) -> Iterator[str]:
    labels = f"group={_quoted(group)},member={_quoted(status.name)}"
    for name, meaning, value_of in _GAUGES:
        yield _header(name, meaning)
        yield f"kudu_raft_{name}{{{labels}}} {int(value_of(status))}\n"
    for name, meaning, of_scrub in _SCRUB_GAUGES:
        if status.scrub is not None and (value := of_scrub(status.scrub)) is not None:
            yield f"{_header(name, meaning)}kudu_raft_{name}{{{labels}}} {int(value)}\n"
    for name, meaning, field in _PEER_GAUGES:
        yield _header(name, meaning)
        for peer in status.peers:
            yield f"kudu_raft_{name}{{{labels},peer={_quoted(peer.name)}}} {getattr(peer, field)}\n"


def _header(name: str, meaning: str) -> str:
    return f"# HELP kudu_raft_{name} {meaning}\n# TYPE kudu_raft_{name} gauge\n"


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
