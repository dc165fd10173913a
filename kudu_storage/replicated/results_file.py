"""The answers to recent writes, beside the log: written before segments are collected, which would take the request ids
with them. The file is hidden, and so no segment for Kudu's servers. Blocks on the disk."""
from __future__ import annotations

import errno
import logging
import os
from typing import Any, Final

from kudu_storage._native.applying.write_results import WriteResults
from kudu_storage._native.base.disk import Disk
from kudu_storage.errors import LimitExceeded, NotFound
from kudu_storage.fs.pb_container import read_single, write_single
from kudu_storage.protos import message_class

FILE: Final = ".kudu-storage.write-results"
_TYPE: Final = "kudu_storage.WriteResultsPB"


def read_results(log_folder: str) -> WriteResults:
    """Raises CorruptionError, DiskError."""
    results = WriteResults()
    try:
        message: Any = read_single(os.path.join(log_folder, FILE), message_class(_TYPE))
    except NotFound:
        return results
    for client in message.clients:
        results.remember(client.client_id, client.stale_below, client.heard, dict(client.responses))
    return results


def write_results(log_folder: str, results: WriteResults, disk: Disk) -> None:
    """Durable on return, unless the disk is full or they outgrow a record: that must not stop the log's collection.

    Raises DiskError.
    """
    message: Any = message_class(_TYPE)()
    for client_id, stale_below, heard, responses in results.remembered():
        message.clients.add(client_id=client_id, stale_below=stale_below, heard=heard, responses=responses)
    if not message.clients:
        return
    try:
        write_single(os.path.join(log_folder, FILE), message, disk=disk)
    except (OSError, LimitExceeded) as error:
        if isinstance(error, OSError) and error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        logging.getLogger(__name__).warning("request ids are not kept beyond the next start: %s", error)
