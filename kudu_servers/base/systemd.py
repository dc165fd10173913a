"""Tells systemd when a server with `Type=notify` has started, and what it is doing. See sd_notify(3).

A start is complete once the server listens and has bootstrapped its replicas. It does not depend on other servers:
otherwise `systemctl start` of a cluster's first master would wait for the second. Runs on the event loop.
"""
import asyncio
import logging
import os
import socket
from contextlib import suppress
from typing import Final

from kudu_servers.base.lifecycle import Server

_STARTING_POLL_S: Final = 0.05
_POLL_S: Final = 1.0
_log = logging.getLogger(__name__)


async def keep_systemd_informed(server: Server) -> None:
    """Report the state of a started server until cancelled. Returns at once if no service manager asks for it."""
    # The commands that the server runs must not speak for it.
    if not (path := os.environ.pop("NOTIFY_SOCKET", "")):
        return
    sent, has_started, has_warned = "", False, False
    while True:
        has_started = has_started or server.has_bootstrapped
        reason = server.why_not_ready()
        status = "Ready" if reason is None else f"Not ready: {' '.join(reason.split())}"
        if (message := "READY=1\n" * has_started + f"STATUS={status}") != sent:
            try:
                _send(path, message)
                sent = message
            except OSError as error:
                if not has_warned:
                    _log.warning("failed to notify systemd at %s, and will keep trying: %s", path, error)
                has_warned = True
        try:
            await asyncio.sleep(_POLL_S if has_started else _STARTING_POLL_S)
        except asyncio.CancelledError:
            with suppress(OSError):
                _send(path, "STATUS=Not ready: the server is stopping")
            raise


def _send(path: str, message: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message.encode(errors="backslashreplace"), "\0" + path[1:] if path.startswith("@") else path)
