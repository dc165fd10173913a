"""Tablet copy between servers, ours or Apache Kudu's: both sides of Kudu's TabletCopyService (docs/tablet_copy.md).

    ports     the protocols through which a copy uses the disk             pure
    wire      converts and validates files, chunks and errors              pure
    service   the source: sessions, and chunks of files
    remote    RPCs to a source, with retries
    throttler limits the rate of downloads
    client    downloads from a remote source into a server's directories
    local     copies from one stopped server's directories into another's
    copier    runs the copies that others request (StartTabletCopy)

kudu_storage.rpc owns the sockets, and kudu_storage.tablet.replica.copy the files. Public names are imported on first
use, because the command's help needs none of them.
"""
lazy from kudu_servers.tablet_copy.client import CopyOptions, CopyProgress, CopyReport, copy_tablet
lazy from kudu_servers.tablet_copy.copier import FolderCopier
lazy from kudu_servers.tablet_copy.service import SourceOptions, TabletCopyService
lazy from kudu_servers.tablet_copy.throttler import Throttler

__all__ = ["CopyOptions", "CopyProgress", "CopyReport", "FolderCopier", "SourceOptions", "TabletCopyService",
           "Throttler", "copy_tablet"]
