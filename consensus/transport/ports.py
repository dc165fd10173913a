"""The protocols through which the transport reaches the replicas and their server. Opens nothing."""
from typing import NamedTuple, Protocol, runtime_checkable

from consensus.raft.configuration import Change
from consensus.raft.core import Raft
from consensus.raft.inputs import Input
from consensus.raft.refusals import Refusal
from consensus.raft.status import Status
from consensus.raft.timing import Timing
from consensus.transport.codes import CopyDenial
from kudu_storage.common.opid import OpId


class CopyRequest(NamedTuple):
    """A request to copy a tablet from a source.

    `caller_term` is the requesting leader's term, or -1 if not given. `committed` is the last operation that this
    leader has committed. Kudu's leaders and the tools do not send it.
    """

    tablet_id: str
    source_uuid: str
    source_address: str
    caller_term: int
    committed: OpId | None = None


class TabletCopier(Protocol):
    """Copies tablets to this server."""

    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        """Start a copy and return None, or return why it is denied. Its end is not reported here. Raises as
        ReplicaAdmin."""


class ReplicaAdmin(TabletCopier, Protocol):
    """The administrative methods of a replica. consensus.member.admin implements them.

    The coroutines return None on success, and otherwise the reason for the rejection. They may raise any
    KuduStorageError, which is passed on to the caller.
    """

    def status(self) -> Status | None:
        """Return the Raft status, or None if the replica is starting, stopping or failed."""

    def last_op_id(self, committed: bool) -> OpId | None:
        """Return the last received or committed OpId."""

    async def change_config(self, changes: tuple[Change, ...], cas_opid_index: int | None) -> Refusal | None:
        """Change the config, and wait until the change is committed."""

    async def unsafe_change_config(self, retained: frozenset[str]) -> Refusal | None: ...

    async def step_down(self) -> Refusal | None: ...

    async def transfer_leadership(self, to: str | None) -> Refusal | None:
        """Start a leadership transfer, and return once it has begun."""


class Driven(Protocol):
    """A replica's driver, as the heartbeats of its server see it."""

    raft: Raft
    failure: BaseException | None       # set once it has stopped

    def feed(self, event: Input) -> None: ...


@runtime_checkable
class CoalescingTransport(Protocol):
    """A transport that coalesces the heartbeats of idle groups (consensus/raft/idle_groups.py)."""

    def coalesce_heartbeats(self, replica: Driven, timing: Timing) -> None:
        """Cover the replica with coalesced heartbeats until the transport stops."""
