"""The supervisor: a process between a cluster's owner and its servers.

    owner (handle.py)  --requests-->  supervisor (process.py, relay.py)  --fork-->  servers (child.py)

- It imports the servers' code once and forks, so they start at once and share that memory. It has no threads.
- When the owner ends in any way, the supervisor kills the servers and removes a temporary directory. It has its own
  session, so a signal to the owner's process group spares it.
- When the supervisor is killed, the kernel kills the servers.
"""
import os
import shutil
from pathlib import Path
from typing import Final

HOST: Final = "127.0.0.1"
PRIVATE: Final = "--trusted_subnets=self"       # Such a server admits only its own user and root.
PACKET_BYTES_MAX: Final = 128 * 1024     # of a request or a response, as JSON
KEEP_TABLES: Final = "keep-tables"      # A temporary directory with this file stays if it has a table.


def remove_temporary(directory: Path) -> None:
    if not (os.path.exists(directory / KEEP_TABLES) and any(directory.glob("tserver-*/tablet-meta/*"))):
        shutil.rmtree(directory, ignore_errors=True)
