"""Connects a server's replicas to its health service, and to a scrub if its flags ask for one."""
import contextlib

from kudu_servers.base.server import ServerBase
from kudu_servers.tablet_manager.manager import TabletManager
lazy from kudu_servers.tablet_manager.scrub import ServerScrub


def set_up_scrub(base: ServerBase, manager: TabletManager, parts: contextlib.AsyncExitStack) -> None:
    """Call it before any replica opens. A server without a scrub still responds to the scrubs of its peers."""
    base.health.tablets, base.health.copies_set_aside = manager.tablets, manager.host.files.copies_set_aside
    manager.host.attempts = base.health.attempts
    if base.scrub_options is not None:
        scrub = ServerScrub(base.scrub_options, manager.corrupt)
        parts.callback(scrub.close)
        manager.host.start_scrub = scrub.add
