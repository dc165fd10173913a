"""The administrative methods of Kudu's ConsensusService, for a replicated tablet (consensus/transport/ports.py)."""
from collections.abc import Callable

from consensus.member.admin import Admin
from consensus.member.member import Member
from consensus.raft.configuration import Change
from consensus.raft.inputs import ChangeConfig, Input
from consensus.raft.refusals import Refusal
from consensus.raft.status import Status
from consensus.transport.addresses import split_address
from consensus.transport.codes import CopyDenial
from consensus.transport.configs import PEERS_MAX
from consensus.transport.ports import CopyRequest, TabletCopier
from kudu_storage.common.opid import OpId


class TabletAdmin(Admin):
    """The administrative methods of a tablet. A tablet copy replaces this replica, so the server's `copier` handles it.
    """

    def __init__(self, member: Member, copier: TabletCopier) -> None:
        super().__init__(_Administered(member))
        self._copier = copier

    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        return await self._copier.start_tablet_copy(request)


class _Administered:
    """Implements replica.admin.Administered."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def core_status(self) -> Status | None:
        return self._member.status() if self._member.driver.failure is None else None

    def last_op_id(self, committed: bool) -> OpId | None:
        return self._member.last_op_id(committed)

    async def ask(self, make: Callable[[object], Input], timeout: float | None) -> Refusal | None:
        return await self._member.ask(make, timeout)

    async def ask_change(self, changes: tuple[Change, ...], cas: int | None, timeout: float | None) -> Refusal | None:
        # Two members may have one address: a server that lost its disks comes back there under another uuid.
        added = [split_address(change.address) for change in changes if change.address]
        if len(self._member.raft.state.configs.active.peers) + len(added) > PEERS_MAX:
            return Refusal.BAD_CONFIG
        return await self._member.ask(lambda token: ChangeConfig(changes, cas, token), timeout, until_applied=True)
