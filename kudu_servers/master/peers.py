"""Decides which masters may send Raft requests to this master's catalog.

Masters that lost their directories can create a new Raft group that includes a surviving master. Its terms and indexes
start over, so the survivor would mistake the new operations for a continuation of its own log. But a master that the
survivor does not know may also have been added to its own group while it was down.

A master that is not in the local configuration is rejected until a master of this cluster has it in its own. Such a
witness is a member of the local configuration, or has the same cluster id.
May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.master.group import Group
from kudu_storage.common.background.tasks import start_task
from kudu_storage.errors import InvalidArgument, RpcError

_ASK_INTERVAL_S: Final = 0.5
_log = logging.getLogger(__name__)


class PeerCheck:
    """Decides for each sender whether it belongs to this master's group.

    Args:
        members: returns the addresses of the local configuration's masters by uuid; nothing without a catalog.
        cluster_id: returns the local catalog's cluster id, or "" if it is not known yet.
    """

    def __init__(self, group: Group, members: Callable[[], dict[str, str]], cluster_id: Callable[[], str]) -> None:
        self._group, self._members, self._cluster_id = group, members, cluster_id
        self._confirmed: set[str] = set()
        self._logged: set[str] = set()
        self._asking: asyncio.Task[None] | None = None

    def refusal(self, uuid: str) -> TabletRefusal | None:
        """Return why this sender is rejected for now, or None. A rejection starts the search for a witness."""
        members = self._members()
        if not members or uuid in members or uuid in self._confirmed:
            return None
        if self._asking is None or self._asking.done():
            self._asking = start_task(self._ask_about(uuid, members))
        return TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.ILLEGAL_STATE,
                             f"master {uuid} is not a member of the Raft configuration of this master's catalog")

    async def close(self) -> None:
        if self._asking is not None:
            self._asking.cancel()
            await asyncio.wait([self._asking])

    async def _ask_about(self, uuid: str, members: dict[str, str]) -> None:
        addresses = {*self._group.listed, *members.values()} - {""}
        await asyncio.gather(*(self._ask(address, members) for address in addresses))
        if uuid not in self._confirmed and uuid not in self._logged:
            self._logged.add(uuid)
            _log.warning("rejecting Raft requests from master %s: no reachable master of this cluster has it in its "
                         "configuration. It was removed, belongs to another cluster, or is missing from "
                         "--master_addresses", uuid)
        await asyncio.sleep(_ASK_INTERVAL_S)

    async def _ask(self, address: str, members: dict[str, str]) -> None:
        with contextlib.suppress(RpcError, InvalidArgument):
            other, cluster_id = await self._group.describe(address), self._cluster_id()
            if other.config is not None and (other.uuid.decode("latin-1") in members or (
                    cluster_id and (await self._group.entry_of(address)).cluster_id == cluster_id)):
                self._confirmed.update(peer.permanent_uuid.decode("latin-1") for peer in other.config.peers)
