"""Keeps a backup from taking rows out of their encryption unasked."""
from typing import Final

from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.backup.encryption import KEY_SOURCES
from kudu_storage.client.backup.snapshots import Snapshot
from kudu_storage.errors import ClusterError, InvalidArgument

_FLAG_TIMEOUT_S: Final = 2.0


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


def plaintext_refusal(why: str) -> InvalidArgument:
    return InvalidArgument(f"the backup would not be encrypted, but {why}", advice=(
        f"a key in {KEY_SOURCES}, with --full to begin a chain; or --allow_plaintext, or allow_plaintext=True"))
