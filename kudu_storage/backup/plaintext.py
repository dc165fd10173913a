"""Warns when a backup takes rows out of a cluster's encryption at rest."""
from __future__ import annotations

import logging
import stat
from pathlib import Path
from typing import Final

from kudu_storage.admin.single_server import SingleServer
from kudu_storage.backup import layout
from kudu_storage.backup.encryption import KEY_SOURCES
from kudu_storage.backup.snapshots import Snapshot
from kudu_storage.errors import ClusterError
from kudu_storage.fs.object_stores.paths import Location

_FLAG_TIMEOUT_S: Final = 2.0
_log = logging.getLogger(__name__)


async def has_encryption_flag(snapshot: Snapshot) -> bool:
    """Return whether a server of the table is known to encrypt its files. Only superusers see its flags."""
    for server in [server for tablet in snapshot.tablets[:1] for server in tablet.replicas]:
        try:
            flags = await SingleServer(snapshot.cluster.servers, server.address, _FLAG_TIMEOUT_S).flags(
                names=["encrypt_data_at_rest"])
        except ClusterError:
            return False
        if any(flag.value == "true" for flag in flags):
            return True
    return False


def warn_of_plaintext(table_name: str, backup: Location) -> None:
    """Warn of an unencrypted backup of an encrypted table, and of its permissions."""
    _log.warning("table %r is encrypted at rest, but its backup is not encrypted; try: --full with a key in %s",
                 table_name, KEY_SOURCES)
    if isinstance(backup, Path) and (backup / layout.METADATA).stat().st_mode & stat.S_IROTH \
            and all(directory.stat().st_mode & stat.S_IXOTH for directory in (backup, *backup.parents[:2])):
        _log.warning("the permissions of the backup of table %r let all users read it; try: chmod o-rwx %s",
                     table_name, backup.parents[1])
