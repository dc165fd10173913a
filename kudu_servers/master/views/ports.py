"""What the views read of a master, as protocols. Use them on the event loop."""
from collections.abc import Iterator
from typing import Protocol

from consensus.raft.configuration import Config
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.state.tservers import TServers
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.protos import pb


class MasterGroup(Protocol):
    """kudu_servers.master.group.Group implements this."""

    listed: list[str]       # --master_addresses

    def addresses(self, config: Config) -> list[str]:
        """Return the addresses of a configuration's masters."""

    async def entry_of(self, address: str) -> pb.ServerEntryPB:
        """Ask a master about itself. If it cannot be reached, the entry has the error."""


class PolicyState(Protocol):
    """kudu_servers.master.authorization.Authorizer implements this."""

    def warnings(self) -> Iterator[str]:
        """Yield a sentence for each reason why the policy file may not be in effect."""


class MasterState(Protocol):
    """kudu_servers.master.catalog_manager.CatalogManager implements this."""

    cluster_id: str
    tservers: TServers

    @property
    def group(self) -> MasterGroup:
        """This master's view of the other masters."""

    @property
    def authorizer(self) -> PolicyState:
        """This master's policy of privileges."""

    @property
    def leader(self) -> Leader | None:
        """The state of the term that this master leads, or None."""

    @property
    def tablet(self) -> ReplicatedTablet | None:
        """The catalog's replica, if it is running."""
