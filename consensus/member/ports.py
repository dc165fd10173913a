"""The protocols through which a replica's driver reaches the clock, network, log and state machine. Opens nothing.

    Clock, Random, Transport, Log, Metadata     perform the core's effects
    StateMachine                                applies the operations
    Callers                                     wait for the outcome of requests
    Owner                                       is notified of role changes, config changes and failures

No method may block: the result of slow work is reported later, as an input of the core. Tests and the simulator
substitute their own implementation of each.
"""
from asyncio import Future
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol

from consensus.raft.configuration import Config
from consensus.raft.effects import Alert, RoleChanged
from consensus.raft.inputs import SendFailed
from consensus.raft.messages import (
    Message,
    Outgoing,
    Payload,
    RequestPayload,
    Run,
    UpdateResponse,
    VoteResponse,
)
from consensus.raft.origin import Origin
from consensus.raft.refusals import Refusal
from consensus.transport.names import Names
from kudu_storage.common.opid import OpId


class Clock(Protocol):
    """Two clocks: a monotonic one that measures durations, and a hybrid one that orders operations."""

    def now_us(self) -> int:
        """Return monotonic microseconds since an arbitrary start."""

    def timestamp(self) -> int:
        """Return a hybrid timestamp greater than any returned before, and than any passed to `observe`."""

    def is_plausible(self, timestamp: int) -> bool:
        """Return whether a working clock could have produced a peer's timestamp. This clock is not changed."""

    def observe(self, timestamp: int) -> None:
        """Advance the clock past a plausible peer's timestamp, or one from this replica's own log."""


class Random(Protocol):
    def draw(self) -> float:
        """Return a uniform random number in [0, 1)."""


class Transport(Protocol):
    """Sends messages to peers. Delivery is not guaranteed, and a response arrives as an input."""

    def send(self, to: str, message: Outgoing) -> None: ...

    def reply(self, call: object, message: UpdateResponse | VoteResponse) -> None: ...


# (sender, message, call): a message, or the notice that one was lost. The response to a request goes to `call`.
Deliver = Callable[[str, Message | SendFailed, Any], None]
# (peer, up): a connection to or from it was made or ended.
OnConnection = Callable[[str, bool], None]


class Network(Transport, Protocol):
    """A transport that a replica starts and stops. All callbacks come on the replica's event loop."""

    names: Names
    # Installs a snapshot from a peer, and completes when that is done. Set before start().
    on_copy: Callable[[bytes], Awaitable[None]] | None
    # (peer, reason): an RPC failed, described for operators. Set before start(). A transport need not call it.
    on_failure: Callable[[str, str], None] | None

    async def start(self, deliver: Deliver, on_connection: OnConnection) -> None: ...

    async def stop(self) -> None: ...

    def set_address(self, peer: str, address: str) -> None:
        """Set the address of a member of the active config."""

    async def copy(self, to: str, data: bytes) -> None:
        """Send a snapshot and wait until it is installed. Raises a KuduStorageError otherwise."""


# (proposals, the first one's timestamp) -> their payload for the log, and the last one's timestamp, which the clock has
# observed.
Stamp = Callable[[list[Any], int], tuple[Payload, int]]


class Slice(NamedTuple):
    """Operations read from the log: at least one, and never more than were requested."""

    runs: tuple[Run, ...]
    payload: RequestPayload
    size_bytes: int


class Log(Protocol):
    """The write-ahead log. Appends and truncations take effect in the order of the calls, and are reported as
    LogDurable."""

    def append(self, batch: int, runs: Sequence[Run], payload: Payload | None, timestamp: int) -> Future[None] | None:
        """Append the operations of `runs`, and skip any earlier ones in `payload`.

        `timestamp` is for a local NO_OP or CONFIG, which has no payload. If the log's queue is full, nothing is
        appended and a future is returned. The driver retries when it completes.
        """

    def truncate(self, batch: int, after: int) -> None: ...

    def cut_dropped(self) -> int:
        """Forget the appends that a full disk has dropped, and return the last index that is left."""

    def write_short(self) -> None:
        """Write the queued appends now if that is cheaper than waking a thread. Called once all effects are performed.
        """

    @property
    def appended_bytes(self) -> int:
        """Grows by the size of each operation that is appended."""

    def read(self, first: int, last: int, max_bytes: int) -> Slice | None:
        """Read operations from the log cache, or return None if they must be fetched."""

    def fetch(self, first: int, last: int, max_bytes: int) -> Future[Slice]:
        """Like read(), but from disk. Fails with Collected if log GC has removed the operations."""


class Metadata(Protocol):
    """Persists the term, vote, committed config and origin. A value is durable when the method returns None or its
    future completes. Until then the driver performs nothing else."""

    def persist_vote(self, term: int, voted_for: str | None) -> Future[None] | None: ...

    def persist_config(self, config: Config) -> Future[None] | None: ...

    def persist_origin(self, origin: Origin) -> Future[None] | None: ...


class StateMachine(Protocol):
    """Applies the operations. The driver reports the fate of each, from the loop, and no method may block.

        begin ──> commit        it is committed: apply it
              └─> abort         it was replaced, or lost to a full disk: undo whatever was prepared

    Operations that were in the log when it was opened count as begun.
    """

    @property
    def applied(self) -> int:
        """The index of the last applied operation, for which reads wait."""

    def begin(self, runs: Sequence[Run], payload: Payload | None) -> None:
        """Prepare appended operations, which need not be durable. `payload` is None for this leader's NO_OP or CONFIG.
        """

    def abort(self, first: OpId, last: OpId) -> None:
        """Undo replaced operations, and leave no trace of them (R16)."""

    def commit(self, index: int) -> None:
        """Apply the operations up to `index`, in order. This may complete later."""

    def safe_time(self, timestamp: int) -> None:
        """Once all committed operations are applied, no other will be applied at or below `timestamp` (R15)."""


class Outcome(Protocol):
    """Receives a proposal's outcome, once, from the loop: an asyncio.Future, or an object that acts as one."""

    def done(self) -> bool:
        """Return whether the outcome is no longer wanted."""

    def set_result(self, result: Any, /) -> None: ...

    def set_exception(self, error: Any, /) -> None: ...


class Callers(Protocol):
    """Receives the outcomes of requests to the core, from the loop. No method may block. `token` identifies the
    request."""

    def appended(self, batch: int, term: int, first: int, last: int, token: object) -> None:
        """This leader's operations were appended to the log. `token` identifies their callers."""

    def logged(self, batch: int) -> None:
        """All batches up to this one are durable locally. The core is notified next."""

    def committed(self) -> None:
        """The commit index went up."""

    def read_ready(self, token: object, index: int) -> None:
        """The read may be served once the state machine has applied `index`."""

    def completed(self, token: object, refusal: Refusal | None) -> None:
        """The request was carried out if `refusal` is None. Otherwise it was not, and never will be."""

    def not_leading(self) -> None:
        """This replica is not, or no longer, the leader."""


class Owner(Protocol):
    """Receives changes of role and config, alerts and failures, from the loop. No method may block."""

    def role_changed(self, effect: RoleChanged) -> None: ...

    def voted(self, term: int, voted_for: str | None) -> None:
        """The vote is being persisted. `voted_for` is None for a new term without a vote."""

    def config_activated(self, config: Config) -> None:
        """The config is active: it was appended, or a later one was truncated."""

    def config_committed(self, config: Config) -> None: ...

    def needs_copy(self, peer: str) -> None:
        """This peer cannot catch up from the log."""

    def health_changed(self) -> None:
        """A peer's health has changed in this leader's status. Called only with Timing.kudu_rules."""

    def address_of(self, peer: str) -> str:
        """Return the address at which callers reach this member."""

    def alerted(self, alert: Alert, text: str) -> None: ...

    def failed(self, error: BaseException) -> None:
        """The disk or this program failed. The driver has stopped."""
