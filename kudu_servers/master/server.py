"""The master: starts its components and shuts them down in order.

    async with Master(fs_wal_dir="m1", rpc_bind_addresses="127.0.0.1:7051") as master:
        await master.ready()

It listens before it has a catalog, since new masters must contact each other to create one. Runs on the event loop.
"""
import asyncio
import logging
from typing import Any

from consensus.transport.addresses import join_address
from kudu_servers.base.access import Callers
from kudu_servers.base.directories import is_formatted
from kudu_servers.base.flags import Flags
from kudu_servers.base.lifecycle import Server
from kudu_servers.base.server import VERSION, ServerBase
from kudu_servers.master.ca_service import ca_service
from kudu_servers.master.catalog_manager import CatalogManager, is_loss
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.privilege_service import PrivilegeService
from kudu_servers.master.rules.flags import FLAGS, PORT, check_flags
from kudu_servers.master.service import MasterService
from kudu_servers.master.state.load_history import History
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.errors import KuduStorageError, Timeout
from kudu_storage.fs import Disk
from kudu_storage.fs.erasure import erase_command, is_erasable
from kudu_storage.fs.roots import ServerRoots
lazy from kudu_servers.master.pages import MasterPages

_log = logging.getLogger(__name__)


class Master(Server):
    """A master that runs in this process, on the current asyncio event loop.

    An instance can be started only once. To restart the master, create a new one with the same directories.
    With other masters, it waits for them for as long as it takes, and gets a lost or corrupt catalog from their leader.
    It treats its process as a `TabletServer` does, and logs to `kudu_servers.master`.

    Args:
        *arguments: Flags as on the command line of `kudu-storage master run`.
        disk: The file system layer that all writes go through. Tests use it to inject faults.
        **values: Flags as keyword arguments. They override `arguments`.

    Raises:
        InvalidArgument: A keyword is not a flag, or a flag has an invalid value.
        Unsupported: A flag requires a feature that this master does not support.
    """

    def __init__(self, *arguments: str, disk: Disk | None = None, **values: object) -> None:
        super().__init__(ServerBase(Flags(FLAGS, arguments, values), PORT, disk))
        check_flags(self.flags)
        self.flags.checks.append(check_flags)
        self.base, self.catalog_manager = self._base, CatalogManager(self._base)
        self.tservers = self.catalog_manager.tservers
        self._history = History(self.tservers)

    @property
    def leader(self) -> Leader | None:
        """The in-memory catalog and tasks of the current term, or None if this master is not the leader."""
        return self.catalog_manager.leader

    async def ready(self, timeout: float | None = 60.0) -> None:
        """Wait until this master is the leader or knows the leader. If the master has failed, raise its `failure`.

        Args:
            timeout: Seconds to wait. None waits indefinitely.

        Raises:
            Timeout: This master knew no leader in time. It keeps running, and the message says what it waits for.
        """
        manager = self.catalog_manager
        if not await manager.changed.until(lambda: self.failure or manager.is_settled, timeout):
            why = manager.trouble or f"no leader was elected among {', '.join(manager.group.listed)}"
            raise Timeout(f"the master is not ready after {timeout} s: {why}")
        if self.failure is not None:
            raise self.failure

    @property
    def has_bootstrapped(self) -> bool:
        """Whether the catalog found at the start, if any, runs or has failed. Available after `start()`."""
        return not self.manager.unopened_count

    def _why_not_serving(self) -> str | None:
        manager = self.catalog_manager
        if manager.tablet is None:
            return manager.trouble or "its catalog is not running"
        if not manager.tablet.member.leader:
            return manager.trouble or "it knows no leader master with a majority"
        return None if manager.is_settled else "it has become the leader, and is loading the catalog"

    async def _start(self) -> None:
        base, parts = self.base, self._parts
        parts.push_async_callback(base.close)
        has_new_uuid = not await in_thread(is_formatted, base.roots)
        try:
            await base.open(self.catalog_manager)
        except KuduStorageError as error:
            if is_loss(error) and not has_new_uuid and len(self.catalog_manager.group.listed) > 1 \
                    and await in_thread(is_erasable, base.roots):
                error.advice = _advice_to_start_empty(base.roots)
            raise
        await self.catalog_manager.open(parts)
        self.manager = self.catalog_manager.manager
        PrivilegeService(self.catalog_manager).serve()
        self.flags.watch(MasterService(self.catalog_manager).serve)
        base.serve(ca_service(self.catalog_manager), Callers.SUPERUSERS)
        await base.listen()
        _log.info("%s: master %s listens on %s, with its catalog in %s", VERSION, self.uuid,
                  ", ".join(join_address(*bound) for bound in base.bound), base.roots.wal_root)
        running = start_task(self._run(has_new_uuid))
        parts.push_async_callback(asyncio.wait, [running])
        parts.callback(running.cancel)
        parts.callback(start_task(self._history.run()).cancel)
        base.web.serve(self.pages)

    def _make_pages(self) -> Any:
        return MasterPages(self.catalog_manager, self._history).app(self.why_not_ready)

    async def _run(self, has_new_uuid: bool) -> None:
        try:
            await self.catalog_manager.run(has_new_uuid=has_new_uuid)
        except Exception as error:
            self._give_up(error)
            self.catalog_manager.changed.notify()


def _advice_to_start_empty(roots: ServerRoots) -> str:
    """Return the way out for directories that do not open, and so give the master no UUID."""
    return ("check that the --fs_* flags are those of the last run, and that all disks are mounted; otherwise, while "
            f"the other masters have a leader, run {erase_command(roots, force=True)} and start this master again, "
            "which then gets the catalog from them")
