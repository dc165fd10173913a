"""The administrative methods of Kudu's ConsensusService, for a RaftReplica (consensus/transport/ports.py)."""
from collections.abc import Callable
from typing import Final, Protocol

from consensus.raft.configuration import Change
from consensus.raft.inputs import Input, StepDown, Transfer, UnsafeChangeConfig
from consensus.raft.refusals import Refusal
from consensus.raft.status import Status
from consensus.transport.codes import CopyDenial
from consensus.transport.ports import CopyRequest
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Unsupported

TIMEOUT_S: Final = 30.0


class Administered(Protocol):
    """The methods of a replica that the administrative RPCs use."""

    def core_status(self) -> Status | None:
        """Return the Raft core's status, or None if the replica is not running."""

    def last_op_id(self, committed: bool) -> OpId | None:
        """Return the last received or committed OpId, or None if the replica is not running."""

    async def ask(self, make: Callable[[object], Input], timeout: float | None) -> Refusal | None:
        """Feed the core the request that `make` builds for a token. Returns why it was rejected, or None."""

    async def ask_change(self, changes: tuple[Change, ...], cas: int | None, timeout: float | None) -> Refusal | None:
        """Like ask() for a config change, but wait until it is committed."""


class Admin:
    """Implements consensus.transport.ports.ReplicaAdmin."""

    def __init__(self, replica: Administered) -> None:
        self._replica = replica

    def status(self) -> Status | None:
        return self._replica.core_status()

    def last_op_id(self, committed: bool) -> OpId | None:
        return self._replica.last_op_id(committed)

    async def change_config(self, changes: tuple[Change, ...], cas_opid_index: int | None) -> Refusal | None:
        return await self._replica.ask_change(changes, cas_opid_index, TIMEOUT_S)

    async def unsafe_change_config(self, retained: frozenset[str]) -> Refusal | None:
        return await self._replica.ask(lambda token: UnsafeChangeConfig(retained, token), TIMEOUT_S)

    async def step_down(self) -> Refusal | None:
        return await self._replica.ask(StepDown, TIMEOUT_S)

    async def transfer_leadership(self, to: str | None) -> Refusal | None:
        return await self._replica.ask(lambda token: Transfer(to, token), TIMEOUT_S)

    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        """Reject the request: this log has no tablet, and its leader sends snapshots on its own."""
        raise Unsupported("tablet copy is not supported: this replica holds a state machine, not a Kudu tablet, and "
                          "catches up from its leader's snapshots")
