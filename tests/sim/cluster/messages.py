"""Delays, drops or duplicates single requests and responses of chosen RPCs, or breaks their connections.

It acts at the caller's end of a connection, so TLS is no obstacle. The RPC stays in flight there, and times out, fails
and can be cancelled as usual. faults/messages.py draws the rules.
"""
import asyncio
import contextlib
import errno
import functools
import mmap
import pickle
import random
import socket
from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace
from typing import Any, NamedTuple

from kudu_storage.rpc.connection import Call, ClientConnection, Reply
from kudu_storage.rpc.core._native import Outgoing
from kudu_storage.rpc.core.values import ClientState
from sim.cluster import journal, moments
from sim.cluster.world import LATENCY_S, note, now

LOST_REQUEST, LATE_REQUEST, REPEATED_REQUEST = "a request is lost", "a request is late", "a request is repeated"
LOST_RESPONSE, LATE_RESPONSE = "a response is lost", "a response is late"
BROKEN_CONNECTION = "a connection breaks before the response"
FATES = (LOST_REQUEST, LATE_REQUEST, REPEATED_REQUEST, LOST_RESPONSE, LATE_RESPONSE, BROKEN_CONNECTION)


class Rule(NamedTuple):
    """A share of a method's RPCs meets one fate.

    A late or repeated message arrives when its caller's event loop next calls the method `until`, or after `hold_s`.
    """

    method: str
    fate: str
    share: float
    until: str | None
    hold_s: float


class _Held(NamedTuple):
    loop: asyncio.AbstractEventLoop
    until: str | None
    deliver: Callable[[], None]


_rules: list[Rule] = []         # in the simulator's own process
_shared: mmap.mmap              # the same rules, for all processes
_held: list[_Held] = []


def install() -> None:
    """Call it in each run, before the first process is forked."""
    global _shared
    _shared = mmap.mmap(-1, 1 << 16)
    _publish()
    ClientConnection.start_call = functools.partialmethod(_start_call, ClientConnection.start_call)


@contextlib.contextmanager
def disturbed_by(rules: Sequence[Rule]) -> Iterator[None]:
    _rules.extend(rules)
    _publish()
    try:
        yield
    finally:
        for rule in rules:
            _rules.remove(rule)
        _publish()


def _publish() -> None:
    data = pickle.dumps(_rules)
    _shared[:len(data)] = data


def _start_call(connection: ClientConnection, start_call: Callable[..., Call], method: Any, message: Any,
                on_done: Callable[[Any], None], **options: Any) -> Call:
    for held in list(_held):
        if held.loop is connection._loop and held.until == method.name:
            held.loop.call_later(random.uniform(0, 2 * LATENCY_S), held.deliver)
    moments.offer(method.name, connection.peer_text)
    start = functools.partial(start_call, connection, method, message, **options)
    rule = next((one for one in pickle.loads(_shared) if one.method == method.name and random.random() < one.share),
                None)
    # Only a timeout reveals a lost message, and only a request id lets a server recognize a repeated write.
    if connection.state is not ClientState.OPEN or options.get("timeout_s") is None \
            or (method.name == "Write" and not options.get("request_id")):
        return start(on_done)
    deadline = connection._loop.time() + options["timeout_s"]
    if rule is None and method.name == "Write" and moments.are_wanted():
        return _withhold_response(connection, Rule("Write", BROKEN_CONNECTION, 1, None, 0), start, on_done, deadline,
                                  functools.partial(_precedes_retry, connection))
    if rule is None:
        return start(on_done)
    note(f"{rule.fate}: {method.name} to {connection.peer_text}")
    journal.append("situation", rule.fate)
    delay_s = options["timeout_s"] if rule.fate in (LOST_REQUEST, LOST_RESPONSE) else 2 * rule.hold_s
    journal.append("message", (socket.gethostname(), now() + delay_s))
    if rule.fate in (LOST_RESPONSE, LATE_RESPONSE, BROKEN_CONNECTION):
        return _withhold_response(connection, rule, start, on_done, deadline)
    return _withhold_request(connection, rule, functools.partial(start, on_done), deadline)


def _precedes_retry(connection: ClientConnection) -> bool:
    """Whether something has happened after a write, whose response is then lost."""
    if has_happened := moments.offer(moments.BEFORE_RETRY, connection.peer_text):
        journal.append("message", (socket.gethostname(), now()))
    return has_happened


def _withhold_request(connection: ClientConnection, rule: Rule, start: Callable[[], Call], deadline: float) -> Call:
    link = connection._link
    connection._link = SimpleNamespace(queued_bytes=link.queued_bytes, send=lambda *_, **__: None)
    try:
        call = start()
    finally:
        connection._link = link
    frame, call.started = b"".join(call.buffers), True

    def send() -> None:
        if connection.state is ClientState.OPEN:
            link.send(Outgoing((frame,), len(frame)), now=False)

    def lose() -> None:
        """TCP loses no single request, so a client would wait for a write's response long after its deadline."""
        if call.call_id in connection._calls:
            connection._deadlines.add(call.call_id, deadline)

    if rule.fate == LOST_REQUEST:
        connection._loop.call_soon(lose)
    elif rule.fate == REPEATED_REQUEST:
        send()
        _hold(connection._loop, rule, send)
    else:
        _hold(connection._loop, rule, send, lose)
    return call


def _withhold_response(connection: ClientConnection, rule: Rule, start: Callable[..., Call],
                       on_done: Callable[[Any], None], deadline: float, is_due: Callable[[], bool] = lambda: True
                       ) -> Call:
    def intercept(outcome: Any) -> None:
        nonlocal was_withheld
        if was_withheld or not isinstance(outcome, Reply) or not is_due():
            on_done(outcome)
            return
        was_withheld, connection._calls[call.call_id] = True, call
        connection._deadlines.add(call.call_id, deadline)
        if rule.fate == LATE_RESPONSE:
            _hold(connection._loop, rule, functools.partial(connection._on_outcome, call.call_id, outcome))
        elif rule.fate == BROKEN_CONNECTION:
            error = ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
            connection._loop.call_later(rule.hold_s, connection._link.abort, error)

    was_withheld = False
    call = start(intercept)
    return call


def _hold(loop: asyncio.AbstractEventLoop, rule: Rule, arrive: Callable[[], None],
          lose: Callable[[], None] = lambda: None) -> None:
    """A blocking client's loop stands still between its calls. What it has held for twice the time is lost."""
    def deliver() -> None:
        if held in _held:
            _held.remove(held)
            if now() < lost_s:
                arrive()
            else:
                lose()

    held, lost_s = _Held(loop, rule.until, deliver), now() + 2 * rule.hold_s
    _held.append(held)
    loop.call_later(rule.hold_s, deliver)
