"""ReplicaClient and connect(): the blocking and asyncio calls, which go to the session of their event loop."""
import asyncio
import contextlib
import os
from collections.abc import Mapping
from typing import Any, Self

from consensus.client.admin import AdminCalls
from consensus.client.background import run_blocking
from consensus.client.session import Session
from consensus.member.timeouts import seconds_of
from consensus.replica._native import TIMEOUT_S
from consensus.replica.arguments import check_group, payload_of
from consensus.replica.changes import checked_members
from consensus.replica.recovery import tablet_id_of
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, ReplicaClosed
from kudu_storage.rpc.certificate_files import Tls, check_tls


def connect(peers: Mapping[str, str], *, group: str = "default", tls: Tls | None = None) -> ReplicaClient:
    """Return a client of a replicated state machine. It opens its connections when it needs them.

    Args:
        peers: The names and addresses of the members, as for `RaftReplica`. The client learns of further members
            while it is in use.
        group: The group's name, as for `RaftReplica`.
        tls: The client's certificates, if the group has mutual TLS.
    """
    return ReplicaClient(peers, group, tls)


class ReplicaClient(AdminCalls):
    """Sends requests to a group of `RaftReplica`s. `consensus.connect()` creates it.

    Any number of threads, greenlets and event loops may share it, and a forked child may use it too. It is a context
    manager, for `with` and for `async with`. In a member's own event loop, use `apropose()` and `aquery()`.

    An exception of the state machine arrives with its attributes, and with its class if this process has imported that.
    Otherwise it has the nearest base class. A client that is in use learns of new members within ten seconds.
    """

    def __init__(self, peers: Mapping[str, str], group: str, tls: Tls | None = None) -> None:
        check_group(group)
        check_tls(tls)
        self._peers = checked_members(None, peers, by_wire=True)
        if not self._peers:
            raise InvalidArgument("peers must have at least one member")
        self._group, self._tls = group, tls
        self._sessions: dict[asyncio.AbstractEventLoop, Session] = {}
        self._pid = os.getpid()
        self._is_closed = False

    def propose(self, payload: bytes, timeout: Duration | None = TIMEOUT_S) -> Any:
        """Replicate an operation, and return the result of the state machine's `apply()` or raise its exception.

        The client finds the leader and retries through failovers. The operation is applied at most once.

        Args:
            payload: The operation, as bytes.
            timeout: Seconds to keep trying, or None to try indefinitely.

        Raises:
            Timeout: No leader responded in time. `maybe_applied` says whether the operation may be applied.
            ResultUnavailable: The operation was applied, but its result is not plain data or is no longer kept.
            InvalidArgument: The payload is too large.
            RequestDenied: A voter's `code_version` is too low.
            NotFound: The servers have no replica of this group.
            AuthenticationRefused: No member accepts this client's certificate, or none has one that it trusts.
            ReplicaClosed: The client is closed.
        """
        return run_blocking(self.apropose(payload, timeout))

    async def apropose(self, payload: bytes, timeout: Duration | None = TIMEOUT_S) -> Any:
        """Like `propose()`, for asyncio. If it is cancelled, the operation may still be applied."""
        return await self._session().propose(payload if type(payload) is bytes else payload_of(payload),
                                             seconds_of(timeout))

    def query(self, payload: bytes = b"", timeout: Duration | None = TIMEOUT_S, *, member: str | None = None) -> Any:
        """Return the result of the state machine's `query()`, or raise its exception. The read is linearizable.

        It raises the errors of `propose()` too.

        Args:
            payload: The question, as bytes.
            timeout: Seconds to keep trying, or None to try indefinitely.
            member: The member to try first, which may be a follower.
        """
        return run_blocking(self.aquery(payload, timeout, member=member))

    async def aquery(self, payload: bytes = b"", timeout: Duration | None = TIMEOUT_S, *,
                     member: str | None = None) -> Any:
        """Like `query()`, for asyncio."""
        if member is not None and member not in self._peers:
            raise InvalidArgument(f"there is no member named {member!r:.80}", advice=", ".join(self._peers))
        return await self._session().query(payload_of(payload), seconds_of(timeout), member)

    def close(self) -> None:
        """Begin to close the connections, each in its own event loop. Calls in flight fail."""
        self._is_closed = True
        sessions, self._sessions = self._own_sessions(), {}
        for loop, session in list(sessions.items()):
            closing = session.close()
            try:
                asyncio.run_coroutine_threadsafe(closing, loop)
            except RuntimeError:        # The loop is closed, and its sockets go with the session.
                closing.close()

    async def aclose(self) -> None:
        """Like `close()`, but wait for the connections of this event loop."""
        session = self._own_sessions().pop(asyncio.get_running_loop(), None)
        self.close()
        if session is not None:
            await session.close()

    def _session(self) -> Session:
        loop, sessions = asyncio.get_running_loop(), self._own_sessions()
        session = sessions.get(loop)
        if session is None:
            if self._is_closed:
                raise ReplicaClosed("the client is closed")
            for ended in [other for other in list(sessions) if other.is_closed()]:
                with contextlib.suppress(KeyError):
                    del sessions[ended]
            session = sessions[loop] = Session(self._peers, self._group, tablet_id_of(self._group), self._tls)
        return session

    def _own_sessions(self) -> dict[asyncio.AbstractEventLoop, Session]:
        """A forked child must not use its parent's client ids, or the requests of both would pass for retries."""
        if self._pid != os.getpid():
            self._sessions, self._pid = {}, os.getpid()
        return self._sessions

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<ReplicaClient of group {self._group!r} at {', '.join(self._peers.values())}>"
