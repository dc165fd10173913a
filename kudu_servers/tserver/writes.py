"""TabletServerService.Write: native code parses the request, and the tablet responds to it."""
from collections.abc import Callable

from kudu_servers.tablet_replica._native import WriteHandler
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tserver.authorization import TableAccess
from kudu_storage.rpc.services import Handler


def write_handler(running: Callable[[str], ReplicatedTablet], access: TableAccess | None = None) -> Handler:
    """Return the RPC handler. `running` returns the tablet with an id, or raises TabletRefusal."""
    return WriteHandler(running, None if access is None else access.check_write).write
