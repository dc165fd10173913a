"""What a master asks of the part that keeps its keys."""
from __future__ import annotations

from typing import Any, Protocol

from consensus.master.sys_catalog import SysCatalog
from kudu_storage.rpc.services import Request


class Keys(Protocol):
    """The cluster's certificate authority, and the keys that sign tokens."""

    async def refresh(self, catalog: SysCatalog, leads: bool) -> None:
        """Called before a new leader serves, and then about once a second on every master."""

    async def fill(self, method: str, message: Any, response: Any, request: Request) -> None:
        """Add to the leader's answer to ConnectToMaster, GetTableSchema or TSHeartbeat. Raises CallRefused."""
